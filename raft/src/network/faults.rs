//! Network fault injection for in-process tests. Production members run without it.

use std::time::Duration;

/// Decides what happens to each message between two members.
pub trait Faults: Send + Sync + 'static {
    /// Called before each request is sent. Called again before the response is delivered, with
    /// `MessageKind::Response` and with `from` and `to` swapped.
    fn before(&self, from: u64, to: u64, kind: Kind) -> Verdict;
}

/// The type of a message between members.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    Vote,
    PreVote,
    Append,
    Heartbeat,
    Image,
    TransferLeader,
    ReadIndex,
    Report,
    /// A request to one of the application's routes.
    Product,
    /// The response to any request.
    Answer,
}

/// The fault to apply to one message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    Pass,
    /// Fails immediately, like a closed port.
    Refuse,
    /// Loses the message, so that the call times out.
    Drop,
    Delay(Duration),
    /// Delivers the request, and a duplicate after this delay. A response is delivered only once.
    Twice(Duration),
    /// Delivers the request out of order after this delay, and the call times out. A response is
    /// dropped.
    Late(Duration),
}

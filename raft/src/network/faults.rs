//! Network fault injection for in-process tests. Production members run without it.

use std::time::Duration;

/// Decides what happens to each message between two members.
pub trait Faults: Send + Sync + 'static {
    /// Called before each request is sent. Called again before the response is delivered, with
    /// `MessageKind::Response` and with `from` and `to` swapped.
    fn before(&self, from: u64, to: u64, kind: MessageKind) -> FaultAction;
}

/// The type of a message between members.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum MessageKind {
    Vote,
    PreVote,
    Append,
    Heartbeat,
    Snapshot,
    TransferLeader,
    ReadIndex,
    /// A progress report, with which peers detect a store that was restored from an old copy.
    Report,
    /// A request to one of the application's routes.
    Application,
    /// The response to any request.
    Response,
}

/// The fault to apply to one message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FaultAction {
    Pass,
    /// Fails immediately, like a closed port.
    Refuse,
    /// Loses the message, so that the call times out.
    Drop,
    Delay(Duration),
    /// Delivers the request, and a duplicate after this delay. A response is delivered only once.
    Duplicate(Duration),
    /// Delivers the request out of order after this delay, and the call times out. A response is
    /// dropped.
    Reorder(Duration),
}

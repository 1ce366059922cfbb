//! Identifies a period in which clients are shut out, and states how long they wait.

use serde::{Deserialize, Serialize};

use crate::base::duration::Millis;

/// How long clients wait in all. It is the timeout of Aegis's own clients.
pub const CLIENT_WAIT: Millis = Millis::seconds(30);
/// Linux repeats a SYN about every second up to this time, and then at 11, 19 and 35 s.
pub const SHORT_WAIT: Millis = Millis::seconds(7);
/// The last of those repeats within `CLIENT_WAIT`. After a longer restart, the first clients have given up.
pub const LAST_RETRY: Millis = Millis::seconds(19);

/// Identifies one unbroken period in which the host refused every client of its database. If two
/// moments have the same fence, no client wrote in between.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fence(pub String);

impl Fence {
    /// Precedes the number of packets that the unit's own commands have sent through the fence.
    pub const ADMITTED: char = '+';

    /// Returns the part that stays the same if only the unit's own commands break the fence.
    pub fn hold(&self) -> &str {
        self.0.split(Self::ADMITTED).next().unwrap_or_default()
    }
}

/// Whether clients have been shut out from the time of one fence to that of the other.
pub fn is_unbroken(then: Option<&Fence>, now: Option<&Fence>) -> bool {
    then.is_some() && then == now
}

/// Like `is_unbroken`, but also true if the unit's `ExecStop=` has connected, which excuses no loss.
pub fn is_same_hold(then: Option<&Fence>, now: Option<&Fence>) -> bool {
    then.is_some() && then.map(Fence::hold) == now.map(Fence::hold)
}

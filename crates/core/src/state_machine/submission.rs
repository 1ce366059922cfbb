//! What lies in the log: a command, who asked for it and why, and the leader's two clocks.

use serde::{Deserialize, Serialize};

use super::commands::Command;
use crate::access::principal::Principal;
use crate::base::digest::Digest;
use crate::base::limits::RUN_STEP_MAX;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Submission {
    /// The leader's monotonic time since it applied or stamped the previous entry, whichever was later.
    pub elapsed_ms: u64,
    /// How much of that `run` may advance at most, where entries not yet applied took the rest.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub run_ms: Option<u64>,
    /// The time that the wall clocks of a majority have reached: for windows, expiry and the journal only.
    pub wall_ms: u64,
    pub actor: Principal,
    pub reason: Option<String>,
    /// Makes a write safe to retry.
    pub request: Option<RequestKey>,
    pub command: Command,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct RequestKey {
    pub key: String,
    /// SHA-256 of method, path and body.
    pub body: Digest,
}

/// Where the entry stands in the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Position {
    pub index: u64,
    pub term: u64,
    pub leader: crate::base::ids::MemberId,
}

/// How much of `elapsed_ms`, the time since this member applied or stamped its newest entry, `run` may advance: it
/// goes on for one step after what was applied last, however many entries wait since, so that it nearly stands still
/// in an outage. `None`: all of it.
pub fn run_ms(elapsed_ms: u64, since_applied_ms: u64) -> Option<u64> {
    let told_ms = since_applied_ms.saturating_sub(elapsed_ms);
    let counts_ms = since_applied_ms.min(RUN_STEP_MAX.0).saturating_sub(told_ms);
    (counts_ms < elapsed_ms.min(RUN_STEP_MAX.0)).then_some(counts_ms)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Found by seed 1035539: what waited for a majority 17 s long made a host late as soon as it was applied.
    #[test]
    fn run_goes_on_for_one_step_after_what_was_applied() {
        // Nothing waits: all of it counts, and `apply` takes a step of it.
        for elapsed_ms in [0, 900, 2_000, 60_000] {
            assert_eq!(run_ms(elapsed_ms, elapsed_ms), None);
        }
        // Another entry told of the first second.
        assert_eq!(run_ms(800, 1_800), None);
        assert_eq!(run_ms(1_500, 2_500), Some(1_000));
        assert_eq!(run_ms(60_000, 61_000), Some(1_000));
        // Those before it told of the whole step.
        assert_eq!(run_ms(1_000, 3_000), Some(0));
        assert_eq!(run_ms(4_000, 17_000), Some(0));
        assert_eq!(run_ms(0, 17_000), None);
    }
}

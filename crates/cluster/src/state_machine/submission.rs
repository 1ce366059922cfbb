//! The payload of a Raft log entry: a command, its actor and reason, and the leader's timestamps.
//!
//! The timestamps drive the replicated clocks. Run time (`run_ms`) measures deadlines, and nearly
//! stops while the cluster has no quorum. The leader stamps an entry when it appends it.

use aegis_updates_model::access::principal::Principal;
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::limits::RUN_STEP_MAX;
use serde::{Deserialize, Serialize};

use super::commands::Command;
use super::state::State;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Submission {
    /// The leader's monotonic time since it applied or stamped the previous entry, whichever was later.
    /// After an outage it is the time since the previous append (see `report_outage`).
    pub elapsed_ms: u64,
    /// A cap on how much of `elapsed_ms` counts as run time. Set if earlier unapplied entries have
    /// used part of `RUN_STEP_MAX`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub run_ms: Option<u64>,
    /// The time that the wall clocks of a majority have reached. Used only for windows, expiry and
    /// the journal.
    pub wall_ms: u64,
    pub actor: Principal,
    pub reason: Option<String>,
    /// The idempotency key, which makes the write safe to retry.
    pub request: Option<RequestKey>,
    pub command: Command,
}

impl Submission {
    /// Makes this entry report an outage if ticks were due, and the leader has appended nothing for
    /// longer than the grace period. Run time is not affected.
    ///
    /// `elapsed_ms` alone can hide the outage, because a rejected proposal or an entry that is
    /// applied late restarts it. If the leader then lost its term before its next tick, its successor
    /// would see a recent entry and no gap.
    pub fn report_outage(&mut self, state: &State, since_append_ms: u64) {
        let Some(cluster) = &state.head.cluster else {
            return;
        };
        let grace_ms = cluster.settings.quorum_loss_grace_ms;
        if since_append_ms > grace_ms.max(self.elapsed_ms)
            && state.head.term.opened
            && state.has_pending_deadline()
        {
            self.run_ms.get_or_insert(self.elapsed_ms);
            self.elapsed_ms = since_append_ms;
        }
    }
}

/// An idempotency key, with a digest that detects its reuse for a different request.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct RequestKey {
    pub key: String,
    /// SHA-256 of method, path and body.
    pub body: Digest,
}

/// An entry's index in the log, with its term and that term's leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Position {
    pub index: u64,
    pub term: u64,
    pub leader: aegis_updates_model::base::ids::MemberId,
}

/// Computes `Submission::run_ms` for a new entry. Returns `None` if no extra cap is needed.
///
/// `elapsed_ms` is the time since this member last applied or stamped an entry. Run time advances
/// at most `RUN_STEP_MAX` past the last applied entry, however many entries are pending. Otherwise
/// the entries queued during an outage would exhaust the hosts' deadlines as soon as they commit.
pub fn run_ms(elapsed_ms: u64, since_applied_ms: u64) -> Option<u64> {
    // Earlier unapplied entries already cover this much time. The new entry gets what remains of
    // the step.
    let pending_ms = since_applied_ms.saturating_sub(elapsed_ms);
    let allowed_ms = since_applied_ms
        .min(RUN_STEP_MAX.0)
        .saturating_sub(pending_ms);
    (allowed_ms < elapsed_ms.min(RUN_STEP_MAX.0)).then_some(allowed_ms)
}

#[cfg(test)]
mod tests {
    use aegis_updates_model::base::limits::QUORUM_LOSS_GRACE;
    use aegis_updates_model::plans::strategy::Strategy;

    use super::*;
    use crate::state_machine::commands::Tick;
    use crate::state_machine::test_log::TestCluster;

    #[test]
    fn outage_is_reported_only_while_ticks_are_due_and_adds_no_run_time() {
        let stamp = |state: &State, since_append_ms| {
            let mut submission = Submission {
                elapsed_ms: 5,
                run_ms: None,
                wall_ms: 0,
                actor: Principal::Member {
                    member: aegis_updates_model::base::ids::MemberId(1),
                },
                reason: None,
                request: None,
                command: Command::Tick(Tick::after(0)),
            };
            submission.report_outage(state, since_append_ms);
            (submission.elapsed_ms, submission.run_ms)
        };
        let grace_ms = QUORUM_LOSS_GRACE.0;
        let mut rolling = TestCluster::rolling(3, Strategy::default()).state;
        assert_eq!(stamp(&rolling, grace_ms), (5, None));
        assert_eq!(stamp(&rolling, grace_ms + 1), (grace_ms + 1, Some(5)));
        assert_eq!(stamp(&TestCluster::with_nodes(3).state, 50_000), (5, None));
        // `OpenTerm` reports the time before the term.
        rolling.head.term.opened = false;
        assert_eq!(stamp(&rolling, 50_000), (5, None));
    }

    /// Entries that waited 17 s for a majority must not make a host miss its deadline when they are
    /// applied.
    #[test]
    fn run_time_advances_one_step_past_last_applied_entry() {
        // `RUN_STEP_MAX` is 2 s. Here no entry is pending, so there is no cap; `apply` limits the
        // step itself.
        for elapsed_ms in [0, 900, 2_000, 60_000] {
            assert_eq!(run_ms(elapsed_ms, elapsed_ms), None);
        }
        // A pending entry already covers the first second.
        assert_eq!(run_ms(800, 1_800), None);
        assert_eq!(run_ms(1_500, 2_500), Some(1_000));
        assert_eq!(run_ms(60_000, 61_000), Some(1_000));
        // Pending entries already cover the whole step.
        assert_eq!(run_ms(1_000, 3_000), Some(0));
        assert_eq!(run_ms(4_000, 17_000), Some(0));
        assert_eq!(run_ms(0, 17_000), None);
    }
}

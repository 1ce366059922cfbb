//! Checks invariant I19 on a trace: the write fence is respected. While a state snapshot is taken,
//! the fence blocks changes to operator-managed state, and the API rejects them with HTTP 423.
//!
//! No fenced write takes effect while the fence is up, and every acknowledged write does take
//! effect. The fence is lifted in time, and is never raised while a node is being updated (holds a
//! slot).
//!
//! Durations use `run_ms`, the replicated clock that advances only while the cluster has a quorum.
//! Facts are the events in the journal, the cluster's audit log.

use aegis_updates_cluster::journal::fact::Fact;
use aegis_updates_model::base::ids::SnapshotId;
use aegis_updates_model::base::limits::{RUN_STEP_MAX, WRITE_BLOCK_MAX};

use super::journal_state::JournalState;
use crate::trace::{FactEntry, Trace, TraceEvent};

/// The fence's deadline is checked only when the next entry is applied, and the clock can advance
/// by `RUN_STEP_MAX` between entries.
const FENCE_DURATION_MAX_MS: u64 = WRITE_BLOCK_MAX.0 + RUN_STEP_MAX.0;

/// One period in which the write fence was up.
struct WriteFence<'a> {
    snapshot: SnapshotId,
    /// The log index at which the fence was raised.
    index: u64,
    /// The latest journal fact when the fence was raised.
    start: Option<&'a FactEntry>,
    /// The fact that completed or aborted the snapshot, which lifts the fence.
    end: Option<&'a FactEntry>,
}

impl WriteFence<'_> {
    fn duration_ms(&self) -> Option<u64> {
        Some(self.end?.run_ms.saturating_sub(self.start?.run_ms))
    }
}

fn fences(trace: &Trace) -> impl Iterator<Item = WriteFence<'_>> {
    trace.events.iter().filter_map(|event| {
        let TraceEvent::Fence { snapshot, index } = *event else {
            return None;
        };
        let lifts_fence = |entry: &&FactEntry| {
            matches!(entry.fact, Fact::SnapshotCompleted { snapshot: fact_snapshot, .. } | Fact::SnapshotAborted { snapshot: fact_snapshot, .. } if fact_snapshot == snapshot)
        };
        Some(WriteFence {
            snapshot,
            index,
            start: trace.all_facts().filter(|entry| entry.index <= index).last(),
            end: trace.all_facts().find(lifts_fence),
        })
    })
}

/// Returns the longest time that a fence was up, measured in `run_ms`.
pub fn longest_fence_ms(trace: &Trace) -> u64 {
    let durations = fences(trace).filter_map(|fence| fence.duration_ms());
    durations.max().unwrap_or_default()
}

pub fn check(trace: &Trace) -> Vec<String> {
    let mut violations: Vec<String> = fences(trace)
        .flat_map(|fence| check_fence(trace, &fence))
        .collect();
    // The response to each token request must match whether the token was created.
    let created = trace.tokens();
    for (token, status) in trace.token_requests() {
        match (status, created.contains(token)) {
            (423, true) => violations.push(format!("{token} was created despite HTTP 423")),
            (200..300, false) => {
                violations.push(format!("{token} was acknowledged but not created"))
            }
            _ => {}
        }
    }
    violations
}

/// Checks that the fence was lifted in time, that no fenced write took effect while it was up, and
/// that no node held a slot when it was raised.
fn check_fence(trace: &Trace, fence: &WriteFence<'_>) -> Vec<String> {
    let (snapshot, mut violations) = (fence.snapshot, Vec::new());
    match fence.duration_ms() {
        None => violations.push(format!("the fence of {snapshot} was never lifted")),
        Some(ms) if ms > FENCE_DURATION_MAX_MS => {
            violations.push(format!("the fence of {snapshot} was up for {ms} ms"))
        }
        Some(_) => {}
    }
    let end = fence.end.map_or(u64::MAX, |end| end.index);
    let mut state = JournalState::default();
    for entry in trace.all_facts() {
        if entry.index <= fence.index {
            state.apply(entry.term, &entry.fact);
        } else if entry.index <= end && is_fenced(&entry.fact) {
            violations.push(format!(
                "write during the fence of {snapshot}: {:?}",
                entry.fact
            ));
        }
    }
    let in_progress = state.members().filter(|(_, node)| node.slot.is_some());
    violations.extend(
        in_progress.map(|(name, _)| {
            format!("the fence of {snapshot} was raised while {name} held a slot")
        }),
    );
    violations
}

/// Returns whether `fact` can come only from a command that the fence rejects.
const fn is_fenced(fact: &Fact) -> bool {
    matches!(
        fact,
        Fact::SettingsChanged { .. }
            | Fact::TokenCreated { .. }
            | Fact::ScopeKept { .. }
            | Fact::ScopeDropped { .. }
            | Fact::RestrictionLifted { .. }
            | Fact::PlanApproved { .. }
            | Fact::RollsScheduled { .. }
            | Fact::DiscoveryPolicyPublished { .. }
            | Fact::SharingPolicyPublished { .. }
            | Fact::RepositoryTrusted { .. }
            | Fact::RecordsRestored { .. }
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rules::fixtures::{fact, token_created, valid_trace};

    /// Checks a trace with a fence from entry `index` to entry `end`, a token created at entry 60,
    /// and one request for `token`.
    fn check_with_fence(index: u64, end: Option<u64>, token: &str, status: u16) -> Vec<String> {
        let (mut trace, snapshot, token) = (valid_trace(), SnapshotId(1), token.to_owned());
        let proposed = Fact::SnapshotProposed {
            snapshot,
            epoch: 1,
            digest: None,
            proposer: String::new(),
        };
        let aborted = Fact::SnapshotAborted {
            snapshot,
            why: String::new(),
        };
        trace
            .events
            .extend([fact(index, 2, proposed), token_created(60, "created")]);
        trace.events.extend(end.map(|end| fact(end, 2, aborted)));
        trace.events.extend([
            TraceEvent::Fence { snapshot, index },
            TraceEvent::TokenRequested { token, status },
        ]);
        check(&trace)
    }

    #[test]
    fn detects_fenced_write_and_overdue_fence() {
        assert_eq!(
            check_with_fence(50, Some(55), "created", 201),
            Vec::<String>::new()
        );
        assert_eq!(
            check_with_fence(50, Some(55), "other", 423),
            Vec::<String>::new()
        );
        for (violations, expected) in [
            (
                check_with_fence(50, Some(65), "created", 201),
                "during the fence",
            ),
            (
                check_with_fence(50, Some(55), "created", 423),
                "created despite HTTP 423",
            ),
            (
                check_with_fence(50, Some(55), "other", 201),
                "acknowledged but not created",
            ),
            (
                check_with_fence(70, None, "created", 201),
                "was never lifted",
            ),
            (
                check_with_fence(70, Some(30_000), "created", 201),
                "was up for",
            ),
            (
                check_with_fence(12, Some(55), "created", 201),
                "while n2 held a slot",
            ),
        ] {
            assert!(
                violations.concat().contains(expected),
                "{expected}: {violations:?}"
            );
        }
    }
}

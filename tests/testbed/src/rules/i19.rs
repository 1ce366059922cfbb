//! I19: the write fence, which blocks changes to operator-managed state during a state snapshot, is
//! respected.
//!
//! No fenced write takes effect while the fence is up, and every acknowledged write does take
//! effect. The fence is lifted in time, and is never raised while a node is being updated.

use aegis_updates_core::base::ids::SnapshotId;
use aegis_updates_core::base::limits::{FENCE_MAX, RUN_STEP_MAX};
use aegis_updates_core::journal::fact::Fact;

use super::standing::Standing;
use crate::tape::{Line, Tape, Written};

/// The fence's deadline is checked only when the next entry is applied, and the clock can advance
/// by `RUN_STEP_MAX` between entries.
const UP_MAX_MS: u64 = FENCE_MAX.0 + RUN_STEP_MAX.0;

struct Fence<'a> {
    snapshot: SnapshotId,
    index: u64,
    /// The latest journal fact when the fence was raised.
    first: Option<&'a Written>,
    end: Option<&'a Written>,
}

impl Fence<'_> {
    fn up_ms(&self) -> Option<u64> {
        Some(self.end?.run_ms.saturating_sub(self.first?.run_ms))
    }
}

fn fences(tape: &Tape) -> impl Iterator<Item = Fence<'_>> {
    tape.lines.iter().filter_map(|line| {
        let Line::Fence { snapshot, index } = *line else {
            return None;
        };
        let ends = |written: &&Written| {
            matches!(written.fact, Fact::SnapshotCompleted { snapshot: of, .. } | Fact::SnapshotAborted { snapshot: of, .. } if of == snapshot)
        };
        Some(Fence {
            snapshot,
            index,
            first: tape.all_facts().filter(|written| written.index <= index).last(),
            end: tape.all_facts().find(ends),
        })
    })
}

/// Returns the longest time that a fence was up, in the cluster's run time, which does not advance
/// during an election.
pub fn longest_ms(tape: &Tape) -> u64 {
    let each = fences(tape).filter_map(|fence| fence.up_ms());
    each.max().unwrap_or_default()
}

pub fn check(tape: &Tape) -> Vec<String> {
    let mut found: Vec<String> = fences(tape)
        .flat_map(|fence| of_fence(tape, &fence))
        .collect();
    let made = tape.tokens();
    for (token, status) in tape.writes() {
        match (status, made.contains(token)) {
            (423, true) => found.push(format!("{token} was refused as fenced, and made")),
            (200..300, false) => found.push(format!("{token} was acknowledged, and not made")),
            _ => {}
        }
    }
    found
}

fn of_fence(tape: &Tape, fence: &Fence<'_>) -> Vec<String> {
    let (snapshot, mut found) = (fence.snapshot, Vec::new());
    match fence.up_ms() {
        None => found.push(format!("the fence of {snapshot} did not come down")),
        Some(ms) if ms > UP_MAX_MS => {
            found.push(format!("the fence of {snapshot} was up for {ms} ms"))
        }
        Some(_) => {}
    }
    let end = fence.end.map_or(u64::MAX, |end| end.index);
    let mut standing = Standing::default();
    for written in tape.all_facts() {
        if written.index <= fence.index {
            standing.take(written.term, &written.fact);
        } else if written.index <= end && is_fenced(&written.fact) {
            found.push(format!(
                "inside the fence of {snapshot}: {:?}",
                written.fact
            ));
        }
    }
    let in_hand = standing.members().filter(|(_, node)| node.slot.is_some());
    found.extend(
        in_hand.map(|(name, _)| format!("the fence of {snapshot} went up with {name} in hand")),
    );
    found
}

/// Returns whether `fact` can come only from a command that the fence rejects.
const fn is_fenced(fact: &Fact) -> bool {
    matches!(
        fact,
        Fact::SettingsChanged { .. }
            | Fact::TokenCreated { .. }
            | Fact::ScopeKept { .. }
            | Fact::ScopeDropped { .. }
            | Fact::PlanApproved { .. }
            | Fact::RollsScheduled { .. }
            | Fact::RepositoryTrusted { .. }
            | Fact::RecordsRestored { .. }
    )
}

#[cfg(test)]
mod tests {
    use super::super::fabricated::{fact, good, token_made};
    use super::*;

    /// Checks a trace with a fence from entry `index` to entry `end`, a token created at entry 60,
    /// and one request for `token`.
    fn judged(index: u64, end: Option<u64>, token: &str, status: u16) -> Vec<String> {
        let (mut tape, snapshot, token) = (good(), SnapshotId(1), token.to_owned());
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
        tape.lines
            .extend([fact(index, 2, proposed), token_made(60, "made")]);
        tape.lines.extend(end.map(|end| fact(end, 2, aborted)));
        tape.lines.extend([
            Line::Fence { snapshot, index },
            Line::Write { token, status },
        ]);
        check(&tape)
    }

    #[test]
    fn a_write_inside_a_fence_and_a_fence_that_stays_are_found() {
        assert_eq!(judged(50, Some(55), "made", 201), Vec::<String>::new());
        assert_eq!(judged(50, Some(55), "other", 423), Vec::<String>::new());
        for (found, wanted) in [
            (judged(50, Some(65), "made", 201), "inside the fence"),
            (
                judged(50, Some(55), "made", 423),
                "refused as fenced, and made",
            ),
            (
                judged(50, Some(55), "other", 201),
                "acknowledged, and not made",
            ),
            (judged(70, None, "made", 201), "did not come down"),
            (judged(70, Some(30_000), "made", 201), "was up for"),
            (judged(12, Some(55), "made", 201), "with n2 in hand"),
        ] {
            assert!(found.concat().contains(wanted), "{wanted}: {found:?}");
        }
    }
}

//! Advances the replicated wall time, and undoes a forward jump once the hosts' clocks are corrected.
//!
//! A jump cannot be rejected when it happens, because it looks like a cluster that was switched off
//! for that long. It is recorded instead, and a correction undoes it. The wall time can also go back
//! further, as in a cluster that was formed with fast clocks. That setback is recorded too, because
//! the hosts' clocks may be the wrong ones. See `docs/internals/cluster-state.md`.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use aegis_updates_model::base::duration::Millis;
use aegis_updates_model::base::limits::{ADMIN_UNDO_WINDOW, APPROVAL_TTL, CLOCK_SKEW_MAX};
use aegis_updates_model::base::quorum_math::{majority, reached_by_majority};
use aegis_updates_model::releases::expiry::expiries;
use serde::{Deserialize, Serialize};

use super::apply::Context;
use super::state::State;
use super::{idempotency, plan_expiry};
use crate::journal::fact::Fact;

/// The number of jumps that are retained. The shortest is dropped first.
const JUMPS_MAX: usize = 8;
/// A jump is accepted as real once it has lasted this long, and longer than its own length.
const JUMP_ACCEPTED_AFTER: Millis = Millis::seconds(7 * 86_400);
/// 1 January 2025. A clock that is earlier has been reset, and causes no setback.
const EARLIEST_PLAUSIBLE_MS: u64 = 1_735_689_600_000;

/// The wall time's jumps and corrections.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClockHistory {
    /// The forward jumps that can still be undone.
    jumps: Vec<Jump>,
    /// The log index of the newest correction. Journal records are in time order from there on.
    pub corrected_index: u64,
    /// The expiry times of release metadata that had passed before a correction. They are signed, so
    /// a correction cannot move them.
    pub expired_metadata: BTreeSet<u64>,
    /// How far the wall time has gone back beyond the recorded jumps.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    setback_ms: Option<u64>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct Jump {
    /// The wall time directly after the jump.
    to_ms: u64,
    length_ms: u64,
    /// The leaders' monotonic time since the jump.
    age_ms: u64,
}

impl ClockHistory {
    pub(super) fn is_default(&self) -> bool {
        *self == Self::default()
    }

    fn record(&mut self, stamp_ms: u64, ahead_ms: u64, elapsed_ms: u64) {
        self.jumps.retain_mut(|jump| {
            jump.age_ms = jump.age_ms.saturating_add(elapsed_ms);
            jump.age_ms <= jump.length_ms.max(JUMP_ACCEPTED_AFTER.0)
        });
        if ahead_ms > CLOCK_SKEW_MAX.0 {
            self.jumps.push(Jump {
                to_ms: stamp_ms,
                length_ms: ahead_ms,
                age_ms: 0,
            });
            self.jumps.sort_by_key(|jump| Reverse(jump.length_ms));
            self.jumps.truncate(JUMPS_MAX);
        }
    }

    /// Removes up to `ahead_ms` from the jump whose length matches it best, and returns that part.
    /// The other jumps are probably real outages.
    fn take_jump(&mut self, ahead_ms: u64) -> Option<Jump> {
        let jumps = self.jumps.iter_mut();
        let jump = jumps.min_by_key(|jump| jump.length_ms.abs_diff(ahead_ms))?;
        let length_ms = jump.length_ms.min(ahead_ms);
        jump.length_ms -= length_ms;
        let taken = Jump { length_ms, ..*jump };
        self.jumps.retain_mut(|jump| {
            taken.undo(&mut jump.to_ms);
            jump.length_ms > CLOCK_SKEW_MAX.0
        });
        Some(taken)
    }
}

impl Jump {
    /// Moves a timestamp back if it was taken after this jump.
    fn undo(self, at_ms: &mut u64) {
        self.undo_expiry(Some(*at_ms), at_ms);
    }

    /// Moves an expiry time back if it was set after this jump.
    fn undo_expiry(self, set_at_ms: Option<u64>, until_ms: &mut u64) {
        if set_at_ms.is_some_and(|at_ms| at_ms >= self.to_ms) {
            *until_ms = until_ms.saturating_sub(self.length_ms);
        }
    }
}

/// Returns the timestamp for a new entry, or `None` without `readings` from a majority of the voters.
///
/// It is the latest time that a majority has reached. Going back takes
/// a majority too. Otherwise one slow clock would suffice while another voter is unreachable.
pub fn stamp_ms(state: &State, mut readings: Vec<u64>) -> Option<u64> {
    let voters = state.head.membership.voters.len();
    let reached_ms = reached_by_majority(readings.iter().copied(), voters)?;
    readings.sort_unstable();
    let not_passed_ms = *readings.get(majority(voters) - 1)?;
    Some(reached_ms.max(not_passed_ms.min(state.head.clock.wall_ms)))
}

/// Returns whether an entry with this timestamp would set the wall time back. Zero means that the
/// time is unknown.
pub fn is_correction(state: &State, stamp_ms: u64) -> bool {
    state.head.clock.wall_ms.saturating_sub(stamp_ms) > CLOCK_SKEW_MAX.0
        && stamp_ms > 0
        && (!state.head.clock_history.jumps.is_empty() || stamp_ms >= EARLIEST_PLAUSIBLE_MS)
}

/// Returns the time at which to check the stored release metadata: `now_ms`, or a later expiry time
/// of that metadata that had passed before a correction.
pub fn metadata_time_ms(state: &State, now_ms: u64) -> u64 {
    let expired = &state.head.clock_history.expired_metadata;
    if expired.is_empty() {
        return now_ms;
    }
    let passed = metadata_expiries(state).filter(|at_ms| expired.contains(at_ms));
    passed.fold(now_ms, u64::max)
}

fn metadata_expiries(state: &State) -> impl Iterator<Item = u64> {
    let roles = state.repositories.values().flat_map(expiries);
    roles.map(|(_, at_ms)| at_ms)
}

/// Returns the latest expiry time of a hold that no correction can bring back.
pub(super) fn final_hold_expiry_ms(state: &State) -> u64 {
    let jumps = state.head.clock_history.jumps.iter();
    jumps.fold(state.head.clock.wall_ms, |at_ms, jump| {
        at_ms.saturating_sub(jump.length_ms)
    })
}

/// Applies an entry's timestamp. `elapsed_ms` is the monotonic time since the previous entry.
pub(super) fn advance(
    state: &mut State,
    context: &mut Context<'_>,
    stamp_ms: u64,
    elapsed_ms: u64,
) {
    // The first token has no creation time, so a correction takes it to be older than every jump. A jump
    // from before the formation would therefore extend its lifetime.
    if state.head.cluster.is_some() && state.head.clock.wall_ms > 0 {
        let expected_ms = state.head.clock.wall_ms.saturating_add(elapsed_ms);
        if is_correction(state, stamp_ms) {
            correct(state, context, stamp_ms, expected_ms);
        }
        let expected_ms = undo_setback(state, context, stamp_ms, expected_ms);
        let ahead_ms = stamp_ms.saturating_sub(expected_ms);
        state
            .head
            .clock_history
            .record(stamp_ms, ahead_ms, elapsed_ms);
    }
    state.head.clock.wall_ms = state.head.clock.wall_ms.max(stamp_ms);
}

/// Sets the wall time back from `from_ms` towards `stamp_ms`: first by the recorded jumps, and then by
/// a setback if that is allowed.
fn correct(state: &mut State, context: &mut Context<'_>, stamp_ms: u64, from_ms: u64) {
    let (mut to_ms, mut undone) = (from_ms, Vec::new());
    while to_ms - stamp_ms > CLOCK_SKEW_MAX.0
        && let Some(jump) = state.head.clock_history.take_jump(to_ms - stamp_ms)
    {
        to_ms -= jump.length_ms;
        undone.push(jump);
    }
    let mut setback_ms = 0;
    if to_ms - stamp_ms > CLOCK_SKEW_MAX.0 && stamp_ms >= EARLIEST_PLAUSIBLE_MS {
        setback_ms = to_ms - stamp_ms;
        let total_ms = state.head.clock_history.setback_ms.get_or_insert(0);
        *total_ms = total_ms.saturating_add(setback_ms);
    }
    let to_ms = (to_ms - setback_ms).min(state.head.clock.wall_ms);
    context.facts.push(Fact::ClockCorrected {
        from_wall_ms: from_ms,
        to_wall_ms: to_ms,
    });
    state.head.clock.wall_ms = from_ms;
    plan_expiry::expire_pending(state, context);
    idempotency::delete_expired(state);
    Correction {
        from_ms,
        to_ms,
        undone,
        shift_ms: 0_i64.saturating_sub_unsigned(setback_ms),
    }
    .apply_to(state);
    state.head.clock.wall_ms = to_ms;
    state.head.clock_history.corrected_index = context.position.index;
}

/// Moves the stored times forward again if a jump from `from_ms` to `stamp_ms` covers the setback.
/// Otherwise a period with slow clocks would expire every token and hold. Returns the new `from_ms`.
///
/// A shorter jump is either an outage or a partial correction. It moves only the holds, because a
/// hold must not end early, and a token must not outlive its lifetime.
fn undo_setback(state: &mut State, context: &mut Context<'_>, stamp_ms: u64, from_ms: u64) -> u64 {
    let ahead_ms = stamp_ms.saturating_sub(from_ms);
    let setback_ms = state.head.clock_history.setback_ms;
    let Some(setback_ms) = setback_ms.filter(|_| ahead_ms > CLOCK_SKEW_MAX.0) else {
        return from_ms;
    };
    if ahead_ms.saturating_add(CLOCK_SKEW_MAX.0) < setback_ms {
        let holds = state.head.holds.values_mut();
        for hold in holds.filter(|hold| hold.until_wall_ms > from_ms) {
            hold.until_wall_ms = hold.until_wall_ms.saturating_add(ahead_ms);
        }
        return from_ms;
    }
    state.head.clock_history.setback_ms = None;
    let length_ms = setback_ms.min(ahead_ms);
    let to_ms = from_ms + length_ms;
    context.facts.push(Fact::ClockCorrected {
        from_wall_ms: from_ms,
        to_wall_ms: to_ms,
    });
    Correction {
        from_ms,
        to_ms,
        undone: Vec::new(),
        shift_ms: 0_i64.saturating_add_unsigned(length_ms),
    }
    .apply_to(state);
    to_ms
}

/// Converts stored times to the corrected clock. A right that had expired at `from_ms` stays expired,
/// and whatever was created after a jump keeps its age and its remaining lifetime.
struct Correction {
    from_ms: u64,
    to_ms: u64,
    undone: Vec<Jump>,
    /// Moves every time, whenever it was stored.
    shift_ms: i64,
}

impl Correction {
    /// Converts every wall time in the state. A new field that stores one belongs here.
    fn apply_to(&self, state: &mut State) {
        let passed_ms = metadata_time_ms(state, self.from_ms);
        let expired = metadata_expiries(state)
            .filter(|at_ms| *at_ms <= passed_ms)
            .collect();
        state.head.clock_history.expired_metadata = expired;
        for token in state.tokens.values_mut() {
            let created_ms = token.created.as_ref().map(|event| event.wall_ms);
            self.move_expiry(
                token.rotated_wall_ms.or(created_ms),
                &mut token.expires_wall_ms,
            );
            self.move_times(&mut token.rotated_wall_ms);
            for event in token.created.iter_mut().chain(&mut token.revocation) {
                self.move_start(&mut event.wall_ms, ADMIN_UNDO_WINDOW);
            }
        }
        for hold in state.head.holds.values_mut() {
            // A hold grants no right, so it is safe to bring back.
            self.move_deadline(hold.since_wall_ms, &mut hold.until_wall_ms);
            self.move_times(&mut hold.since_wall_ms);
        }
        let run_ms = state.run_ms();
        for plan in state.plans.values_mut() {
            self.move_times([&mut plan.created_wall_ms]);
            self.move_times(&mut plan.executed_wall_ms);
            self.move_times(&mut plan.ended_wall_ms);
            self.move_times(plan.edits.iter_mut().map(|edit| &mut edit.wall_ms));
            for approval in &mut plan.approvals {
                self.move_start(&mut approval.wall_ms, APPROVAL_TTL);
            }
            // The cluster ends a drain by run time, which did not jump.
            if let Some(expiry) = &mut plan.drain_expiry {
                let left_ms = expiry.run_ms.saturating_sub(run_ms);
                let shifted_ms = expiry.wall_ms.saturating_add_signed(self.shift_ms.max(0));
                expiry.wall_ms = shifted_ms.min(self.to_ms.saturating_add(left_ms));
            }
        }
        for snapshot in state.snapshots.values_mut() {
            self.move_times([&mut snapshot.proposed_wall_ms]);
            self.move_times(&mut snapshot.ended_wall_ms);
        }
        self.move_times(state.requests.values_mut().map(|it| &mut it.wall_ms));
        self.move_times(
            state
                .quarantine
                .values_mut()
                .map(|it| &mut it.since_wall_ms),
        );
        self.move_times(state.head.replacements.iter_mut().map(|it| &mut it.wall_ms));
    }

    /// Converts the timestamps of past events, and preserves their order.
    fn move_times<'a>(&self, times: impl IntoIterator<Item = &'a mut u64>) {
        for at_ms in times {
            for jump in &self.undone {
                jump.undo(at_ms);
            }
            *at_ms = at_ms.saturating_add_signed(self.shift_ms);
        }
    }

    /// Converts the start of a period of fixed length. One that had ended is backdated.
    fn move_start(&self, start_ms: &mut u64, period: Millis) {
        let has_ended = start_ms.saturating_add(period.0) <= self.from_ms;
        self.move_times([&mut *start_ms]);
        if has_ended {
            *start_ms = (*start_ms).min(self.to_ms.saturating_sub(period.0));
        }
    }

    /// Like `move_deadline`, but what had expired stays expired.
    fn move_expiry(&self, set_at_ms: Option<u64>, until_ms: &mut u64) {
        let has_expired = *until_ms <= self.from_ms;
        self.move_deadline(set_at_ms, until_ms);
        if has_expired {
            *until_ms = (*until_ms).min(self.to_ms);
        }
    }

    /// Converts a deadline that was set at `set_at_ms`. `None` means before every jump.
    fn move_deadline(&self, mut set_at_ms: Option<u64>, until_ms: &mut u64) {
        for jump in &self.undone {
            jump.undo_expiry(set_at_ms, until_ms);
            if let Some(at_ms) = &mut set_at_ms {
                jump.undo(at_ms);
            }
        }
        *until_ms = until_ms.saturating_add_signed(self.shift_ms);
    }
}

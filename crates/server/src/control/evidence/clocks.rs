//! Derives the cluster's wall time from the clock readings in recent health samples.
//!
//! The cluster's time is the latest time that a majority of the voters has reached, so a minority
//! with wrong clocks cannot move it.

use std::collections::BTreeMap;

use aegis_updates_cluster::state_machine::state::State;
use aegis_updates_cluster::state_machine::wall_clock;
use aegis_updates_model::base::ids::MemberId;
use aegis_updates_model::base::limits::HEALTH_AGE_MAX;
use tokio::time::Instant;

use super::{SampleStore, samples_for_term};
use crate::control::replica::millis;

impl SampleStore {
    /// Records the wall clock reading from a member's health sample.
    pub(crate) fn record_clock(&self, term: u64, member: MemberId, wall_ms: Option<u64>) {
        self.record_clock_at(term, member, wall_ms, Instant::now());
    }

    fn record_clock_at(&self, term: u64, member: MemberId, wall_ms: Option<u64>, now: Instant) {
        let mut samples = self.lock();
        let clocks = &mut samples_for_term(&mut samples, term, now).clocks;
        match wall_ms {
            Some(wall_ms) => clocks.insert(member, (now, wall_ms)),
            None => clocks.remove(&member),
        };
    }

    /// Returns the time on which a majority of the voters agrees, or `None` if too few have
    /// reported recently. `own_ms` is the wall clock of the local member, `me`.
    ///
    /// A reading is advanced by the time since it arrived. Network delay therefore makes a clock
    /// appear behind, never ahead.
    pub(crate) fn majority_wall_ms(
        &self,
        term: u64,
        state: &State,
        me: MemberId,
        own_ms: u64,
    ) -> Option<u64> {
        self.majority_wall_ms_at(term, state, (me, own_ms), Instant::now())
    }

    fn majority_wall_ms_at(
        &self,
        term: u64,
        state: &State,
        (me, own_ms): (MemberId, u64),
        now: Instant,
    ) -> Option<u64> {
        let mut clocks = self.voter_clocks(term, state, now);
        if state.head.membership.voters.contains(&me) {
            clocks.insert(me, own_ms);
        }
        wall_clock::stamp_ms(state, clocks.into_values().collect())
    }

    /// Returns the wall clock at `now` of each voter that has reported it recently.
    pub(super) fn voter_clocks(
        &self,
        term: u64,
        state: &State,
        now: Instant,
    ) -> BTreeMap<MemberId, u64> {
        let samples = self.lock();
        let term_samples = samples
            .as_ref()
            .filter(|term_samples| term_samples.term == term);
        let reading = |voter: &MemberId| {
            let (at, wall_ms) = term_samples?.clocks.get(voter)?;
            let age = now.saturating_duration_since(*at);
            let wall_ms = wall_ms.saturating_add(millis(age));
            (age <= HEALTH_AGE_MAX.as_duration()).then_some((*voter, wall_ms))
        };
        let voters = state.head.membership.voters.iter();
        voters.filter_map(reading).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    const ME: MemberId = MemberId(1);
    const NOW_MS: u64 = 1_795_000_000_000;
    const TEN_YEARS_MS: u64 = 10 * 365 * 86_400_000;

    #[test]
    fn wall_time_needs_recent_clocks_from_a_majority() {
        let store = SampleStore::default();
        let start = Instant::now();
        let after = |ms| start + Duration::from_millis(ms);
        let mut state = State::default();
        state.head.membership.voters = [ME, MemberId(2), MemberId(3)].into();
        let cluster_time =
            |term, own_ms, now| store.majority_wall_ms_at(term, &state, (ME, own_ms), now);
        let (ahead_ms, behind_ms) = (NOW_MS + TEN_YEARS_MS, NOW_MS - TEN_YEARS_MS);
        // In term 3, the local clock alone is not a majority of three.
        assert_eq!(cluster_time(3, ahead_ms, start), None);
        store.record_clock_at(3, MemberId(2), Some(NOW_MS), start);
        // With two readings, the majority has reached only the earlier one.
        assert_eq!(
            cluster_time(3, ahead_ms, after(1_000)),
            Some(NOW_MS + 1_000)
        );
        assert_eq!(cluster_time(3, behind_ms, after(1_000)), Some(behind_ms));
        // With three readings, the result is the median.
        store.record_clock_at(3, MemberId(3), Some(NOW_MS + 7), start);
        assert_eq!(cluster_time(3, ahead_ms, start), Some(NOW_MS + 7));
        assert_eq!(cluster_time(3, behind_ms, start), Some(NOW_MS));
        // Readings are ignored once they are too old, or in another term.
        assert_eq!(cluster_time(3, ahead_ms, after(3_100)), None);
        assert_eq!(cluster_time(4, ahead_ms, start), None);
        // Learners are ignored, and so is a daemon that does not report its clock.
        store.record_clock_at(3, MemberId(4), Some(ahead_ms), start);
        store.record_clock_at(3, MemberId(3), None, start);
        assert_eq!(cluster_time(3, ahead_ms, start), Some(NOW_MS));
        state.head.membership.voters = [ME].into();
        let single_voter_time = store.majority_wall_ms_at(9, &state, (ME, ahead_ms), start);
        assert_eq!(single_voter_time, Some(ahead_ms));
    }
}

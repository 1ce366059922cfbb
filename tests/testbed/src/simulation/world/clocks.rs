//! Models the wall clocks of the simulated cluster's members, and the cluster wall time that a
//! leader derives from them. Also computes the true upper bound on that time, which the oracle
//! enforces.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use aegis_updates_cluster::state_machine::wall_clock;
use aegis_updates_model::base::ids::MemberId;
use aegis_updates_model::base::limits::HEALTH_AGE_MAX;

use super::World;
use super::member::Member;

/// How long an old clock reading can affect a leader: the longest freeze with a sample waiting,
/// plus the longest network delay, plus the maximum age of a usable sample.
const RECENT_MS: u64 = 24_000 + 6_100 + HEALTH_AGE_MAX.0;

impl Member {
    /// Sets this member's wall clock to `offset_ms` ahead of the true time.
    pub fn set_clock(&mut self, now_ms: u64, offset_ms: i64) {
        self.wall_jumps.push((now_ms, self.wall_offset_ms));
        self.wall_offset_ms = offset_ms;
    }

    /// Returns the furthest that this member's clock was ahead recently.
    fn max_recent_offset_ms(&self, now_ms: u64) -> i64 {
        let is_recent = |(until_ms, _): &&(u64, i64)| now_ms - until_ms <= RECENT_MS;
        let before = self.wall_jumps.iter().rev().take_while(is_recent);
        let before = before.map(|(_, offset_ms)| *offset_ms).max();
        before.map_or(self.wall_offset_ms, |before| {
            before.max(self.wall_offset_ms)
        })
    }
}

impl World {
    /// Returns the wall time that a leader stamps on an entry. As in the real daemon, it is the
    /// latest time that a majority of the voters' clocks have reached.
    pub fn cluster_wall_ms(&self, id: MemberId) -> u64 {
        let state = &self.member(id).state;
        wall_clock::stamp_ms(state, self.voter_clocks(id).into_values().collect())
            .unwrap_or(state.head.clock.wall_ms)
    }

    /// Returns the voters' clocks, as far as this leader knows them.
    pub(super) fn voter_clocks(&self, id: MemberId) -> BTreeMap<MemberId, u64> {
        let member = self.member(id);
        let clock_of = |voter: &MemberId| {
            if *voter == id {
                return Some(member.wall_ms(self.now));
            }
            let (at_ms, wall_ms) = member.leader_state.as_ref()?.clocks.get(voter)?;
            let age_ms = self.now - at_ms;
            (age_ms <= HEALTH_AGE_MAX.0).then_some(wall_ms + age_ms)
        };
        let voters = member.state.head.membership.voters.iter();
        voters
            .filter_map(|voter| Some((*voter, clock_of(voter)?)))
            .collect()
    }

    /// Updates the oracle's bound when a leader appends. No timestamp may exceed the time that a
    /// majority of the voters' clocks actually showed.
    pub fn update_wall_bound(&mut self, leader: MemberId) {
        let voters = &self.member(leader).state.head.membership.voters;
        let max_reading_of = |voter: &MemberId| {
            let ahead_ms = self.member(*voter).max_recent_offset_ms(self.now);
            Member::true_wall_ms(self.now).saturating_add_signed(ahead_ms)
        };
        let mut readings: Vec<u64> = voters.iter().map(max_reading_of).collect();
        readings.sort_unstable_by_key(|wall_ms| Reverse(*wall_ms));
        // The readings are in descending order, so the first that completes a majority is the
        // latest time that a majority has reached.
        let reached = (1..)
            .zip(readings)
            .find(|(count, _)| 2 * count > voters.len());
        let reached_ms = reached.map_or(0, |(_, wall_ms)| wall_ms);
        let bound_ms = &mut self.oracle.times.wall_bound_ms;
        *bound_ms = reached_ms.max(*bound_ms);
    }
}

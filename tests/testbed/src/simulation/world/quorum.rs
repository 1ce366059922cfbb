//! Simulates a database with a quorum of its own, modelled on etcd, and checks rule R7 at each stop.
//!
//! A member is unhealthy without a majority, and does not respond until it has reached one. An alarm
//! appears on all members at once. Once every member runs a newer version, the first one may no
//! longer start.

use std::collections::{BTreeMap, BTreeSet};

use aegis_updates_model::base::ids::MemberId;
use aegis_updates_model::base::quorum_math::majority;
use aegis_updates_model::fleet::group::{Group, GroupMember};

use super::World;
use super::member::Member;

/// The leader cannot know of a change that is more recent than this, because samples are delayed.
const SAMPLE_DELAY_MS: u64 = 8_000;

#[derive(Debug, Clone, Default)]
pub struct QuorumConfig {
    /// The number of voters without a daemon.
    pub outsiders: usize,
    /// The last host's database does not vote.
    pub has_learner: bool,
    /// The adapter reads members, alarms and the minimum version. Otherwise an alarm fails the health
    /// check.
    pub has_group_probes: bool,
    pub raises_version: bool,
}

#[derive(Debug, Default)]
pub struct QuorumState {
    pub alarm_until_ms: u64,
    pub outsiders_down_until_ms: u64,
    pub is_version_raised: bool,
    /// When each database last did not respond.
    down_ms: BTreeMap<MemberId, u64>,
    /// When the group last had a majority without each database.
    spare_ms: BTreeMap<MemberId, u64>,
    /// The databases that were stopped while they responded, and that no daemon has started since.
    pub(super) stopped: BTreeSet<MemberId>,
}

impl World {
    /// Updates each member's view of the quorum, and injects the group's faults.
    pub(super) fn step_quorum(&mut self) {
        let Some(config) = self.config.quorum.clone() else {
            return;
        };
        let now = self.now;
        if self.in_fault_phase()
            && !self.oracle.state.plans.is_empty()
            && self.actor_random.next().is_multiple_of(500)
        {
            let (name, until_ms) = if config.outsiders > 0 && self.actor_random.percent(60) {
                (
                    "member without a daemon is down",
                    &mut self.quorum.outsiders_down_until_ms,
                )
            } else {
                ("alarm", &mut self.quorum.alarm_until_ms)
            };
            *until_ms =
                (now + self.actor_random.between(2_000, 60_000)).min(self.config.faults_end_ms);
            self.trace.record(now, format_args!("FAULT {name}"));
            *self.coverage.faults.entry(name).or_default() += 1;
        }
        let is_alarmed = now < self.quorum.alarm_until_ms && !config.has_group_probes;
        for id in self.member_ids() {
            let has_quorum = self.has_majority(&config, |other| {
                self.links.is_connected(other, id) && self.links.is_connected(id, other)
            });
            // A group of two cannot be updated without an interruption.
            let voters = self.members.iter().filter(|it| self.is_voter(&config, it));
            if voters.count() + config.outsiders < 3
                || self.has_majority(&config, |other| other != id)
            {
                self.quorum.spare_ms.insert(id, now);
            }
            if let Some(process) = &mut self.member_mut(id).host.model.running {
                process.lacks_quorum = !has_quorum;
                process.is_joining &= !has_quorum;
                process.is_alarmed = is_alarmed;
            }
            if !self.member(id).host.responds(now) {
                self.quorum.down_ms.insert(id, now);
            }
        }
        let is_updated = |member: &Member| {
            let process = member.host.model.running.as_ref();
            process.is_some_and(|it| it.responds(now) && it.digest != self.config.initial_binary)
        };
        self.quorum.is_version_raised |=
            config.raises_version && self.members.iter().all(is_updated);
    }

    /// An operator who removes a host also removes its database from the group.
    fn is_voter(&self, config: &QuorumConfig, member: &Member) -> bool {
        self.oracle.state.nodes.contains_key(&member.name)
            && !(config.has_learner && self.index_of(member.id) + 1 == self.members.len())
    }

    /// Whether the running voters that `counts` selects form a majority.
    fn has_majority(&self, config: &QuorumConfig, counts: impl Fn(MemberId) -> bool) -> bool {
        let voters = || self.members.iter().filter(|it| self.is_voter(config, it));
        let running = voters().filter(|it| {
            counts(it.id)
                && it
                    .host
                    .model
                    .running
                    .as_ref()
                    .is_some_and(|it| it.is_up(self.now))
        });
        let outsiders = if self.now < self.quorum.outsiders_down_until_ms {
            0
        } else {
            config.outsiders
        };
        running.count() + outsiders >= majority(voters().count() + config.outsiders)
    }

    /// Returns what the database reports about its group.
    pub(super) fn group(&self, id: MemberId) -> Group {
        let Some(config) = self.config.quorum.as_ref().filter(|it| it.has_group_probes) else {
            return Group::default();
        };
        let entry = |name: String, is_voter, is_caught_up| GroupMember {
            id: name.clone(),
            name,
            is_voter,
            is_caught_up,
        };
        let hosts = self
            .members
            .iter()
            .map(|it| entry(it.name.to_string(), self.is_voter(config, it), false));
        let is_up = self.now >= self.quorum.outsiders_down_until_ms;
        let outsiders = (0..config.outsiders).map(|it| entry(format!("x{it}"), true, is_up));
        let min_version = if self.quorum.is_version_raised {
            "1.1.0"
        } else {
            "1.0.0"
        };
        Group {
            handover: None,
            member_id: Some(self.member(id).name.to_string()),
            members: Some(Ok(hosts.chain(outsiders).collect())),
            min_version: Some(Ok(min_version.to_owned())),
            alarm: (self.now < self.quorum.alarm_until_ms).then(|| "NOSPACE".to_owned()),
            ..Group::default()
        }
    }

    /// Checks R7 before a daemon stops its database, against what was true well before its permit.
    pub(super) fn check_quorum_at_stop(&mut self, id: MemberId) {
        if self.config.quorum.is_none() {
            return;
        }
        let known_ms = self
            .truth
            .host(id)
            .restart_requested_ms
            .saturating_sub(SAMPLE_DELAY_MS);
        let is_old =
            |times: &BTreeMap<MemberId, u64>| times.get(&id).is_some_and(|at_ms| *at_ms < known_ms);
        let state = &self.oracle.state;
        let work = self.member(id).agent.disk.work.as_ref();
        let plan = work.and_then(|work| state.plans.get(&work.intent.plan));
        if !is_old(&self.quorum.down_ms) || plan.is_some_and(|it| it.strategy.allow_downtime) {
            return;
        }
        // An operator can release a slot, and then takes the responsibility.
        let has_slot = |member: MemberId| {
            state
                .node_of_member(member)
                .is_some_and(|it| it.slot.is_some())
        };
        let mut stopped = self
            .quorum
            .stopped
            .iter()
            .filter(|it| **it != id && self.is_awake(**it));
        let result = match stopped.find(|other| has_slot(**other) && has_slot(id)) {
            Some(other) => Err(format!(
                "responds, but is stopped together with member {other}"
            )),
            None if is_old(&self.quorum.spare_ms) => {
                Err("is stopped although the others have no majority".to_owned())
            }
            None => Ok(()),
        };
        self.quorum.stopped.insert(id);
        self.truth.record_check("R7", id, result);
    }
}

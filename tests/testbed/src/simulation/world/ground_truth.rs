//! Records what actually happened on each simulated host: when its database served, what stopped it
//! and which effects ran. The code under test cannot see this. It supports the invariants that
//! cannot be checked from the Raft log, which are numbered as in `docs/internals/invariants.md`.
//!
//! A generation is the per-node counter that identifies one instruction from the leader. The soak
//! is the period in which an updated node is observed before it counts as done. A database is in
//! rotation while load balancers send it traffic.

use std::collections::BTreeMap;

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::duration::Millis;
use aegis_updates_model::base::ids::{Generation, MemberId};
use aegis_updates_node::host_machine::{Phase, Work};

use super::member::Member;
use crate::rules::{at_most_once, single_generation};
use crate::simulation::invariants::checks_and_hooks;
use crate::simulation::invariants::checks_and_hooks::CheckOutcome;

/// The true history of one host.
#[derive(Debug, Clone, Default)]
pub struct HostHistory {
    /// The database was healthy at the host's last probe.
    pub healthy_at_last_probe: bool,
    /// The database was healthy at the last probe before the current effect started, which is the
    /// probe that the effect relies on.
    pub healthy_at_effect_start: bool,
    /// The daemon took the database out of rotation, and it has not served since.
    pub down_by_plan: bool,
    down_since_ms: u64,
    /// When the daemon last stopped the database.
    pub stopped_ms: u64,
    /// When its peers last saw the database.
    pub seen_by_peers_ms: u64,
    /// When the database last served clients.
    pub served_ms: u64,
    /// When the load balancer last learned that the node is drained.
    pub drain_acknowledged_ms: Option<u64>,
    /// When a probe last found the database caught up with its replication group.
    pub caught_up_ms: u64,
    /// Since when the host could have known that its drain expired.
    pub overdue_since_ms: Option<u64>,
    /// The generation and verdict of the last post-soak checks.
    pub last_check: Option<(Generation, CheckOutcome)>,
    /// The generation in which a hook failed, if every probe since then was healthy.
    pub hook_failed: Option<Generation>,
    /// When the host last requested a restart permit.
    pub restart_requested_ms: u64,
    /// When the host last returned to rotation.
    pub ready_ms: u64,
    /// The newest generation whose result the host has reported.
    pub reported_generation: Generation,
    /// The newest generation whose result the host has persisted.
    persisted_generation: Generation,
    /// The soak time in force when that result was persisted. An operator may extend it before the
    /// result is reported.
    pub soak: Millis,
    /// The time and binary of every database start.
    pub starts: Vec<(u64, Digest)>,
    /// The newest generation for which an effect has started.
    pub newest_started_generation: Generation,
    /// How often each generation installed each binary.
    pub swaps: BTreeMap<(Generation, Digest), u32>,
    /// How often each generation stopped the database.
    pub stops: BTreeMap<Generation, u32>,
}

/// The true history of all hosts, and the violations found in it.
#[derive(Debug, Default)]
pub struct GroundTruth {
    pub hosts: BTreeMap<MemberId, HostHistory>,
    /// The largest set of hosts that plans had down when they took one down, since the last check.
    pub peak_down: Vec<MemberId>,
    /// Violations that the oracle has not collected yet, as (invariant, detail).
    pub violations: Vec<(&'static str, String)>,
    /// When the voters last had a quorum.
    quorum_ms: u64,
    /// Periods without a quorum, as (duration, end time).
    gaps: Vec<(u64, u64)>,
}

/// A longer gap between two consensus steps with a quorum counts as a quorum loss.
const STEP_GAP_MAX_MS: u64 = 150;
/// How long a quorum loss counts as recent. The state machine reacts to it in the next entries, at
/// most a few ticks later.
const RECENT_MS: u64 = 10_000;

impl GroundTruth {
    pub fn host(&mut self, id: MemberId) -> &mut HostHistory {
        self.hosts.entry(id).or_default()
    }

    /// Records that the voters have a quorum now. Returns the longest recently ended period without
    /// one.
    pub fn record_quorum(&mut self, now_ms: u64) -> u64 {
        if now_ms - self.quorum_ms > STEP_GAP_MAX_MS {
            self.gaps.push((now_ms - self.quorum_ms, now_ms));
        }
        self.quorum_ms = now_ms;
        let recent = self
            .gaps
            .iter()
            .filter(|(_, end_ms)| now_ms - end_ms <= RECENT_MS);
        recent.map(|(gap_ms, _)| *gap_ms).max().unwrap_or(0)
    }

    /// Records a health probe. An unhealthy result clears `hook_failed`, because an unhealthy
    /// database may be stopped despite a failed hook.
    pub fn record_probe(&mut self, id: MemberId, healthy: bool) {
        let host = self.host(id);
        host.healthy_at_last_probe = healthy;
        host.hook_failed.take_if(|_| !healthy);
    }

    /// Returns when the daemon last stopped this host's database, and when its peers last saw it.
    pub fn stopped_and_seen_ms(&self, id: MemberId) -> (u64, u64) {
        let history = self.hosts.get(&id);
        history.map_or((0, 0), |history| {
            (history.stopped_ms, history.seen_by_peers_ms)
        })
    }

    /// Records that a daemon changed its host's readiness.
    pub fn record_readiness(
        &mut self,
        id: MemberId,
        members: &[Member],
        now_ms: u64,
        out_of_rotation: bool,
    ) {
        let member = members.iter().find(|member| member.id == id);
        let work = member.and_then(|member| member.agent.disk.work.as_ref());
        // If the host went down before its result was delivered, it reports finished work later.
        // Becoming ready then does not start a new soak.
        let has_ended = work.is_some_and(|work| work.is_answered());
        let host = self.host(id);
        if !out_of_rotation && !has_ended {
            host.ready_ms = now_ms;
        }
        let was_healthy = host.healthy_at_last_probe;
        self.update_down_by_plan(id, members, now_ms, (out_of_rotation, was_healthy));
    }

    /// Records a newly persisted result, and checks it against the verdict of the post-soak checks.
    pub fn record_result(&mut self, id: MemberId, work: &Work) {
        let (host, intent) = (self.host(id), &work.intent);
        if std::mem::replace(&mut host.persisted_generation, intent.generation) == intent.generation
        {
            return;
        }
        host.soak = intent.deadlines.soak;
        let current_check = host
            .last_check
            .filter(|(checked_generation, _)| *checked_generation == intent.generation);
        if let Phase::Answered { answer, .. } = &work.phase {
            let result =
                checks_and_hooks::check_result(answer, current_check.map(|(_, verdict)| verdict));
            self.record_check("checks", id, result);
        }
    }

    pub fn record_restart_request(&mut self, id: MemberId, now_ms: u64) {
        self.host(id).restart_requested_ms = now_ms;
    }

    /// Records that the running effect took the database out of rotation or returned it.
    pub fn record_effect_traffic(
        &mut self,
        id: MemberId,
        members: &[Member],
        now_ms: u64,
        out_of_rotation: bool,
    ) {
        let was_healthy = self.host(id).healthy_at_effect_start;
        self.update_down_by_plan(id, members, now_ms, (out_of_rotation, was_healthy));
    }

    /// Updates whether the host counts as taken down by a plan. It counts only if its database was
    /// healthy when it left rotation.
    fn update_down_by_plan(
        &mut self,
        id: MemberId,
        members: &[Member],
        now_ms: u64,
        (out_of_rotation, was_healthy): (bool, bool),
    ) {
        let history = self.host(id);
        let is_taken_down = out_of_rotation && was_healthy && !history.down_by_plan;
        if is_taken_down {
            (history.down_by_plan, history.down_since_ms) = (true, now_ms);
        }
        let is_back_in_rotation =
            |member: &Member| member.id == id && member.host.ready && !member.host.model.drained;
        let was_never_stopped = history.stopped_ms < history.down_since_ms;
        if !out_of_rotation && was_never_stopped && members.iter().any(is_back_in_rotation) {
            // The plan released the database without stopping it, so any outage now is not the
            // plan's.
            history.down_by_plan = false;
        }
        self.sample_hosts(members, now_ms);
        if is_taken_down && self.down_by_plan().count() > self.peak_down.len() {
            self.peak_down = self.down_by_plan().collect();
        }
    }

    /// Samples every database. One that serves no longer counts as down because of a plan.
    pub fn sample_hosts(&mut self, members: &[Member], now_ms: u64) {
        for member in members {
            let history = self.hosts.entry(member.id).or_default();
            if member.host.is_seen_by_peers(now_ms) {
                history.seen_by_peers_ms = now_ms;
            }
            if member.host.serves(now_ms) {
                (history.down_by_plan, history.served_ms) = (false, now_ms);
            }
        }
    }

    pub fn down_by_plan(&self) -> impl Iterator<Item = MemberId> {
        self.hosts
            .iter()
            .filter(|(_, history)| history.down_by_plan)
            .map(|(id, _)| *id)
    }

    /// Stops counting a host as down, because an operator released its slot or removed it.
    pub fn stop_counting_as_down(&mut self, id: MemberId) {
        self.host(id).down_by_plan = false;
    }

    /// Checks I7 when an effect starts: its generation is not stale, and no other effect is
    /// running.
    pub fn record_effect_start(
        &mut self,
        id: MemberId,
        generation: Generation,
        running: Option<u64>,
    ) {
        let history = self.host(id);
        history.healthy_at_effect_start = history.healthy_at_last_probe;
        let result = single_generation::check_action_start(
            generation,
            history.newest_started_generation,
            running,
        );
        history.newest_started_generation = history.newest_started_generation.max(generation);
        if let Err(detail) = result {
            self.violations
                .push(("I7", format!("member {id}: {detail}")));
        }
    }

    /// Records a swap that changed the installed file, and checks that it happens only once (I8).
    /// `isolated` means that the host is acting without a quorum.
    pub fn record_swap(
        &mut self,
        id: MemberId,
        generation: Generation,
        to: Digest,
        isolated: bool,
    ) {
        let count = self.host(id).swaps.entry((generation, to)).or_default();
        *count += 1;
        let result = at_most_once::check_effect_count("swap", *count, 1, isolated);
        self.record_check("I8", id, result);
    }

    /// Records that a running process was stopped. Checks that no hook had failed and that the stop
    /// is within the retry limit (I8).
    pub fn record_stop(
        &mut self,
        id: MemberId,
        now_ms: u64,
        generation: Generation,
        max_stops: u32,
        isolated: bool,
    ) {
        self.host(id).stopped_ms = now_ms;
        let result = checks_and_hooks::check_stop(self.host(id).hook_failed == Some(generation));
        self.record_check("hooks", id, result);
        let count = self.host(id).stops.entry(generation).or_default();
        *count += 1;
        let result = at_most_once::check_effect_count("stop", *count, max_stops, isolated);
        self.record_check("I8", id, result);
    }

    /// Records a violation if the result of a check is an error.
    pub fn record_check(
        &mut self,
        invariant: &'static str,
        id: MemberId,
        result: Result<(), String>,
    ) {
        if let Err(detail) = result {
            self.violations
                .push((invariant, format!("member {id}: {detail}")));
        }
    }

    pub fn record_start(&mut self, id: MemberId, now_ms: u64, digest: Digest) {
        self.host(id).starts.push((now_ms, digest));
    }
}

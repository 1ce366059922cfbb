//! Models the database clients of the simulated cluster (`World`). They use a load balancer that
//! follows readiness and never retries. This file also checks that their requests and writes
//! survive (invariant I18), that time-limited drains end on time, and that incompatible releases
//! never serve together.
//!
//! `World::truth` records what really happened on each host, and collects the results of the
//! checks.

use aegis_updates_model::base::ids::MemberId;
use aegis_updates_model::base::limits::ISOLATED_AFTER;
use aegis_updates_model::plans::plan::{Plan, Status};
use aegis_updates_model::plans::spec::Kind;
use aegis_updates_node::host_machine::{Acknowledgement, Input};

use super::World;
use super::member::Member;
use crate::simulation::invariants::{client_safety, hosts};

impl World {
    /// Adds one acknowledged write to each database that serves and was healthy at its last probe.
    /// Then checks hard forks and drains.
    pub fn step_clients(&mut self) {
        for member in &mut self.members {
            let is_ready = self.truth.host(member.id).healthy_at_last_probe;
            member.host.writes += u64::from(is_ready && member.host.serves(self.now));
        }
        self.check_hard_fork();
        self.check_drains();
    }

    /// Has a load balancer that acknowledges readiness poll the host. It stalls for three seconds in
    /// every seven.
    pub fn poll_readiness(&mut self, id: MemberId) {
        let member = self.member(id);
        let is_listening = member.is_awake() && member.agent.machine.is_some();
        if !self.config.balancer_acknowledges || !is_listening || self.now % 7_000 < 3_000 {
            return;
        }
        let (ready, since_ms) = (member.host.ready, member.boot_ms(self.now));
        if !ready {
            self.truth.host(id).drain_acknowledged_ms = Some(self.now);
        }
        self.send_input(
            id,
            Input::Balancers(Some(Acknowledgement { ready, since_ms })),
        );
    }

    /// Called when a daemon drains or stops its database. If the database is healthy and the daemon
    /// knew it, checks that the balancer has had time to stop sending requests.
    pub fn check_clients_drained(&mut self, id: MemberId) {
        let is_healthy = self.member(id).host.is_healthy(self.now);
        let history = self.truth.host(id);
        let is_acknowledged = history.drain_acknowledged_ms >= Some(history.served_ms);
        if is_healthy && history.healthy_at_effect_start && !is_acknowledged {
            let grace = self.config.strategy.deadlines.drain_grace;
            let result = client_safety::check_drain_grace(self.now - history.served_ms, grace);
            self.truth.record_check("I18", id, result);
        }
    }

    /// Whether the host's work belongs to a rollback that an operator requested.
    pub(super) fn is_rollback_requested(&self, id: MemberId) -> bool {
        let work = self.member(id).agent.disk.work.as_ref();
        let requested = &self.oracle.history.requested_rollbacks;
        work.is_some_and(|work| requested.contains(&work.intent.plan))
    }

    /// Called when older data may have been restored. Checks that writes are lost only in a
    /// rollback that an operator requested.
    pub fn check_lost_writes(&mut self, id: MemberId, lost: u64) {
        let is_requested = self.is_rollback_requested(id);
        if lost > 0 {
            self.coverage.record_situation("a restore discards writes");
        }
        self.truth.record_check(
            "I18",
            id,
            client_safety::check_no_lost_writes(lost, is_requested),
        );
    }

    /// Checks how long each host has stayed drained since it could have known that its drain
    /// expired.
    fn check_drains(&mut self) {
        if self.oracle.history.drains.is_empty() {
            return;
        }
        for id in self.member_ids() {
            let is_overdue = self.is_overdue(self.member(id));
            let since_ms = &mut self.truth.host(id).overdue_since_ms;
            *since_ms = is_overdue.then(|| since_ms.unwrap_or(self.now));
            let result =
                hosts::check_drain_expiry(since_ms.map_or(0, |since_ms| self.now - since_ms));
            self.truth.record_check("drains", id, result);
        }
    }

    /// Returns whether the host is still drained although it could know that its drain has expired.
    /// A host that is cut off uses its wall clock. Others use run time, the replicated clock for
    /// deadlines.
    fn is_overdue(&self, member: &Member) -> bool {
        let agent = &member.agent;
        let work = agent.disk.work.as_ref().filter(|work| work.is_drained());
        let drain = work.and_then(|work| self.oracle.history.drains.get(&work.intent.plan));
        let Some((until, entry_index)) = drain.filter(|_| member.is_awake()) else {
            return false;
        };
        let is_isolated = self.now - agent.contact_ms >= ISOLATED_AFTER.0;
        let is_expired = if is_isolated {
            until.wall_ms <= member.wall_ms(self.now)
        } else {
            until.run_ms <= member.state.run_ms()
        };
        is_expired && agent.machine.is_some() && member.applied as u64 >= *entry_index
    }

    /// Checks that the old and the new release never serve at the same time during a hard fork.
    ///
    /// Rollbacks are exempt. In a rollback, nodes wait for each other only briefly, because clients
    /// have no other node to use.
    fn check_hard_fork(&mut self) {
        let plan = self.oracle.state.active_plan();
        let is_running_hard_fork = |plan: &&Plan| {
            let is_updating = plan.kind == Kind::Update && plan.status == Status::InProgress;
            plan.strategy.hard_fork && is_updating
        };
        let Some(plan) = plan.filter(is_running_hard_fork) else {
            return;
        };
        let serving = self
            .members
            .iter()
            .filter(|member| member.host.serves(self.now));
        // Ignore nodes that an earlier plan left on this plan's release.
        let serving = serving.filter(|member| !self.oracle.left_out.contains(&member.name));
        // For each serving node of the plan: its ID, whether it runs the new release, and whether
        // this plan was allowed to disrupt it.
        let serving = serving.filter_map(|member| {
            let progress = plan.nodes.get(&member.name)?;
            let running_digest = member.host.model.running.as_ref()?.digest;
            let target = plan.target_of(&member.name)?.digest;
            Some((member.id, running_digest == target, progress.permitted))
        });
        let serving: Vec<_> = serving.collect();
        let new = serving
            .iter()
            .find(|(_, is_new, permitted)| *is_new && *permitted);
        let old = serving.iter().find(|(_, is_new, _)| !is_new);
        if let Some(((new, ..), (old, ..))) = new.zip(old) {
            let violation = Err(format!(
                "serves the new release while member {old} serves the old one"
            ));
            self.truth.record_check("hard fork", *new, violation);
        }
    }
}

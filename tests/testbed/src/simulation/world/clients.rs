//! Models database clients behind a load balancer that follows readiness and never retries. Checks
//! that their requests and writes survive (I18), that drains end on time, and that a hard fork
//! never serves two versions.

use aegis_updates_core::base::ids::MemberId;
use aegis_updates_core::base::limits::ISOLATED_AFTER;
use aegis_updates_core::plans::plan::{Plan, Status};
use aegis_updates_core::plans::spec::Kind;

use super::World;
use super::member::Member;
use crate::simulation::invariants::{hosts, i18};

impl World {
    /// Adds one acknowledged write to each database that serves and was healthy at its last probe.
    /// Then checks hard forks and drains.
    pub fn clients_act(&mut self) {
        for member in &mut self.members {
            let is_ready = self.truth.host(member.id).healthy_at_last_look;
            member.host.writes += u64::from(is_ready && member.host.serves(self.now));
        }
        self.look_at_hard_fork();
        self.look_at_drains();
    }

    /// Called when a daemon drains or stops its database. If the database is healthy and the daemon
    /// knew it, checks that the balancer has had time to stop sending requests.
    pub fn takes_from_clients(&mut self, id: MemberId) {
        let is_healthy = self.member(id).host.is_healthy(self.now);
        let seen = self.truth.host(id);
        if is_healthy && seen.healthy_when_told {
            let grace = self.setting.strategy.deadlines.drain_grace;
            let judged = i18::nobody_is_sent(self.now - seen.served_ms, grace);
            self.truth.judged("I18", id, judged);
        }
    }

    /// Called when older data may have been restored. Checks that writes are lost only in a
    /// rollback that an operator requested.
    pub fn loses_writes(&mut self, id: MemberId, lost: u64) {
        let work = self.member(id).agent.disk.work.as_ref();
        let ways_back = &self.oracle.orders.ways_back;
        let is_asked_for = work.is_some_and(|work| ways_back.contains(&work.intent.plan));
        if lost > 0 {
            self.coverage.meets("writes are given up");
        }
        self.truth
            .judged("I18", id, i18::writes_stay(lost, is_asked_for));
    }

    /// Checks how long each host has stayed drained since it could have known that its drain
    /// expired.
    fn look_at_drains(&mut self) {
        if self.oracle.orders.drains.is_empty() {
            return;
        }
        for id in self.present() {
            let is_overdue = self.is_overdue(self.member(id));
            let since_ms = &mut self.truth.host(id).overdue_ms;
            *since_ms = is_overdue.then(|| since_ms.unwrap_or(self.now));
            let judged = hosts::drain_ends(since_ms.map_or(0, |since_ms| self.now - since_ms));
            self.truth.judged("drains", id, judged);
        }
    }

    fn is_overdue(&self, member: &Member) -> bool {
        let agent = &member.agent;
        let work = agent.disk.work.as_ref().filter(|work| work.is_drained());
        let drain = work.and_then(|work| self.oracle.orders.drains.get(&work.intent.plan));
        let Some((until, said_at)) = drain.filter(|_| member.is_awake()) else {
            return false;
        };
        let is_alone = self.now - agent.contact_ms >= ISOLATED_AFTER.0;
        let is_over = if is_alone {
            until.wall_ms <= member.wall_ms(self.now)
        } else {
            until.run_ms <= member.state.run_ms()
        };
        is_over && agent.machine.is_some() && member.applied as u64 >= *said_at
    }

    /// Checks that the old and the new release never serve at the same time during a hard fork.
    ///
    /// Rollbacks are exempt. There, nodes wait for each other only as long as a permit may take,
    /// because clients have no other node to use.
    fn look_at_hard_fork(&mut self) {
        let plan = self.oracle.state.live_plan();
        let moves = |plan: &&Plan| {
            let brings = plan.kind == Kind::Update && plan.status == Status::InProgress;
            plan.strategy.hard_fork && brings
        };
        let Some(plan) = plan.filter(moves) else {
            return;
        };
        let serving = self
            .members
            .iter()
            .filter(|member| member.host.serves(self.now));
        // Ignore nodes that an earlier plan left on this plan's release.
        let serving = serving.filter(|member| !self.oracle.left_out.contains(&member.name));
        let serving = serving.filter_map(|member| {
            let progress = plan.nodes.get(&member.name)?;
            let runs = member.host.process.as_ref()?.digest;
            let target = plan.target_of(&member.name)?.digest;
            Some((member.id, runs == target, progress.permitted))
        });
        let serving: Vec<_> = serving.collect();
        let new = serving
            .iter()
            .find(|(_, is_new, brought)| *is_new && *brought);
        let old = serving.iter().find(|(_, is_new, _)| !is_new);
        if let Some(((new, ..), (old, ..))) = new.zip(old) {
            let met = Err(format!(
                "it serves the new release beside the old one of {old}"
            ));
            self.truth.judged("hard fork", *new, met);
        }
    }
}

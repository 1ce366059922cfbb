//! The databases' clients, behind a balancer that goes by readiness and never retries: what they reach, and what they write.

use aegis_updates_core::base::ids::MemberId;
use aegis_updates_core::base::limits::ISOLATED_AFTER;
use aegis_updates_core::plans::plan::{Plan, Status};
use aegis_updates_core::plans::spec::Kind;

use super::World;
use super::member::Member;
use crate::simulation::invariants::{hosts, i18};

impl World {
    /// Every database that serves, and that its daemon has seen healthy, acknowledges a write.
    pub fn clients_act(&mut self) {
        for member in &mut self.members {
            let is_ready = self.truth.host(member.id).healthy_at_last_look;
            member.host.writes += u64::from(is_ready && member.host.serves(self.now));
        }
        self.look_at_hard_fork();
        self.look_at_drains();
    }

    /// Its daemon drains or stops a database that it saw healthy, and that is.
    pub fn takes_from_clients(&mut self, id: MemberId) {
        let is_healthy = self.member(id).host.is_healthy(self.now);
        let seen = self.truth.host(id);
        if is_healthy && seen.healthy_when_told {
            let grace = self.setting.strategy.deadlines.drain_grace;
            let judged = i18::nobody_is_sent(self.now - seen.served_ms, grace);
            self.truth.judged("I18", id, judged);
        }
    }

    /// Older data were put back.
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

    /// For how long each host has been able to know that its drain is over, and has kept clients away.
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
        let is_over = match is_alone {
            true => until.wall_ms <= member.wall_ms(self.now),
            false => until.run_ms <= member.state.run_ms(),
        };
        is_over && agent.machine.is_some() && member.applied as u64 >= *said_at
    }

    /// While a plan brings one, no client reaches the old release on one node and the new one on another. On the way back
    /// nodes wait for each other no longer than a permit may take, for clients have nobody else.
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
        // An earlier plan left it on what this one brings.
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

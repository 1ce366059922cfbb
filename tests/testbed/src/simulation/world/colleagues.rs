//! Models the colleagues: optional actors that issue commands to the simulated cluster (`World`)
//! alongside the simulated operator. Those in this file place holds, label nodes, override safety
//! checks (gates), preview plans and abort state snapshots. The others are in `approvers`, `caches`
//! and `intruder`. Each seed has only some of them, so that most plans still finish.

use aegis_updates_cluster::state_machine::commands::{
    AbortSnapshot, Command, DropScope, HoldRolls, LabelNode, OverrideGate, ProposeSnapshot,
    ReleaseHold,
};
use aegis_updates_cluster::state_machine::preconditions::preview_digest;
use aegis_updates_model::access::principal::Role;
use aegis_updates_model::base::ids::{NodeName, PlanId, SnapshotId};
use aegis_updates_model::plans::gates::Gate;
use aegis_updates_model::plans::plan::{Plan, Status};

use super::{Event, World};
use crate::simulation::config::Colleague;
use crate::simulation::invariants::{holds, overrides, previews};

impl World {
    /// Lets each enabled colleague act once, and schedules the next step.
    pub fn step_colleagues(&mut self) {
        let gap = self.actor_random.between(500, 4_000);
        self.schedule(self.now + gap, Event::Colleagues);
        if self.now >= self.config.faults_end_ms {
            return self.unblock_plans();
        }
        for colleague in self.config.colleagues.clone() {
            match colleague {
                Colleague::Holds => self.hold(),
                Colleague::Overrides => self.override_gate(),
                Colleague::Previews => self.preview(),
                Colleague::Snapshots => self.abort_snapshot(),
                Colleague::Approvers => self.step_approvers(),
                Colleague::Caches => self.use_caches(),
                Colleague::Intruder => self.intrude(),
            }
        }
    }

    /// Releases holds, overrides maintenance windows and drops scopes once random faults have
    /// ended, so that plans can finish.
    ///
    /// The run cannot wait for tomorrow's window, and no approver acts any more. A hold may also
    /// never expire: after clocks were years ahead, the replicated wall time stands still.
    fn unblock_plans(&mut self) {
        let state = &self.oracle.state;
        let mut commands: Vec<Command> = Vec::new();
        if holds::active_owner(&self.oracle.history, state.head.clock.wall_ms).is_some() {
            commands.push(
                ReleaseHold {
                    all: true,
                    holder: None,
                }
                .into(),
            );
        }
        let is_waiting = |plan: &&Plan| {
            plan.strategy.window.is_some() && !plan.overridden.contains(&Gate::Window)
        };
        let waiting = state.active_plans().filter(is_waiting);
        commands.extend(waiting.map(|plan| override_command(plan.id, Gate::Window, false)));
        let scopes = state.scopes.keys().cloned();
        commands.extend(scopes.map(|name| DropScope { name }.into()));
        for command in commands {
            self.submit("unblock plans", command);
        }
    }

    /// Sometimes places a hold, releases one or labels a node.
    fn hold(&mut self) {
        let user = ["hanna", "hugo"][self.actor_random.between(0, 1) as usize];
        let (ttl_ms, all) = (
            self.actor_random.between(2, 30) * 1_000,
            self.actor_random.percent(30),
        );
        match self.actor_random.between(0, 99) {
            0..=9 => self.submit_as(user, Role::Operator, "hold", HoldRolls { ttl_ms }.into()),
            drawn @ 10..=24 => {
                // Sometimes name the holder, which lets one user release the other's hold.
                let named_holder = (drawn > 20 && !all).then(|| "hugo".to_owned());
                self.submit_as(
                    user,
                    Role::Operator,
                    "release a hold",
                    ReleaseHold {
                        all,
                        holder: named_holder,
                    }
                    .into(),
                );
            }
            25..=39 => self.label(user),
            _ => {}
        }
    }

    fn label(&mut self, user: &str) {
        let nodes: Vec<NodeName> = self.oracle.state.nodes.keys().cloned().collect();
        let Some(node) = self.actor_random.pick(&nodes).cloned() else {
            return;
        };
        let [set_key, value, remove_key] = [(); 3].map(|()| self.actor_random.between(0, 3));
        let label = LabelNode {
            node,
            set: vec![format!("key-{set_key}={value}").parse().unwrap()],
            remove: vec![format!("key-{remove_key}").parse().unwrap()],
        };
        self.submit_as(user, Role::Operator, "label", label.into());
    }

    /// Sometimes overrides a gate of an open plan, or withdraws the override. The gate may be one
    /// that cannot be overridden.
    fn override_gate(&mut self) {
        let open = self.oracle.state.plans.open();
        let open: Vec<PlanId> = open.map(|plan| plan.id).collect();
        let gates: &[Gate] = match self.actor_random.between(0, 9) {
            0 => &Gate::ALL,
            1..=3 => &overrides::OVERRIDABLE,
            _ => return,
        };
        if let (Some(plan), Some(gate)) =
            (self.actor_random.pick(&open), self.actor_random.pick(gates))
        {
            let withdrawn = self.actor_random.percent(30);
            self.submit("override", override_command(*plan, *gate, withdrawn));
        }
    }

    /// Previews each pending plan once. The operator may execute it against that preview much
    /// later.
    fn preview(&mut self) {
        let state = &self.oracle.state;
        let is_waiting = |plan: &&Plan| plan.status == Status::Pending;
        for plan in state.plans.open().filter(is_waiting) {
            let digest = preview_digest(state, plan.requested_nodes.as_ref());
            if let Some(digest) = digest.filter(|_| !self.previewed.contains_key(&plan.id)) {
                self.previewed.insert(plan.id, (plan.revision, digest));
                let captured = previews::capture_basis(state, plan.id);
                self.oracle.history.previews.insert(digest, captured);
            }
        }
        // While the first plan is still open, sometimes create the next one early.
        if state.plans.open().count() == 1
            && state.plans.len() == 1
            && self.actor_random.percent(20)
        {
            // 1 selects the second release.
            self.create_plan("prepare the next plan", 1);
        }
    }

    /// Sometimes proposes a state snapshot, and sometimes aborts the open one, even immediately
    /// after proposing it.
    fn abort_snapshot(&mut self) {
        let state = &self.oracle.state;
        let mut open = state.snapshots.open().next().map(|snapshot| snapshot.id);
        if open.is_none() && self.actor_random.percent(15) {
            let next = SnapshotId(state.head.snapshots_proposed + 1);
            open = Some(next);
            self.submit("propose a snapshot", ProposeSnapshot::default().into());
        }
        if let Some(snapshot) = open.filter(|_| self.actor_random.percent(40)) {
            self.submit("abort a snapshot", AbortSnapshot { snapshot }.into());
        }
    }
}

/// Returns a command that overrides `gate`, or cancels the override if `withdrawn` is set.
fn override_command(plan: PlanId, gate: Gate, withdrawn: bool) -> Command {
    Command::OverrideGate(OverrideGate {
        plan,
        gate,
        withdrawn,
    })
}

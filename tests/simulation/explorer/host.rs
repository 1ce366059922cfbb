//! Models the hosts for the state-space explorer, a test that tries every order of events in a
//! small cluster. It drives each host's agent and simulates the agent's effects. Hosts are
//! identified by their index in `Model::hosts`.
//!
//! To limit the state space, effects that are invisible from outside the host run immediately.
//! Draining, swapping the binary, stopping and starting are separate moves, which the explorer
//! interleaves with all others.

use std::collections::BTreeMap;

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::now::Now;
use aegis_updates_model::fleet::observation::{Database, Report};
use aegis_updates_node::host_machine::{
    Action, AppliedState, Effect, EffectDone, EffectOutput, Failure, HealthProbe, Host as Machine,
    Input, advance,
};

use super::model::{HOSTS, Message, Model, PLAN, name, new_binary};

/// More rounds than any sequence of reports and invisible effects needs.
const ROUNDS_MAX: u32 = 64;

impl Model {
    /// Steps every agent except the frozen one until it makes no more progress. Real drivers do
    /// this many times a second.
    pub fn step_agents(&mut self, frozen: Option<usize>) {
        for index in (0..HOSTS).filter(|index| Some(*index) != frozen) {
            for _ in 0..ROUNDS_MAX {
                if self.hosts[index].in_flight.is_some() || !self.step_agent(index) {
                    break;
                }
            }
        }
    }

    /// Sends an agent its periodic inputs once. Returns true if its ledger changed.
    fn step_agent(&mut self, index: usize) -> bool {
        let ledger = self.hosts[index].machine.ledger.clone();
        let at_ms = self.now_ms;
        self.send_input(index, Input::Contact { at_ms });
        self.send_applied_state(index);
        let probe = HealthProbe {
            at_ms,
            database: self.database(index),
            inspected_ms: 0,
            waited_ms: 0,
            reports_healthy: true,
            has_response: false,
            is_access_refused: false,
            process_error: None,
            process: self.hosts[index].model.identity(),
            detail: None,
            serves_alone: index == 0,
            replication: None,
            manager: Default::default(),
        };
        self.send_input(index, Input::HealthProbe(probe));
        self.deliver_unimportant(index);
        let is_invisible = |(_, host_effect): &mut (u64, Effect)| !is_observable(host_effect);
        if let Some((id, host_effect)) = self.hosts[index].in_flight.take_if(is_invisible) {
            self.finish_effect(index, id, &host_effect);
        }
        self.hosts[index].machine.ledger != ledger
    }

    fn send_applied_state(&mut self, index: usize) {
        let state = &self.hosts[index].applied.state;
        let Some(node) = state.nodes.get(&name(index)) else {
            return;
        };
        // `false`: no timed drain has expired.
        let applied =
            AppliedState::for_node(node, state.active_plan(), false, state.nodes.values());
        self.send_input(index, Input::AppliedState(applied));
    }

    /// Restarts a daemon, which retains only its ledger.
    pub fn restart_daemon(&mut self, index: usize) {
        let ledger = self.hosts[index].machine.ledger.clone();
        self.hosts[index].machine = Machine::new(ledger);
        self.send_input(index, Input::Restarted);
        self.step_agents(None);
    }

    /// Gives an agent one input and carries out the actions that it returns.
    pub fn send_input(&mut self, index: usize, input: Input) {
        let now = Now {
            boot: Digest::from_bytes([1; 32]),
            ms: self.now_ms,
        };
        for action in advance(&mut self.hosts[index].machine, input, now) {
            match action {
                Action::Persist | Action::HealthProbe | Action::Cancel { .. } => {}
                Action::SetReady(ready) => self.set_ready(index, ready),
                Action::Propose(report) => self.queue_message(index, Message::Report(report)),
                Action::RequestPermit(permit) => self.queue_message(index, Message::Permit(permit)),
                Action::Run {
                    id,
                    effect: host_effect,
                } => self.hosts[index].in_flight = Some((id, host_effect)),
            }
        }
    }

    /// Queues a message for the leader, unless an identical one is already in flight.
    fn queue_message(&mut self, index: usize, message: Message) {
        if !self.messages.contains(&(index, message.clone())) {
            self.messages.push((index, message));
        }
    }

    /// Immediately delivers this host's reports that cannot affect a decision. Only a final result
    /// can, and only once the release is staged on every node.
    fn deliver_unimportant(&mut self, index: usize) {
        let staged = self
            .committed
            .state
            .plans
            .get(&PLAN)
            .is_some_and(|plan| plan.all_staged());
        let unimportant = |(from, message): &(usize, Message)| match message {
            Message::Report(observation) => {
                *from == index && !(staged && matches!(observation.report, Report::Finished { .. }))
            }
            Message::Permit(_) => false,
        };
        while let Some(position) = self.messages.iter().position(unimportant) {
            let (from, message) = self.messages.remove(position);
            self.deliver(from, message);
        }
    }

    /// Sets a host's readiness. Taking a serving database out of rotation counts as downtime caused
    /// by the plan.
    fn set_ready(&mut self, index: usize, ready: bool) {
        let host = &mut self.hosts[index];
        let was_serving = host.ready && !host.model.drained;
        host.ready = ready;
        if was_serving && !ready && self.is_healthy(index) {
            self.hosts[index].down_by_plan = true;
        }
        self.clear_down_if_serving(index);
    }

    fn clear_down_if_serving(&mut self, index: usize) {
        let host = &self.hosts[index];
        if host.ready && !host.model.drained && self.is_healthy(index) {
            self.hosts[index].down_by_plan = false;
        }
    }

    pub fn is_healthy(&self, index: usize) -> bool {
        let running_digest = self.hosts[index].model.running;
        running_digest.is_some()
            && !(self.setup.bad_host == Some(index) && running_digest == Some(new_binary()))
    }

    pub fn database(&self, index: usize) -> Database {
        let host = &self.hosts[index];
        let version = |digest| {
            if digest == new_binary() {
                "2.0.0"
            } else {
                "1.0.0"
            }
        };
        let healthy = self.is_healthy(index);
        Database {
            digest: host.model.running,
            installed: Some(host.model.installed),
            version: host
                .model
                .running
                .filter(|_| healthy)
                .map(version)
                .map(str::to_owned),
            healthy,
            drained: host.model.drained,
        }
    }

    /// Applies the host's running effect, if any, and reports the result to its agent.
    pub fn run_effect(&mut self, index: usize) {
        if let Some((id, host_effect)) = self.hosts[index].in_flight.take() {
            self.finish_effect(index, id, &host_effect);
        }
    }

    fn finish_effect(&mut self, index: usize, id: u64, host_effect: &Effect) {
        let result = self.apply_effect(index, host_effect);
        self.send_input(index, Input::EffectDone(EffectDone { id, result }));
    }

    /// Applies an effect to the model host's files and process, without notifying its agent.
    pub fn apply_effect(
        &mut self,
        index: usize,
        host_effect: &Effect,
    ) -> Result<EffectOutput, Failure> {
        if matches!(host_effect, Effect::Stop { .. }) && self.is_healthy(index) {
            self.hosts[index].down_by_plan = true;
        }
        let result = self.hosts[index].model.apply(host_effect, self.now_ms);
        self.clear_down_if_serving(index);
        match result? {
            EffectOutput::Peers(_) => Ok(EffectOutput::Peers(self.peer_reports(index))),
            output => Ok(output),
        }
    }

    /// Returns when each healthy peer last saw this host's database. The value is not a real time.
    /// It only has to increase with each start.
    fn peer_reports(&self, index: usize) -> BTreeMap<String, Option<u64>> {
        let host = &self.hosts[index];
        let last_seen = u64::from(host.model.pid) * 2 + u64::from(host.model.running.is_some());
        (0..HOSTS)
            .filter(|other| *other != index && self.is_healthy(*other))
            .map(|other| (name(other).to_string(), Some(last_seen)))
            .collect()
    }
}

/// Returns whether clients or other hosts can observe this effect.
const fn is_observable(host_effect: &Effect) -> bool {
    matches!(
        host_effect,
        Effect::Drain { .. } | Effect::Swap { .. } | Effect::Stop { .. } | Effect::Start { .. }
    )
}

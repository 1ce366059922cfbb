//! Drives the explorer's agents (the per-host state machines) and models their effects (operations
//! on a host). Hosts are identified by their index in `Model::hosts`.
//!
//! To limit the state space, effects that are invisible from outside the host run immediately.
//! Draining, swapping the binary, stopping and starting are separate moves, which the explorer
//! interleaves with all others.

use std::collections::BTreeMap;

use aegis_updates_core::base::digest::Digest;
use aegis_updates_core::fleet::observation::{Database, Report};
use aegis_updates_core::host_machine::{
    Action, AppliedState, BinarySource, Effect, EffectDone, EffectOutput, Failure, FailureKind,
    HealthProbe, Host as Machine, Input, Now, Process, advance,
};

use super::model::{HOSTS, Message, Model, PLAN, name, new};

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

    /// Sends an agent its periodic inputs once. Returns true if its ledger (durable progress
    /// record) changed.
    fn step_agent(&mut self, index: usize) -> bool {
        let ledger = self.hosts[index].machine.ledger.clone();
        let at_ms = self.now_ms;
        self.send_input(index, Input::Contact { at_ms });
        self.send_applied_state(index);
        let probe = HealthProbe {
            at_ms,
            database: self.database(index),
            reports_healthy: true,
            process_error: None,
            process: self.hosts[index].running.map(|_| self.process(index)),
            detail: None,
            serves_alone: index == 0,
            managed: Default::default(),
        };
        self.send_input(index, Input::HealthProbe(probe));
        self.deliver_unimportant(index);
        let unseen = |(_, act): &mut (u64, Effect)| !is_observable(act);
        if let Some((id, act)) = self.hosts[index].in_flight.take_if(unseen) {
            self.finish_effect(index, id, &act);
        }
        self.hosts[index].machine.ledger != ledger
    }

    fn send_applied_state(&mut self, index: usize) {
        let state = &self.hosts[index].applied.state;
        let Some(node) = state.nodes.get(&name(index)) else {
            return;
        };
        // `false`: no timed drain has expired.
        let applied = AppliedState::for_node(node, state.live_plan(), false);
        self.send_input(index, Input::AppliedState(applied));
    }

    /// Restarts a daemon, which retains only its ledger.
    pub fn restart_daemon(&mut self, index: usize) {
        let ledger = self.hosts[index].machine.ledger.clone();
        self.hosts[index].machine = Machine::new(ledger);
        self.send_input(index, Input::Restarted);
        self.step_agents(None);
    }

    pub fn send_input(&mut self, index: usize, input: Input) {
        let now = Now {
            boot: Digest::from_bytes([1; 32]),
            ms: self.now_ms,
        };
        for action in advance(&mut self.hosts[index].machine, input, now) {
            match action {
                Action::Persist | Action::HealthProbe | Action::Cancel { .. } => {}
                Action::SetReady(ready) => self.set_ready(index, ready),
                Action::Propose(report) => self.post(index, Message::Report(report)),
                Action::RequestPermit(permit) => self.post(index, Message::Permit(permit)),
                Action::Run { id, effect: act } => self.hosts[index].in_flight = Some((id, act)),
            }
        }
    }

    /// Queues a message for the leader, unless an identical one is already in flight.
    fn post(&mut self, index: usize, message: Message) {
        if !self.messages.contains(&(index, message.clone())) {
            self.messages.push((index, message));
        }
    }

    /// Immediately delivers this host's reports that cannot affect a decision.
    fn deliver_unimportant(&mut self, index: usize) {
        let staged = self
            .newest
            .state
            .plans
            .get(&PLAN)
            .is_some_and(|plan| plan.all_staged());
        let unimportant = |(from, message): &(usize, Message)| match message {
            Message::Report(seen) => {
                *from == index && !(staged && matches!(seen.report, Report::Answered { .. }))
            }
            Message::Permit(_) => false,
        };
        while let Some(at) = self.messages.iter().position(unimportant) {
            let (from, message) = self.messages.remove(at);
            self.deliver(from, message);
        }
    }

    fn set_ready(&mut self, index: usize, ready: bool) {
        let host = &mut self.hosts[index];
        let served = host.ready && !host.drained;
        host.ready = ready;
        if served && !ready && self.is_healthy(index) {
            self.hosts[index].down_by_plan = true;
        }
        self.clear_down_if_serving(index);
    }

    fn clear_down_if_serving(&mut self, index: usize) {
        let host = &self.hosts[index];
        if host.ready && !host.drained && self.is_healthy(index) {
            self.hosts[index].down_by_plan = false;
        }
    }

    pub fn is_healthy(&self, index: usize) -> bool {
        let runs = self.hosts[index].running;
        runs.is_some() && !(self.setup.bad == Some(index) && runs == Some(new()))
    }

    pub fn database(&self, index: usize) -> Database {
        let host = &self.hosts[index];
        let version = |digest| if digest == new() { "2.0.0" } else { "1.0.0" };
        let healthy = self.is_healthy(index);
        Database {
            digest: host.running,
            installed: Some(host.installed),
            version: host
                .running
                .filter(|_| healthy)
                .map(version)
                .map(str::to_owned),
            healthy,
            drained: host.drained,
        }
    }

    fn process(&self, index: usize) -> Process {
        let run = self.hosts[index].run;
        Process {
            pid: run,
            started: u64::from(run),
            supervised: true,
        }
    }

    pub fn run_effect(&mut self, index: usize) {
        if let Some((id, act)) = self.hosts[index].in_flight.take() {
            self.finish_effect(index, id, &act);
        }
    }

    fn finish_effect(&mut self, index: usize, id: u64, act: &Effect) {
        let result = self.apply_effect(index, act);
        self.send_input(index, Input::EffectDone(EffectDone { id, result }));
    }

    pub fn apply_effect(&mut self, index: usize, act: &Effect) -> Result<EffectOutput, Failure> {
        let (heard, now_ms, process) = (self.peers(index), self.now_ms, self.process(index));
        let healthy = self.is_healthy(index);
        let host = &mut self.hosts[index];
        let mut succeeded = true;
        let mut output = EffectOutput::Nothing;
        match act {
            Effect::WaitDrained { .. } | Effect::Flush { .. } => {}
            Effect::Stage { target, .. } => host.staged = Some(target.digest),
            Effect::CheckBackup { digest, .. } => succeeded = host.backup == Some(*digest),
            Effect::Drain { .. } => host.drained = true,
            Effect::Undrain => host.drained = false,
            Effect::BackUp { digest, .. } => {
                host.backup = host.backup.or(host.running.filter(|runs| runs == digest));
                succeeded = host.backup == Some(*digest);
            }
            Effect::Prepare { digest, from, .. } => {
                let there = match from {
                    BinarySource::Staged => host.staged,
                    BinarySource::Backup => host.backup,
                    BinarySource::Running => host.running,
                };
                host.prepared = there.filter(|there| there == digest);
                succeeded = host.prepared.is_some();
            }
            Effect::RemovePrepared => host.prepared = None,
            Effect::Swap { digest, .. } if host.installed == *digest => {}
            Effect::Swap { not_after_ms, .. }
                if not_after_ms.is_some_and(|limit| now_ms > limit) =>
            {
                return Err(Failure::new(FailureKind::LeaseExpired, "too late"));
            }
            Effect::Swap { digest, .. } => {
                succeeded = host.prepared.take_if(|aside| aside == digest).is_some();
                if succeeded {
                    host.installed = *digest;
                }
            }
            Effect::Stop { .. } => {
                host.down_by_plan |= healthy;
                host.running = None;
            }
            Effect::Start { digest, .. } => {
                if host.running.is_none() {
                    host.running = Some(host.installed);
                    host.run += 1;
                }
                succeeded = host.running == Some(*digest);
                let run = host.run;
                let process = Process {
                    pid: run,
                    started: u64::from(run),
                    ..process
                };
                let digest = *digest;
                output = EffectOutput::Started { process, digest };
            }
            Effect::Check { .. } | Effect::Data(_) => {}
            Effect::AskPeers { .. } => output = EffectOutput::Peers(heard),
        }
        self.clear_down_if_serving(index);
        if succeeded {
            Ok(output)
        } else {
            Err(Failure::new(FailureKind::Permanent, "not there"))
        }
    }

    /// Returns when each healthy peer last saw this host's database. The value is not a real time.
    /// It only has to increase with each start.
    fn peers(&self, index: usize) -> BTreeMap<String, Option<u64>> {
        let host = &self.hosts[index];
        let heard = u64::from(host.run) * 2 + u64::from(host.running.is_some());
        (0..HOSTS)
            .filter(|other| *other != index && self.is_healthy(*other))
            .map(|other| (name(other).to_string(), Some(heard)))
            .collect()
    }
}

/// Returns whether clients or other hosts can observe this effect.
const fn is_observable(act: &Effect) -> bool {
    matches!(
        act,
        Effect::Drain { .. } | Effect::Swap { .. } | Effect::Stop { .. } | Effect::Start { .. }
    )
}

//! Drives the explorer's agent state machines and models their effects (operations on a host).
//!
//! To limit the state space, effects that are invisible from outside the host run immediately. An
//! effect that takes the database out of service or brings it back is a separate move.

use std::collections::BTreeMap;

use aegis_updates_core::base::digest::Digest;
use aegis_updates_core::fleet::observation::{Database, Report};
use aegis_updates_core::host_machine::{
    Action, Applied, Done, Effect, Failure, FailureKind, Gave, HealthProbe, Host as Machine, Input,
    Now, Process, Source, advance,
};

use super::small::{HOSTS, Letter, PLAN, Small, name, new};

/// More rounds than any sequence of reports and invisible effects needs.
const ROUNDS_MAX: u32 = 64;

impl Small {
    /// Steps every agent except the frozen one until it makes no more progress. Real drivers do
    /// this many times a second.
    pub fn rounds(&mut self, frozen: Option<usize>) {
        for seat in (0..HOSTS).filter(|seat| Some(*seat) != frozen) {
            for _ in 0..ROUNDS_MAX {
                if self.seats[seat].acting.is_some() || !self.round(seat) {
                    break;
                }
            }
        }
    }

    /// Sends an agent its periodic inputs once. Returns true if its ledger (durable progress
    /// record) changed.
    fn round(&mut self, seat: usize) -> bool {
        let ledger = self.seats[seat].machine.ledger.clone();
        let at_ms = self.now_ms;
        self.tell(seat, Input::Contact { at_ms });
        self.tell_applied(seat);
        let look = HealthProbe {
            at_ms,
            database: self.database(seat),
            answers: true,
            unseen: None,
            process: self.seats[seat].runs.map(|_| self.process(seat)),
            detail: None,
            serves_alone: seat == 0,
            managed: Default::default(),
        };
        self.tell(seat, Input::HealthProbe(look));
        self.deliver_unimportant(seat);
        let unseen = |(_, act): &mut (u64, Effect)| !is_seen(act);
        if let Some((id, act)) = self.seats[seat].acting.take_if(unseen) {
            self.end_act(seat, id, &act);
        }
        self.seats[seat].machine.ledger != ledger
    }

    fn tell_applied(&mut self, seat: usize) {
        let state = &self.seats[seat].applied.state;
        let Some(node) = state.nodes.get(&name(seat)) else {
            return;
        };
        let applied = Applied::of(node, state.live_plan(), false);
        self.tell(seat, Input::Applied(applied));
    }

    /// Restarts a daemon, which retains only its ledger.
    pub fn wake(&mut self, seat: usize) {
        let ledger = self.seats[seat].machine.ledger.clone();
        self.seats[seat].machine = Machine::new(ledger);
        self.tell(seat, Input::Restarted);
        self.rounds(None);
    }

    pub fn tell(&mut self, seat: usize, input: Input) {
        let now = Now {
            boot: Digest::from_bytes([1; 32]),
            ms: self.now_ms,
        };
        for action in advance(&mut self.seats[seat].machine, input, now) {
            match action {
                Action::Persist | Action::HealthProbe | Action::Cancel { .. } => {}
                Action::SetReady(ready) => self.set_ready(seat, ready),
                Action::Propose(report) => self.post(seat, Letter::Report(report)),
                Action::Ask(permit) => self.post(seat, Letter::Permit(permit)),
                Action::Run { id, act } => self.seats[seat].acting = Some((id, act)),
            }
        }
    }

    /// Queues a message for the leader, unless an identical one is already in flight.
    fn post(&mut self, seat: usize, letter: Letter) {
        if !self.letters.contains(&(seat, letter.clone())) {
            self.letters.push((seat, letter));
        }
    }

    /// Immediately delivers this host's reports that cannot affect a decision.
    fn deliver_unimportant(&mut self, seat: usize) {
        let staged = self
            .newest
            .state
            .plans
            .get(&PLAN)
            .is_some_and(|plan| plan.all_staged());
        let unimportant = |(from, letter): &(usize, Letter)| match letter {
            Letter::Report(seen) => {
                *from == seat && !(staged && matches!(seen.report, Report::Answered { .. }))
            }
            Letter::Permit(_) => false,
        };
        while let Some(at) = self.letters.iter().position(unimportant) {
            let (from, letter) = self.letters.remove(at);
            self.deliver(from, letter);
        }
    }

    fn set_ready(&mut self, seat: usize, ready: bool) {
        let host = &mut self.seats[seat];
        let served = host.ready && !host.drained;
        host.ready = ready;
        if served && !ready && self.is_healthy(seat) {
            self.seats[seat].down_by_plan = true;
        }
        self.served(seat);
    }

    fn served(&mut self, seat: usize) {
        let host = &self.seats[seat];
        if host.ready && !host.drained && self.is_healthy(seat) {
            self.seats[seat].down_by_plan = false;
        }
    }

    pub fn is_healthy(&self, seat: usize) -> bool {
        let runs = self.seats[seat].runs;
        runs.is_some() && !(self.setup.bad == Some(seat) && runs == Some(new()))
    }

    pub fn database(&self, seat: usize) -> Database {
        let host = &self.seats[seat];
        let version = |digest| if digest == new() { "2.0.0" } else { "1.0.0" };
        let healthy = self.is_healthy(seat);
        Database {
            digest: host.runs,
            installed: Some(host.installed),
            version: host
                .runs
                .filter(|_| healthy)
                .map(version)
                .map(str::to_owned),
            healthy,
            drained: host.drained,
        }
    }

    fn process(&self, seat: usize) -> Process {
        let run = self.seats[seat].run;
        Process {
            pid: run,
            started: u64::from(run),
            kept: true,
        }
    }

    pub fn act(&mut self, seat: usize) {
        if let Some((id, act)) = self.seats[seat].acting.take() {
            self.end_act(seat, id, &act);
        }
    }

    fn end_act(&mut self, seat: usize, id: u64, act: &Effect) {
        let result = self.effect(seat, act);
        self.tell(seat, Input::Done(Done { id, result }));
    }

    pub fn effect(&mut self, seat: usize, act: &Effect) -> Result<Gave, Failure> {
        let (heard, now_ms, process) = (self.peers(seat), self.now_ms, self.process(seat));
        let healthy = self.is_healthy(seat);
        let host = &mut self.seats[seat];
        let mut so = true;
        let mut gave = Gave::Nothing;
        match act {
            Effect::WaitDrained { .. } | Effect::Flush { .. } => {}
            Effect::Stage { target, .. } => host.staged = Some(target.digest),
            Effect::CheckBackup { digest, .. } => so = host.kept == Some(*digest),
            Effect::Drain { .. } => host.drained = true,
            Effect::Undrain => host.drained = false,
            Effect::BackUp { digest, .. } => {
                host.kept = host.kept.or(host.runs.filter(|runs| runs == digest));
                so = host.kept == Some(*digest);
            }
            Effect::Prepare { digest, from, .. } => {
                let there = match from {
                    Source::Staged => host.staged,
                    Source::Backup => host.kept,
                    Source::Running => host.runs,
                };
                host.aside = there.filter(|there| there == digest);
                so = host.aside.is_some();
            }
            Effect::RemovePrepared => host.aside = None,
            Effect::Swap { digest, .. } if host.installed == *digest => {}
            Effect::Swap { not_after_ms, .. }
                if not_after_ms.is_some_and(|limit| now_ms > limit) =>
            {
                return Err(Failure::new(FailureKind::Lapsed, "too late"));
            }
            Effect::Swap { digest, .. } => {
                so = host.aside.take_if(|aside| aside == digest).is_some();
                if so {
                    host.installed = *digest;
                }
            }
            Effect::Stop { .. } => {
                host.down_by_plan |= healthy;
                host.runs = None;
            }
            Effect::Start { digest, .. } => {
                if host.runs.is_none() {
                    host.runs = Some(host.installed);
                    host.run += 1;
                }
                so = host.runs == Some(*digest);
                let run = host.run;
                let process = Process {
                    pid: run,
                    started: u64::from(run),
                    ..process
                };
                let digest = *digest;
                gave = Gave::Started { process, digest };
            }
            Effect::Check { .. } | Effect::Data(_) => {}
            Effect::AskPeers { .. } => gave = Gave::Peers(heard),
        }
        self.served(seat);
        if so {
            Ok(gave)
        } else {
            Err(Failure::new(FailureKind::Lasting, "not there"))
        }
    }

    /// Returns the healthy peers' reports on this host. Each has just seen it.
    fn peers(&self, seat: usize) -> BTreeMap<String, Option<u64>> {
        let host = &self.seats[seat];
        let heard = u64::from(host.run) * 2 + u64::from(host.runs.is_some());
        (0..HOSTS)
            .filter(|other| *other != seat && self.is_healthy(*other))
            .map(|other| (name(other).to_string(), Some(heard)))
            .collect()
    }
}

/// Returns whether clients or other hosts can observe this effect.
const fn is_seen(act: &Effect) -> bool {
    matches!(
        act,
        Effect::Drain { .. } | Effect::Swap { .. } | Effect::Stop { .. } | Effect::Start { .. }
    )
}

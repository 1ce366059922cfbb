//! Models the agent's effects (operations such as stage, swap and stop) on a host: their duration,
//! their changes and their results.
//!
//! An effect is started, applied and finished in three separate events. A crash can therefore come
//! before it is applied, come after it, or leave it running.

use aegis_updates_core::base::digest::Digest;
use aegis_updates_core::base::ids::MemberId;
use aegis_updates_core::fleet::intent::Goal;
use aegis_updates_core::fleet::observation::{Answer, Report};
use aegis_updates_core::host_machine::{
    Done, Effect, Failure, FailureKind, Gave, Input, Process as Seen, Source,
};
use aegis_updates_core::plans::progress::Step;

use super::agent::Running;
use super::{Event, World};
use crate::simulation::invariants::{hosts, i21, permits};

impl World {
    pub fn run_act(&mut self, id: MemberId, act: u64, what: Effect) {
        let (now, name) = (self.now, self.member(id).name.clone());
        self.trace
            .say(now, format_args!("{name} runs {act} {}", what.name()));
        self.drains_the_sick(id, &what);
        let generation = self.member(id).agent.disk.newest;
        self.truth.act_starts(
            id,
            generation,
            self.member(id)
                .agent
                .running
                .as_ref()
                .map(|running| running.id),
        );
        let life = self.member(id).agent.life;
        let effect = now + self.random.between(1, 60);
        let process = self.member(id).host.process.as_ref();
        let process = process.map(|process| process.digest);
        self.member_mut(id).agent.running = Some(Running {
            id: act,
            act: what,
            process,
            life,
            effect_done: false,
            orphan: false,
        });
        self.at_time(
            effect,
            Event::ActActs {
                member: id,
                act,
                life,
            },
        );
    }

    /// Checks that a node granted a rollback for being unhealthy is drained only while its host's
    /// probe still shows that.
    fn drains_the_sick(&mut self, id: MemberId, act: &Effect) {
        let member = self.member(id);
        let disk = &member.agent.disk;
        let goal = disk.work.as_ref().map(|work| &work.intent.goal);
        if !matches!(act, Effect::Drain { .. })
            || !matches!(goal, Some(Goal::Rollback { marked: true, .. }))
            || disk.alone.is_some()
        {
            return;
        }
        let machine = member.agent.machine.as_ref();
        let look = machine.and_then(|machine| machine.memory.probe.as_ref());
        let sick = look.filter(|look| !look.database.healthy);
        let looked = sick.map(|look| member.boot_ms(self.now) - look.at_ms);
        self.truth.judged("drains", id, hosts::still_sick(looked));
    }

    /// Applies a running effect to the host and schedules its completion.
    pub fn act_acts(&mut self, id: MemberId, act: u64, life: u64) {
        let Some(running) = self.in_flight(id, act, life) else {
            return;
        };
        let what = running.act.clone();
        let (mut low, mut high) = lasts(&what);
        if self.now < self.slow_disk_until_ms {
            low *= 4;
            high *= 4;
        }
        let mut ends = self.now + self.random.between(low, high);
        let result = self.effect(id, &what, &mut ends);
        if let Some(running) = &mut self.member_mut(id).agent.running {
            running.effect_done = true;
        }
        self.results.insert((id, act, life), result);
        self.at_time(
            ends,
            Event::ActEnds {
                member: id,
                act,
                life,
                cancelled: false,
            },
        );
    }

    /// Completes or cancels an effect and reports the result to the agent. An orphaned effect only
    /// releases the executor's lock.
    pub fn act_ends(&mut self, id: MemberId, act: u64, life: u64, cancelled: bool) {
        let Some(running) = self.in_flight(id, act, life) else {
            return;
        };
        let (orphan, acted) = (running.orphan, running.effect_done);
        if cancelled
            && acted
            && !matches!(
                running.act,
                Effect::WaitDrained { .. } | Effect::Stage { .. }
            )
        {
            // It is too late to cancel, so the effect completes normally.
            return;
        }
        self.member_mut(id).agent.running = None;
        let result = self.results.remove(&(id, act, life));
        let result = match (cancelled, result) {
            (false, Some(result)) => result,
            _ => Err(Failure::new(FailureKind::Cancelled, "cancelled")),
        };
        let (now, name) = (self.now, self.member(id).name.clone());
        self.trace.say(
            now,
            format_args!(
                "{name} ended {act}: {}",
                match &result {
                    Ok(_) => "ok".to_owned(),
                    Err(failure) => format!("{:?} {}", failure.kind, failure.detail),
                }
            ),
        );
        if orphan {
            self.take_lock(id);
        } else {
            self.tell(id, Input::Done(Done { id: act, result }));
        }
    }

    /// Returns the effect if it is still running.
    fn in_flight(&self, id: MemberId, act: u64, life: u64) -> Option<&Running> {
        let running = self.member(id).agent.running.as_ref();
        running.filter(|running| running.id == act && running.life == life)
    }

    fn effect(&mut self, id: MemberId, act: &Effect, ends: &mut u64) -> Result<Gave, Failure> {
        let now = self.now;
        match act {
            Effect::Stage {
                target, timeout, ..
            } => self.stage(id, target.digest, timeout.0, ends),
            Effect::CheckBackup { digest, .. } => holds(
                self.member(id).host.backups.contains(digest),
                "no such backup",
            ),
            Effect::Drain { hooks, .. } => {
                self.takes_from_clients(id);
                let away = self.member(id).host.ready && !self.member(id).host.drained;
                self.member_mut(id).host.drained = true;
                self.truth.traffic_by_act(id, &self.members, now, away);
                self.hooks_before(id, hooks)
            }
            Effect::Undrain => {
                self.member_mut(id).host.drained = false;
                self.truth.traffic_by_act(id, &self.members, now, false);
                Ok(Gave::Nothing)
            }
            Effect::WaitDrained { timeout } => {
                if self.random.percent(10) {
                    *ends = now + timeout.0;
                    return Err(Failure::new(FailureKind::TimedOut, "connections are left"));
                }
                Ok(Gave::Nothing)
            }
            Effect::Flush { .. } => Ok(Gave::Nothing),
            Effect::BackUp { digest, .. } => {
                let host = &mut self.member_mut(id).host;
                let runs = host
                    .process
                    .as_ref()
                    .is_some_and(|process| process.digest == *digest);
                if runs || host.installed == Some(*digest) {
                    host.backups.insert(*digest);
                }
                holds(host.backups.contains(digest), "nothing to back up from")
            }
            Effect::Prepare { digest, from, .. } => self.prepare(id, *digest, from),
            Effect::RemovePrepared => {
                self.member_mut(id).host.aside = None;
                Ok(Gave::Nothing)
            }
            Effect::Swap {
                digest,
                not_after_ms,
                locked,
            } => self.swap(id, *digest, *not_after_ms, *locked),
            Effect::Stop { timeout, .. } => {
                self.judge_data(id, true);
                self.stop(id, timeout.0, ends)
            }
            Effect::Start { .. } => self.start(id, act),
            Effect::Check { hooks, .. } => self.check(id, hooks),
            Effect::Data(effect) => self.data_effect(id, effect),
            Effect::AskPeers { .. } => Ok(Gave::Peers(self.peers_of(id))),
        }
    }

    fn prepare(&mut self, id: MemberId, digest: Digest, from: &Source) -> Result<Gave, Failure> {
        let host = &mut self.member_mut(id).host;
        let runs = host.process.as_ref().map(|process| process.digest);
        let there = match from {
            // A rollback plan stages nothing, because its target is a saved binary.
            Source::Staged => host.staged.contains(&digest) || host.backups.contains(&digest),
            Source::Backup => host.backups.contains(&digest),
            Source::Running => runs == Some(digest),
        };
        host.aside = there.then_some(digest).or(host.aside);
        let is_sound = there || !host.broken.contains(&digest);
        self.truth
            .judged("I6", id, hosts::verified(is_sound, digest));
        holds(there, "nothing to prepare from")
    }

    fn stage(
        &mut self,
        id: MemberId,
        digest: Digest,
        timeout_ms: u64,
        ends: &mut u64,
    ) -> Result<Gave, Failure> {
        if self.member(id).host.staged.contains(&digest) {
            return Ok(Gave::Nothing);
        }
        if self.now < self.origin_down_until_ms {
            *ends = self.now + self.random.between(1, timeout_ms.clamp(1, 1_000));
            return Err(Failure::new(
                FailureKind::Passing,
                "the origin does not answer",
            ));
        }
        if self.faulty() && self.random.percent(3) {
            self.coverage.bad_downloads += 1;
            self.member_mut(id).host.broken.insert(digest);
            return Err(Failure::new(FailureKind::Lasting, "wrong digest"));
        }
        let host = &mut self.member_mut(id).host;
        host.broken.remove(&digest);
        host.staged.insert(digest);
        Ok(Gave::Nothing)
    }

    fn swap(
        &mut self,
        id: MemberId,
        digest: Digest,
        not_after_ms: Option<u64>,
        locked: bool,
    ) -> Result<Gave, Failure> {
        let (now, name) = (self.now, self.member(id).name.clone());
        let clock = self.member(id).boot_ms(now);
        let generation = self.member(id).agent.disk.newest;
        let host = &mut self.member_mut(id).host;
        if host.installed == Some(digest) {
            return Ok(Gave::Nothing);
        }
        if not_after_ms.is_some_and(|limit| clock > limit) {
            return Err(Failure::new(
                FailureKind::Lapsed,
                "the permit's lease is over",
            ));
        }
        if host.aside != Some(digest) {
            return Err(Failure::new(
                FailureKind::Lasting,
                "nothing lies beside the install path",
            ));
        }
        host.installed = Some(digest);
        let awaits_data = host.copies.iter().any(|copy| copy.of == digest);
        host.locked = locked || (awaits_data && not_after_ms.is_some());
        host.aside = None;
        self.swap_is_covered(id, digest);
        self.strike_before_start(id, digest);
        self.trace
            .say(now, format_args!("{name} swapped to {}", digest.short()));
        let alone = self.member(id).agent.disk.alone.is_some();
        self.truth.swapped(id, generation, digest, alone);
        let member = self.member(id);
        let goes_back = alone
            || member
                .agent
                .disk
                .work
                .as_ref()
                .is_some_and(|work| work.goes_back() && work.intent.restore.is_none());
        if goes_back && self.setting.asked.iter().any(|asked| asked.irreversible) {
            let reads = self
                .setting
                .shelf
                .get(&digest)
                .map_or(0, |release| release.form);
            let judged = i21::can_read(reads, member.host.form);
            self.truth.judged("I21", id, judged);
        }
        Ok(Gave::Nothing)
    }

    /// Checks that a permit covers the swap of an update or rollback, and that an update has saved
    /// its rollback target. Swaps that only revert an abandoned update are exempt.
    fn swap_is_covered(&mut self, id: MemberId, digest: Digest) {
        let member = self.member(id);
        let disk = &member.agent.disk;
        let Some(intent) = disk.work.as_ref().map(|work| &work.intent) else {
            return;
        };
        let wanted = intent.goal.wants().map(|binary| binary.digest);
        // A revert reinstalls the running binary, whose process may have exited since the effect
        // began.
        let ran = member.agent.running.as_ref().and_then(|act| act.process);
        if disk.alone.is_some() || wanted != Some(digest) || ran == Some(digest) {
            return;
        }
        let state = &self.oracle.state;
        let used = permits::used(state, &member.name, intent.generation, disk.attempts);
        let kept = match &intent.goal {
            Goal::Update {
                rollback_target, ..
            } => i21::can_go_back(&member.host.backups, rollback_target.digest),
            _ => Ok(()),
        };
        let asked_ms = self.truth.hosts.get(&id).map_or(0, |host| host.asked_ms);
        let lately = hosts::asked_lately(self.now - asked_ms);
        self.truth.judged("begins", id, used.and(lately));
        self.truth.judged("I21", id, kept);
    }

    /// Checks a host's first reported result for a generation against what actually happened. Later
    /// results are not checked, because the database may have become unhealthy and recovered since.
    pub fn answers_truly(&mut self, id: MemberId, report: &Report) {
        let Report::Answered { answer, acted } = report else {
            return;
        };
        let generation = self.member(id).agent.disk.newest;
        let seen = self.truth.hosts.entry(id).or_default();
        if std::mem::replace(&mut seen.answered, generation) == generation {
            return;
        }
        let (ready_ms, soak) = (seen.ready_ms, seen.soak);
        let member = self.member(id);
        let host = &member.host;
        let runs = host.process.as_ref().map(|process| process.digest);
        let judged = match answer {
            Answer::Updated { .. } => hosts::proved(self.now - ready_ms, soak),
            Answer::Returned { .. } | Answer::Reverted | Answer::Failed { .. } if !acted => {
                hosts::as_it_was(host.installed, runs)
            }
            _ => Ok(()),
        };
        self.truth.judged("answers", id, judged);
    }

    fn stop(&mut self, id: MemberId, timeout_ms: u64, ends: &mut u64) -> Result<Gave, Failure> {
        let now = self.now;
        let generation = self.member(id).agent.disk.newest;
        self.takes_from_clients(id);
        let stubborn = self.faulty() && self.random.percent(4);
        let lasts = self.random.between(100, 900);
        let disk = &self.member(id).agent.disk;
        let restarts = disk.alone.is_none() && disk.step() == Some(Step::Restarting);
        let restarts = disk.work.as_ref().filter(|_| restarts);
        if let Some(wanted) = restarts.and_then(|work| work.intent.goal.wants()) {
            let judged = hosts::lies_there(self.member(id).host.installed, wanted.digest);
            self.truth.judged("restarts", id, judged);
        }
        let host = &mut self.member_mut(id).host;
        host.kept_running = false;
        let Some(process) = &mut host.process else {
            return Ok(Gave::Nothing);
        };
        if stubborn {
            *ends = now + timeout_ms;
            self.coverage.stubborn_stops += 1;
            return Err(Failure::new(FailureKind::TimedOut, "it ignores SIGTERM"));
        }
        process.stopping = true;
        let run = process.run;
        let alone = self.member(id).agent.disk.alone.is_some();
        let retries = self.setting.strategy.deadlines.restart_retries;
        self.truth.stopped(id, now, generation, 1 + retries, alone);
        self.truth.traffic_by_act(id, &self.members, now, true);
        self.at_time(now + lasts, Event::DatabaseEnds { member: id, run });
        *ends = now + lasts + 5;
        Ok(Gave::Nothing)
    }

    fn start(&mut self, id: MemberId, act: &Effect) -> Result<Gave, Failure> {
        let Effect::Start {
            digest,
            with,
            copy,
            restore,
            ..
        } = act
        else {
            return Ok(Gave::Nothing);
        };
        let digest = *digest;
        let fails = restore.is_some() && self.faulty() && self.random.percent(40);
        let host = &mut self.member_mut(id).host;
        let lost = host.ready_data(digest, *with, copy.as_ref());
        self.loses_writes(id, lost);
        let host = &mut self.member_mut(id).host;
        if let Some(restore) = restore.as_ref().filter(|_| host.process.is_none()) {
            holds(!fails, "its backup was not restored")?;
            host.form = restore.backup.trim_start_matches("form-").parse().unwrap();
            let lost = std::mem::take(&mut host.writes);
            self.loses_writes(id, lost);
        }
        self.member_mut(id).host.locked = false;
        if self.member(id).host.process.is_none() {
            if self.member(id).host.installed != Some(digest) {
                return Err(Failure::new(
                    FailureKind::Lasting,
                    "another file is installed",
                ));
            }
            self.start_database(id);
        }
        let host = &mut self.member_mut(id).host;
        host.kept_running = true;
        match &host.process {
            Some(process) if process.digest == digest => Ok(Gave::Started {
                process: Seen {
                    pid: process.run as u32,
                    started: process.started_ms,
                    kept: true,
                },
                digest,
            }),
            _ => Err(Failure::new(
                FailureKind::Passing,
                "no process with that digest",
            )),
        }
    }
}

/// Returns the minimum and maximum milliseconds from applying an effect to its completion.
const fn lasts(act: &Effect) -> (u64, u64) {
    match act {
        Effect::Stage { .. } => (50, 800),
        Effect::WaitDrained { .. } => (10, 500),
        Effect::BackUp { .. } | Effect::Prepare { .. } => (5, 150),
        Effect::Start { .. } => (20, 200),
        _ => (1, 40),
    }
}

fn holds(so: bool, otherwise: &str) -> Result<Gave, Failure> {
    if so {
        Ok(Gave::Nothing)
    } else {
        Err(Failure::new(FailureKind::Lasting, otherwise))
    }
}

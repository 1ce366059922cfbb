//! Every way out: the install path as the file of the running process, nothing prepared, undrained, ready. Also
//! outside any work nothing stays drained.

use super::action::{Effect, Source};
use super::data_checks::DataEffect;
use super::input::{Failure, FailureKind, Gave, HealthProbe};
use super::ledger::{Owner, Phase, Work};
use super::turn::{Flow, Turn};
use super::work::already;
use crate::base::duration::Millis;
use crate::base::limits::RECONNECT_GRACE;
use crate::fleet::observation::Answer;
use crate::plans::deadlines::Deadlines;

const PACE: Millis = Millis(1_000);
const KEEP_PACE: Millis = Millis(60_000);
/// Then the answer is given all the same; what is still drained is undrained later, outside the work.
const TRIES_MAX: u32 = 3;
/// A failed node is rolled back at once, or waits for a person; in the first case it must not take traffic
/// in between.
const AFTER_FAILURE: Millis = RECONNECT_GRACE;

/// Parts of putting back, in order.
const FILE_PREPARED: u8 = 1;
const FILE_BACK: u8 = 2;
const KEPT_UP: u8 = 3;
const NOTHING_PREPARED: u8 = 4;
const UNDRAINED: u8 = 5;

impl Turn<'_> {
    pub fn put_back_for(&mut self, answer: Answer) -> Flow {
        self.put_back(Some(answer));
        Flow::Again
    }

    pub fn put_back(&mut self, answer: Option<Answer>) {
        let now_ms = self.now.ms;
        self.memory.retry_at_ms = 0;
        self.change(|work| {
            work.phase = Phase::PuttingBack(answer);
            work.since_ms = now_ms;
            work.part = 0;
            work.tries = 0;
            work.failure = None;
        });
    }

    pub fn putting_back(
        &mut self,
        work: &Work,
        answer: Option<&Answer>,
        probe: &HealthProbe,
    ) -> Flow {
        if work.failure.is_some() {
            return self.put_back_failed(work);
        }
        match work.part {
            part if part < FILE_BACK => self.file_back(part, probe),
            part if part < KEPT_UP => self.kept_up(),
            part if part < NOTHING_PREPARED => match self.ledger.prepared {
                Some(_) => self.run_for_work(Effect::RemovePrepared),
                None => self.next_part(),
            },
            part if part < UNDRAINED && self.can_replay() => {
                self.run_for_work(Effect::Data(DataEffect::Replay))
            }
            part if part < UNDRAINED => {
                match self.ledger.drained && self.ledger.missing_data.is_none() {
                    true => self.run_for_work(Effect::Undrain),
                    false => self.next_part(),
                }
            }
            _ => self.out_again(work, answer),
        }
    }

    /// Only a rename of this machine is undone: what other hands installed is theirs.
    fn file_back(&mut self, part: u8, probe: &HealthProbe) -> Flow {
        let Some(running) = probe.database.digest.filter(|_| self.ledger.swapped) else {
            self.change(|work| work.part = FILE_BACK);
            return Flow::Again;
        };
        let Some(probe) = self.fresh_probe() else {
            return Flow::Wait;
        };
        if probe.database.installed == Some(running) {
            self.change(|work| work.part = FILE_BACK);
            return Flow::Again;
        }
        if part < FILE_PREPARED {
            self.ledger.prepared = Some(running);
            let deadlines = self.deadlines();
            return self.run_for_work(Effect::Prepare {
                digest: running,
                from: Source::Running,
                timeout: deadlines.backup,
            });
        }
        self.run_for_work(Effect::Swap {
            digest: running,
            not_after_ms: None,
            locked: false,
        })
    }

    /// After a swap a stop may have been asked for and not obeyed: the supervisor then lets the old process end
    /// whenever it does, and starts nothing after it. It is told that the database is wanted up.
    fn kept_up(&mut self) -> Flow {
        if !self.ledger.swapped {
            return self.next_part();
        }
        let Some(probe) = self.fresh_probe() else {
            return Flow::Wait;
        };
        let running = probe.database.digest;
        match running.filter(|_| probe.database.installed == running) {
            Some(digest) => self.run_for_work(self.unplanned_start(digest)),
            None => self.next_part(),
        }
    }

    fn put_back_failed(&mut self, work: &Work) -> Flow {
        if work.tries >= TRIES_MAX {
            let skip = match work.part {
                part if part < FILE_BACK => FILE_BACK,
                part => part.saturating_add(1),
            };
            self.change(|work| {
                work.part = skip;
                work.tries = 0;
                work.failure = None;
            });
            return Flow::Again;
        }
        self.memory.retry_at_ms = self.now.ms.saturating_add(PACE.0);
        self.change(|work| work.failure = None);
        Flow::Again
    }

    fn out_again(&mut self, work: &Work, answer: Option<&Answer>) -> Flow {
        let answer = match answer {
            // Found before the node was put back; its report must show it still.
            Some(Answer::AlreadyThere | Answer::RolledBack { .. } | Answer::Recovered) => {
                let Some(probe) = self.fresh_probe() else {
                    return Flow::Wait;
                };
                let found = already(&work.intent, &probe);
                Some(found.unwrap_or_else(|| Answer::Returned {
                    reason: format!(
                        "the node became unhealthy while returning to rotation: {}",
                        probe.describe()
                    ),
                }))
            }
            answer => answer.cloned(),
        };
        self.set_ready(true);
        match answer {
            Some(answer) => self.answer(answer),
            None => self.ledger.work = None,
        }
        Flow::Again
    }

    /// Outside any work nothing lies prepared, and a healthy database is neither drained nor kept from traffic.
    pub fn tidy(&mut self, probe: &HealthProbe) -> Flow {
        if let Some(flow) = self.bring_up(probe) {
            return flow;
        }
        if self.ledger.prepared.is_some() {
            return self.run(Owner::Tidying, Effect::RemovePrepared);
        }
        // It may be the last one on its release.
        let is_kept_away = self.is_amid_cutover() || self.ledger.missing_data.is_some();
        let tidy = !self.ledger.drained && self.ledger.ready && !self.ledger.holds_writes;
        if is_kept_away || tidy || !probe.database.healthy {
            return self.keep_good(probe).unwrap_or(Flow::Wait);
        }
        let failed = self.work().is_some_and(|work| {
            let answer = match &work.phase {
                Phase::Answered { answer, .. } => Some(answer),
                _ => None,
            };
            work.acted && matches!(answer, Some(Answer::Failed { .. }))
        });
        let since = self.memory.healthy_since_ms.unwrap_or(self.now.ms);
        let answered = self.work().map_or(0, |work| work.since_ms);
        if failed && self.is_live() && self.elapsed(since.max(answered)) < AFTER_FAILURE.0 {
            return Flow::Wait;
        }
        if let Some(effect) = self.overdue_data_effect() {
            return self.run(Owner::Tidying, Effect::Data(effect));
        }
        if self.ledger.drained {
            return self.run(Owner::Tidying, Effect::Undrain);
        }
        self.set_ready(true);
        Flow::Wait
    }

    /// A database ignored its stop, so that its way back failed; a day later it crashed. Its supervisor had been told
    /// to stop it, and nobody had work for the node any more: it stayed down. So it is started once.
    fn bring_up(&mut self, probe: &HealthProbe) -> Option<Flow> {
        let abandoned = self.failed_past_boundary() && !self.is_live() && !self.is_amid_cutover();
        let down = probe.process.is_none() && !probe.managed.is_held && !self.awaits_restore(probe);
        if !abandoned || !down || self.memory.brought_up == Some(self.ledger.newest) {
            return None;
        }
        let digest = probe.database.installed?;
        if !self.ledger.startable().contains(&digest) || self.has_older_data(digest) {
            return None;
        }
        self.memory.brought_up = Some(self.ledger.newest);
        Some(self.run(Owner::Tidying, self.unplanned_start(digest)))
    }

    /// What runs well is kept from the first start on: whatever becomes of the installed file, the database can be
    /// started again.
    fn keep_good(&mut self, probe: &HealthProbe) -> Option<Flow> {
        let good = self.ledger.good.as_ref()?.digest;
        let is_due = self.ledger.kept != Some(good) && self.now.ms >= self.memory.keep_at_ms;
        if !is_due || probe.database.digest != Some(good) {
            return None;
        }
        let timeout = self.deadlines().backup;
        let digest = good;
        Some(self.run(Owner::Tidying, Effect::BackUp { digest, timeout }))
    }

    pub fn tidying_done(&mut self, act: &Effect, result: &Result<Gave, Failure>) {
        match (act, result) {
            (_, Ok(_)) => {}
            (Effect::Data(DataEffect::Compare), Err(failure))
                if failure.kind == FailureKind::Lasting =>
            {
                self.ledger.missing_data = Some(failure.detail.clone());
            }
            // A full disk stays full for a while, and nothing waits for this.
            (Effect::BackUp { .. }, Err(_)) => {
                self.memory.keep_at_ms = self.now.ms.saturating_add(KEEP_PACE.0);
            }
            (_, Err(_)) => self.memory.retry_at_ms = self.now.ms.saturating_add(PACE.0),
        }
    }

    pub fn deadlines(&self) -> Deadlines {
        self.work()
            .map(|work| work.intent.deadlines.clone())
            .unwrap_or_default()
    }
}

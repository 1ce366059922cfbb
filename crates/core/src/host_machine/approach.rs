//! From the drain permit to the boundary: Draining, Flushing, BackingUp. Whatever fails here, the node is put
//! back as it was. A database that is down has nothing to drain or flush.

use super::action::{Effect, Source};
use super::input::{Failure, FailureKind, HealthProbe};
use super::ledger::Work;
use super::turn::{Flow, Turn};
use super::work::already;
use crate::base::digest::Digest;
use crate::base::failure::Class;
use crate::fleet::intent::Goal;
use crate::fleet::observation::Answer;
use crate::plans::deadlines::InFlight;
use crate::plans::progress::Step;

impl Turn<'_> {
    /// Parts: readiness off and the adapter told; no connections left.
    pub fn draining(&mut self, work: &Work, probe: &HealthProbe) -> Flow {
        let deadlines = &work.intent.deadlines;
        let next = match work.intent.goal {
            Goal::Drain => Step::Drained,
            _ => Step::Flushing,
        };
        if probe.is_down() {
            // Whatever is started next gets no clients before its turn.
            self.set_ready(false);
            return self.enter(next);
        }
        if let Some(failure) = &work.failure {
            return self.judge_drain(work, failure);
        }
        match work.part {
            0 => {
                if let Some(answer) = self.probe_again(work) {
                    return answer;
                }
                self.set_ready(false);
                if self.elapsed(self.ledger.unready_ms) < deadlines.drain_grace.0 {
                    return Flow::Wait;
                }
                self.ledger.drained = true;
                self.run_for_work(Effect::Drain {
                    hooks: work.hooks(),
                    timeout: deadlines.drain,
                })
            }
            1 if matches!(deadlines.in_flight, InFlight::Abort | InFlight::Delegate) => {
                self.enter(next)
            }
            1 => self.run_for_work(Effect::WaitDrained {
                timeout: deadlines.drain,
            }),
            _ => self.enter(next),
        }
    }

    /// Whatever happens to the database and its host in this time is somebody's work there. No reboot and no loss of quorum
    /// ends it.
    pub fn drained(&mut self) -> Flow {
        let applied = self.memory.applied.as_ref();
        match applied.is_some_and(|applied| applied.drain_over) {
            true => self.put_back_for(Answer::Undrained),
            false => Flow::Wait,
        }
    }

    fn judge_drain(&mut self, work: &Work, failure: &Failure) -> Flow {
        let proceeds = work.intent.deadlines.in_flight != InFlight::Finish;
        if failure.kind == FailureKind::TimedOut && work.part == 1 && proceeds {
            return self.next_part();
        }
        self.judge_gentle(work, failure, Step::Draining, Class::DrainFailed)
    }

    /// A sick database need not obey, and a rollback does not wait for one that does not.
    fn judge_gentle(&mut self, work: &Work, failure: &Failure, step: Step, class: Class) -> Flow {
        let Some(probe) = self.fresh_probe() else {
            return Flow::Wait;
        };
        let rollback = matches!(work.intent.goal, Goal::Rollback { .. });
        if rollback || !probe.database.healthy {
            return self.next_part();
        }
        self.fail_act(step, class, failure)
    }

    pub fn flushing(&mut self, work: &Work, probe: &HealthProbe) -> Flow {
        if probe.is_down() {
            return self.enter(Step::BackingUp);
        }
        if let Some(failure) = &work.failure {
            return self.judge_gentle(work, failure, Step::Flushing, Class::FlushFailed);
        }
        match work.part {
            0 => self.run_for_work(Effect::Flush {
                timeout: work.intent.deadlines.flush,
                delegates: work.intent.deadlines.in_flight == InFlight::Delegate,
            }),
            _ => self.enter(Step::BackingUp),
        }
    }

    /// Usually there is nothing to do any more.
    pub fn backing_up(&mut self, work: &Work, probe: &HealthProbe) -> Flow {
        match self
            .lay_out(work, probe)
            .or_else(|| self.protect_data(work))
        {
            Some(flow) => flow,
            None => self.enter(Step::Swapping),
        }
    }

    /// Parts: what it goes back to is kept; the new file lies beside the install path. Large files take long, so this is done
    /// while clients still reach the node, and once more where a life of the daemon ended since. `None`: all of it is there.
    pub fn lay_out(&mut self, work: &Work, probe: &HealthProbe) -> Option<Flow> {
        let wanted = work.intent.goal.wants()?.digest;
        if let Some(failure) = &work.failure {
            return Some(self.fail_act(Step::BackingUp, Class::ApplyFailed, failure));
        }
        let lies = self.memory.verified == Some(wanted);
        match (work.part, &work.intent.goal) {
            (
                0,
                Goal::Update {
                    rollback_target, ..
                },
            ) if !(lies && self.ledger.kept == Some(rollback_target.digest)) => {
                Some(self.run_for_work(Effect::BackUp {
                    digest: rollback_target.digest,
                    timeout: work.intent.deadlines.backup,
                }))
            }
            (2.., _) => None,
            _ if lies || probe.database.installed == Some(wanted) => None,
            _ => Some(self.prepare(work, wanted)),
        }
    }

    pub fn prepare(&mut self, work: &Work, wanted: Digest) -> Flow {
        self.ledger.prepared = Some(wanted);
        self.run_for_work(Effect::Prepare {
            digest: wanted,
            from: match work.intent.goal {
                Goal::Rollback { .. } => Source::Backup,
                Goal::Stage { .. } | Goal::Update { .. } | Goal::Drain | Goal::Revert => {
                    Source::Staged
                }
            },
            timeout: work.intent.deadlines.backup,
        })
    }

    /// A node taken because it was unhealthy is looked at again before it is disrupted: `Some` when it
    /// healed, or when the look is too old to tell.
    pub fn probe_again(&mut self, work: &Work) -> Option<Flow> {
        if !matches!(work.intent.goal, Goal::Rollback { marked: true, .. }) {
            return None;
        }
        let Some(probe) = self.recent_probe() else {
            return Some(Flow::Wait);
        };
        already(&work.intent, &probe).map(|answer| self.put_back_for(answer))
    }
}

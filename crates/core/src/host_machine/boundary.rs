//! The boundary and what it covers: the restart permit, then rename, stop and start. From the rename on the
//! work is bound to end with this host's answer.

use super::action::{DataCopy, Effect, Restore, With};
use super::input::HealthProbe;
use super::ledger::Work;
use super::permits::Permitted;
use super::turn::{Flow, Turn};
use crate::base::digest::Digest;
use crate::base::duration::Millis;
use crate::base::failure::Class;
use crate::base::ids::NodeName;
use crate::fleet::intent::{Goal, PermitKind};
use crate::fleet::observation::{Answer, Report};
use crate::plans::progress::Step;

/// Between stop and start every millisecond is downtime; a peer that does not answer is no mark.
const MARK_TIMEOUT: Millis = Millis(500);
/// Before a start is tried again.
const START_PACE: Millis = Millis(1_000);

impl Turn<'_> {
    /// Parts: the new file is verified by this daemon; it is renamed.
    pub fn swapping(&mut self, work: &Work, probe: &HealthProbe) -> Flow {
        let Some(wanted) = work.intent.goal.wants().map(|binary| binary.digest) else {
            return Flow::Wait;
        };
        if let Some(failure) = &work.failure {
            return self.fail_act(Step::Swapping, Class::ApplyFailed, failure);
        }
        if work.part > 1 {
            return self.enter(Step::Restarting);
        }
        if work.acted {
            // A life of the daemon ended here, or the lease did. Unless the rename was done the permit
            // was not used, and another is needed.
            let Some(probe) = self.fresh_probe() else {
                return Flow::Wait;
            };
            if probe.database.installed == Some(wanted) {
                return self.enter(Step::Restarting);
            }
            if probe.database.installed.is_some() {
                self.ledger.swapped = false;
                self.change(|work| work.acted = false);
                return Flow::Again;
            }
            self.ask_probe();
            return Flow::Wait;
        }
        if work.part == 0 {
            let installed = probe.database.installed == Some(wanted);
            if installed || self.memory.verified == Some(wanted) {
                return self.next_part();
            }
            // Its lease would run while the file is read.
            self.change(|work| work.ask = None);
            return self.prepare(work, wanted);
        }
        // A daemon that died on its way here may never have told the balancers, and the database may be up again.
        let unready_ms = self.elapsed(self.ledger.unready_ms);
        if !probe.is_down() && unready_ms < work.intent.deadlines.drain_grace.0 {
            return Flow::Wait;
        }
        match self.permit(PermitKind::Restart) {
            Permitted::Waiting => Flow::Wait,
            // Nobody has stopped yet: the others give up with it.
            Permitted::Expired { reason } if work.intent.hard_fork && !work.goes_back() => {
                self.fail(Step::Swapping, Class::Unreachable, reason)
            }
            Permitted::Expired { reason } => self.put_back_for(Answer::Returned { reason }),
            Permitted::Granted { not_after_ms } => self.cross(work, wanted, not_after_ms),
        }
    }

    fn cross(&mut self, work: &Work, wanted: Digest, not_after_ms: u64) -> Flow {
        if let Some(flow) = self.probe_again(work) {
            return flow;
        }
        let seen = self.memory.probe.as_ref().map(|probe| &probe.database);
        let installed = seen.and_then(|seen| seen.installed);
        let ran = work.ran.or(seen.and_then(|seen| seen.digest)).or(installed);
        self.change(|work| (work.acted, work.ran) = (true, ran));
        if work.intent.restore.is_some() {
            self.ledger.unrestored = Some(wanted);
        }
        if installed == Some(wanted) && self.ledger.prepared != Some(wanted) {
            return self.next_part();
        }
        self.ledger.swapped = true;
        self.run_for_work(Effect::Swap {
            digest: wanted,
            not_after_ms: Some(not_after_ms),
            locked: self.work().is_some_and(Work::start_waits),
        })
    }

    /// Parts: the old process is gone; peers said when they last saw it; the new one is there.
    pub fn restarting(&mut self, work: &Work, probe: &HealthProbe) -> Flow {
        let goal = &work.intent.goal;
        let Some(wanted) = goal.wants().map(|binary| binary.digest) else {
            return Flow::Wait;
        };
        match work.part {
            0 => self.stop(work, probe, wanted),
            1 if work.intent.hard_fork => {
                self.report(Report::Stopped);
                self.change(|work| {
                    work.marks.get_or_insert_default();
                });
                self.next_part()
            }
            // A rollback proves itself by its own health, so nobody is asked.
            1 if matches!(goal, Goal::Rollback { .. }) || work.failure.is_some() => {
                self.change(|work| {
                    work.marks.get_or_insert_default();
                });
                self.next_part()
            }
            1 => self.run_for_work(Effect::AskPeers {
                timeout: MARK_TIMEOUT,
            }),
            2 => self.start(work, wanted),
            _ => self.enter(Step::Verifying),
        }
    }

    fn stop(&mut self, work: &Work, probe: &HealthProbe, wanted: Digest) -> Flow {
        if let Some(failure) = &work.failure {
            return match self.fresh_probe() {
                None => Flow::Wait,
                Some(probe) if probe.is_down() => self.next_part(),
                Some(_) => {
                    self.fail_act(Step::Restarting, Class::LauncherActivationFailed, failure)
                }
            };
        }
        let replaced = |process| work.replaces.is_some_and(|old| !old.is(&process));
        if probe.process.is_some_and(replaced) && probe.database.digest == Some(wanted) {
            // Stopped and started in an earlier life of the daemon.
            self.ledger.swapped = false;
            return self.enter(Step::Verifying);
        }
        // A ledger that was put back from an older copy calls begun what was answered long ago.
        if probe.database.healthy && !self.has_heard_the_log() {
            return Flow::Wait;
        }
        if let Some(flow) = self.probe_again(work) {
            return flow;
        }
        if let Some(process) = probe.process {
            self.change(|work| {
                work.replaces.get_or_insert(process);
            });
        }
        // Also when none runs: its supervisor may have started the old file since that look, or may be
        // about to start a file by itself.
        self.run_for_work(Effect::Stop {
            timeout: work.intent.deadlines.stop,
            stays_down: work.start_waits(),
        })
    }

    /// A start that no plan asks for. A release that was installed and never started still needs its copy of the data.
    pub fn unplanned_start(&self, digest: Digest) -> Effect {
        let brings_it = |work: &&Work| {
            work.intent
                .goal
                .wants()
                .is_some_and(|wanted| wanted.digest == digest)
        };
        let unstarted = self
            .work()
            .filter(|_| self.ledger.swapped)
            .filter(brings_it);
        Effect::Start {
            digest,
            with: With::Before { plan: None },
            copy: unstarted.and_then(Work::copies),
            restore: None,
            timeout: self.deadlines().start,
        }
    }

    fn start(&mut self, work: &Work, wanted: Digest) -> Flow {
        let deadlines = &work.intent.deadlines;
        if let Some(failure) = &work.failure {
            if work.tries > deadlines.restart_retries {
                return self.fail_act(Step::Restarting, Class::LauncherActivationFailed, failure);
            }
            self.memory.retry_at_ms = self.now.ms.saturating_add(START_PACE.0);
            self.change(|work| work.failure = None);
            return Flow::Again;
        }
        if work.intent.hard_fork {
            match self.permit(PermitKind::Start) {
                Permitted::Granted { .. } => {}
                Permitted::Waiting => return Flow::Wait,
                Permitted::Expired { reason } if !work.goes_back() => {
                    return self.fail(Step::Restarting, Class::Unreachable, reason);
                }
                // Whoever was not heard for so long must not keep the old ones down.
                Permitted::Expired { .. } => {}
            }
        }
        self.run_for_work(Effect::Start {
            digest: wanted,
            with: match work.goes_back() {
                true => With::Before {
                    plan: Some(work.intent.plan),
                },
                false => With::Configured {
                    plan: work.intent.plan,
                },
            },
            copy: work.copies(),
            restore: work.intent.restore.clone().map(|backup| Restore {
                backup,
                timeout: deadlines.backup,
            }),
            timeout: deadlines.start,
        })
    }
}

impl Work {
    pub const fn goes_back(&self) -> bool {
        matches!(
            self.intent.goal,
            Goal::Rollback { .. } | Goal::Update { returns: true, .. }
        )
    }

    /// The way back depends on no program of anybody's.
    pub fn hooks(&self) -> Vec<NodeName> {
        match self.goes_back() {
            true => Vec::new(),
            false => self.intent.hooks.clone(),
        }
    }

    /// Something must happen between stop and start: the others stop too, or the data are copied or restored.
    fn start_waits(&self) -> bool {
        let protects = self
            .protection
            .is_some_and(|protection| protection.stays_down);
        protects
            || self.intent.hard_fork
            || self.copies().is_some()
            || self.intent.restore.is_some()
    }

    /// Never in the name of the release itself: its next start would take the copy for its own, and put it back.
    pub fn copies(&self) -> Option<DataCopy> {
        let Goal::Update {
            target,
            rollback_target,
            back_up_data: true,
            ..
        } = &self.intent.goal
        else {
            return None;
        };
        let mut owners = [rollback_target.digest].into_iter().chain(self.ran);
        Some(DataCopy {
            of: owners.find(|owner| *owner != target.digest)?,
            plan: self.intent.plan,
            timeout: self.intent.deadlines.backup,
        })
    }
}

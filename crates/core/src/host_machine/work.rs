//! Dispatches the work on the newest generation to its current step, and implements the transitions
//! that all steps share.
//!
//! The steps are in `staging`, `drain`, `swap` and `verify`. The commit point is in `swap`:
//! before it, a failure reverts the node, and after it, only a rollback can. A step consists of
//! numbered parts (`Work::part`), each of which usually runs one effect.

use super::action::Effect;
use super::data_checks::DataEffect;
use super::input::{Failure, FailureKind, Gave, HealthProbe};
use super::ledger::{Owner, Phase, Work};
use super::permits::Permitted;
use super::turn::{Flow, Turn};
use crate::base::failure::Class;
use crate::fleet::intent::{Goal, Intent, PermitKind};
use crate::fleet::observation::{Answer, Rejoin, Report};
use crate::plans::progress::Step;

impl Turn<'_> {
    /// Makes one transition in the current phase, or cleans up if there is no unfinished work.
    pub fn go_on(&mut self) -> Flow {
        let Some(probe) = self.memory.probe.clone() else {
            return Flow::Wait;
        };
        let Some(work) = self.ledger.work.clone() else {
            return self.tidy(&probe);
        };
        match &work.phase {
            Phase::Accepted => self.accepted(&work, &probe),
            Phase::At(step) => self.at(*step, &work, &probe),
            Phase::PuttingBack(answer) => self.putting_back(&work, answer.as_ref(), &probe),
            Phase::Answered { .. } => self.tidy(&probe),
        }
    }

    fn at(&mut self, step: Step, work: &Work, probe: &HealthProbe) -> Flow {
        match step {
            Step::Staging => self.staging(work, probe),
            Step::Draining => self.draining(work, probe),
            Step::Drained => self.drained(),
            Step::Flushing => self.flushing(work, probe),
            Step::BackingUp => self.backing_up(work, probe),
            Step::Swapping => self.swapping(work, probe),
            Step::Restarting => self.restarting(work, probe),
            Step::Verifying => self.verifying(work, probe),
            Step::Rejoining => self.rejoining(work, probe),
            Step::Soaking => self.soaking(work, probe),
        }
    }

    /// Starts work that was just accepted. Anything that disrupts the node first needs a drain
    /// permit.
    fn accepted(&mut self, work: &Work, probe: &HealthProbe) -> Flow {
        let live = self.is_live();
        match &work.intent.goal {
            Goal::Revert => self.put_back_for(Answer::Reverted),
            Goal::Stage { .. } if live => self.enter(Step::Staging),
            Goal::Update { .. } | Goal::Drain if live => self.drain_permit(work),
            Goal::Rollback { .. } if live || probe.is_down() => self.drain_permit(work),
            // The plan ended while this host was unreachable. Do not disrupt the database for it.
            Goal::Stage { .. } | Goal::Update { .. } | Goal::Rollback { .. } | Goal::Drain => {
                self.tidy(probe)
            }
        }
    }

    /// Checks that the disruption is still needed and safe, prepares the binaries, and then
    /// requests the drain permit.
    fn drain_permit(&mut self, work: &Work) -> Flow {
        let Some(probe) = self.recent_probe() else {
            return Flow::Wait;
        };
        if let Some(answer) = already(&work.intent, &probe) {
            return self.put_back_for(answer);
        }
        if let Goal::Rollback { target, .. } = &work.intent.goal
            && self.costs_writes(target.digest)
        {
            let detail =
                "a rollback would discard data that clients wrote to this node since the update";
            return self.fail(Step::Draining, Class::ApplyFailed, detail);
        }
        if !work.goes_back()
            && let Some(flow) = self.lay_out(work, &probe)
        {
            return flow;
        }
        match self.permit(PermitKind::Drain) {
            Permitted::Granted { .. } => self.enter(Step::Draining),
            Permitted::Waiting => Flow::Wait,
            Permitted::Expired { reason } => self.put_back_for(Answer::Returned { reason }),
        }
    }

    /// Moves the work to the start of `step` and reports it.
    pub fn enter(&mut self, step: Step) -> Flow {
        // Record the installation here too. The swap's result may have been lost in a crash, or the
        // binary may have been installed already.
        if step == Step::Restarting
            && let Some(wanted) = self.work().and_then(|work| work.intent.goal.wants())
        {
            self.remember_irreversible(wanted.digest);
            self.note_copy();
        }
        let now_ms = self.now.ms;
        self.change(|work| {
            work.phase = Phase::At(step);
            work.since_ms = now_ms;
            work.part = 0;
            work.tries = 0;
            work.failure = None;
        });
        if step == Step::Verifying {
            self.count_anew();
            self.ask_probe();
        }
        // A restart plan downloads nothing, so its staging step is not reported.
        let fetches = self.work().is_some_and(|work| !work.intent.restart);
        if step != Step::Staging || fetches {
            self.report(Report::Entered(step));
        }
        Flow::Again
    }

    pub fn change(&mut self, change: impl FnOnce(&mut Work)) {
        if let Some(work) = &mut self.ledger.work {
            change(work);
        }
    }

    pub fn next_part(&mut self) -> Flow {
        self.change(|work| {
            work.part = work.part.saturating_add(1);
            work.tries = 0;
            work.failure = None;
        });
        Flow::Again
    }

    pub fn run_for_work(&mut self, act: Effect) -> Flow {
        self.run(Owner::Work, act)
    }

    /// Handles the result of one of the work's effects. A success completes the current part, and a
    /// failure is stored for the step to handle.
    pub fn work_done(&mut self, act: &Effect, result: Result<Gave, Failure>) {
        match result {
            Ok(Gave::Peers(peers)) => self.peers_answered(peers),
            // These are tracked in the ledger, not as parts of a step.
            Ok(_) if matches!(act, Effect::Data(effect) if !matches!(effect, DataEffect::Rehearse(_))) =>
                {}
            Ok(gave) => self.part_done(act, &gave),
            // The effect changed nothing, so the part runs again without counting a failure.
            Err(failure)
                if matches!(failure.kind, FailureKind::Cancelled | FailureKind::Lapsed) => {}
            Err(failure) => self.change(|work| {
                work.tries = work.tries.saturating_add(1);
                work.failure = Some(failure);
            }),
        }
    }

    /// Completes the current part. If a start launched the wrong binary, it fails without a retry.
    fn part_done(&mut self, act: &Effect, gave: &Gave) {
        if let (Effect::Start { digest: wanted, .. }, Gave::Started { digest, .. }) = (act, gave)
            && wanted != digest
        {
            let detail = format!("the new process is running binary {digest} instead of {wanted}");
            self.change(|work| {
                work.tries = u32::MAX;
                work.failure = Some(Failure::new(FailureKind::Lasting, detail));
            });
            return;
        }
        self.next_part();
    }

    /// Fails the work. Before the commit point, the node is reverted first. After it, the host
    /// changes nothing more and waits for a rollback.
    pub fn fail(&mut self, step: Step, class: Class, detail: impl Into<String>) -> Flow {
        let answer = Answer::Failed {
            step,
            class,
            detail: self.with_log(class, detail.into()),
        };
        if self.work().is_some_and(|work| work.acted) {
            self.answer(answer);
            return Flow::Again;
        }
        self.put_back_for(answer)
    }

    /// Adds a pointer to the database's log if the database failed to start or to become healthy.
    fn with_log(&self, class: Class, detail: String) -> String {
        let log = self.memory.probe.as_ref().map(|probe| &probe.managed.log);
        let asks = matches!(
            class,
            Class::HealthGateFailed | Class::LauncherActivationFailed
        );
        // If the restore failed, the database was never started and its log has nothing to add.
        let asks = asks && self.ledger.unrestored.is_none();
        match log.filter(|log| asks && !log.is_empty()) {
            Some(log) => format!("{detail}; database log: {log}"),
            None => detail,
        }
    }

    /// Fails the work because an effect failed. A full disk overrides `class`, because it is the
    /// more useful diagnosis.
    pub fn fail_act(&mut self, step: Step, class: Class, failure: &Failure) -> Flow {
        let class = match failure.kind {
            FailureKind::DiskFull => Class::DiskFull,
            _ => class,
        };
        self.fail(step, class, failure.detail.clone())
    }

    /// Records the target as the last good binary and reports success.
    pub fn succeed(&mut self, work: &Work) -> Flow {
        let rejoin = work.rejoin.unwrap_or(Rejoin::Own);
        self.ledger.good = work.intent.goal.wants().cloned();
        self.answer(match work.intent.goal {
            Goal::Rollback { .. } => Answer::RolledBack { rejoin },
            _ => Answer::Updated { rejoin },
        });
        Flow::Again
    }
}

/// Returns the answer to report if the intent needs no action, which avoids a needless restart.
pub(super) fn already(intent: &Intent, probe: &HealthProbe) -> Option<Answer> {
    // A restart plan is never satisfied in advance, because a probe does not show which settings
    // the process started with.
    let serves = |target| !intent.restart && probe.serves(target);
    match &intent.goal {
        Goal::Stage { target, .. } | Goal::Update { target, .. } if serves(target) => {
            Some(Answer::AlreadyThere)
        }
        Goal::Rollback { target, .. } if serves(target) => Some(Answer::RolledBack {
            rejoin: Rejoin::Own,
        }),
        Goal::Rollback { marked: true, .. } if probe.database.healthy => Some(Answer::Recovered),
        _ => None,
    }
}

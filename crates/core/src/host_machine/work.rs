//! Dispatches the host's current work (the *intent* that the leader assigned) to its step, and
//! implements the transitions that all steps share.
//!
//! The steps are in `staging`, `drain`, `swap` and `verify`. The swap of the binary is the *commit
//! point*. A failure before it returns the node to rotation unchanged (a revert). After it, only a
//! rollback can undo the update. A step consists of numbered parts (`Work::part`), each of which
//! usually runs one *effect*, an operation on the host such as a stop.
//!
//! A *permit* is a short lease that a host needs from the leader before it drains or restarts its
//! database. An *answer* is the result that the host reports for its assigned work.

use super::action::Effect;
use super::context::{Flow, StepContext};
use super::data_checks::DataEffect;
use super::input::{EffectOutput, Failure, FailureKind, HealthProbe};
use super::ledger::{EffectOwner, Phase, Work};
use super::permits::PermitStatus;
use crate::base::failure::Class;
use crate::fleet::intent::{Goal, Intent, PermitKind};
use crate::fleet::observation::{IntentResult, Rejoin, Report};
use crate::plans::progress::Step;

impl StepContext<'_> {
    /// Makes one transition in the current phase, or cleans up if there is no unfinished work.
    pub fn drive_work(&mut self) -> Flow {
        let Some(probe) = self.memory.probe.clone() else {
            return Flow::Wait;
        };
        let Some(work) = self.ledger.work.clone() else {
            return self.clean_up(&probe);
        };
        match &work.phase {
            Phase::Accepted => self.drive_accepted(&work, &probe),
            Phase::At(step) => self.drive_step(*step, &work, &probe),
            Phase::Reverting(answer) => self.drive_revert(&work, answer.as_ref(), &probe),
            Phase::Answered { .. } => self.clean_up(&probe),
        }
    }

    fn drive_step(&mut self, step: Step, work: &Work, probe: &HealthProbe) -> Flow {
        match step {
            Step::Staging => self.drive_staging(work, probe),
            Step::Draining => self.drive_draining(work, probe),
            Step::Drained => self.drive_drained(),
            Step::Flushing => self.drive_flushing(work, probe),
            Step::BackingUp => self.drive_backing_up(work, probe),
            Step::Swapping => self.drive_swapping(work, probe),
            Step::Restarting => self.drive_restarting(work, probe),
            Step::Verifying => self.drive_verifying(work, probe),
            Step::Rejoining => self.drive_rejoining(work, probe),
            Step::Soaking => self.drive_soaking(work, probe),
        }
    }

    /// Starts work that was just accepted. Anything that disrupts the node first needs a drain
    /// permit.
    fn drive_accepted(&mut self, work: &Work, probe: &HealthProbe) -> Flow {
        let is_active = self.is_plan_active();
        match &work.intent.goal {
            Goal::Revert => self.revert_and_answer(IntentResult::Reverted),
            Goal::Stage { .. } if is_active => self.enter(Step::Staging),
            Goal::Update { .. } | Goal::Drain if is_active => self.request_drain(work),
            // A database that is down may be rolled back even after its plan has ended.
            Goal::Rollback { .. } if is_active || probe.is_down() => self.request_drain(work),
            // The plan ended while this host was unreachable. Do not disrupt the database for it.
            Goal::Stage { .. } | Goal::Update { .. } | Goal::Rollback { .. } | Goal::Drain => {
                self.clean_up(probe)
            }
        }
    }

    /// Checks that the disruption is still needed and safe, prepares the binaries, and then
    /// requests the drain permit.
    fn request_drain(&mut self, work: &Work) -> Flow {
        let Some(probe) = self.recent_probe() else {
            return Flow::Wait;
        };
        if let Some(answer) = answer_if_satisfied(&work.intent, &probe) {
            return self.revert_and_answer(answer);
        }
        if let Goal::Rollback { target, .. } = &work.intent.goal
            && self.rollback_loses_writes(target.digest)
        {
            let detail =
                "a rollback would discard data that clients wrote to this node since the update";
            return self.fail(Step::Draining, Class::ApplyFailed, detail);
        }
        if !work.is_rollback()
            && let Some(flow) = self.prepare_files(work, &probe)
        {
            return flow;
        }
        match self.poll_permit(PermitKind::Drain) {
            PermitStatus::Granted { .. } => self.enter(Step::Draining),
            PermitStatus::Waiting => Flow::Wait,
            PermitStatus::Expired { reason } => {
                self.revert_and_answer(IntentResult::GrantReturned { reason })
            }
        }
    }

    /// Moves the work to the start of `step` and reports it.
    pub fn enter(&mut self, step: Step) -> Flow {
        // Record the installation when the restart begins, and not only when the swap returns. The
        // swap's result may have been lost in a crash, or the binary may have been installed
        // already.
        if step == Step::Restarting
            && let Some(target) = self
                .work()
                .and_then(|work| work.intent.goal.target_binary())
        {
            self.record_irreversible_install(target.digest);
            self.record_data_copy();
        }
        let now_ms = self.now.ms;
        self.update_work(|work| {
            work.phase = Phase::At(step);
            work.since_ms = now_ms;
            work.part = 0;
            work.failed_attempts = 0;
            work.failure = None;
        });
        if step == Step::Verifying {
            self.reset_health_counters();
            self.request_probe();
        }
        // A restart plan downloads nothing, so its staging step is not reported.
        let downloads_binary = self.work().is_some_and(|work| !work.intent.restart);
        if step != Step::Staging || downloads_binary {
            self.report(Report::Entered(step));
        }
        Flow::Continue
    }

    /// Modifies the current work, if there is any.
    pub fn update_work(&mut self, change: impl FnOnce(&mut Work)) {
        if let Some(work) = &mut self.ledger.work {
            change(work);
        }
    }

    /// Moves to the next part of the current step.
    pub fn next_part(&mut self) -> Flow {
        self.update_work(|work| {
            work.part = work.part.saturating_add(1);
            work.failed_attempts = 0;
            work.failure = None;
        });
        Flow::Continue
    }

    /// Starts an effect whose result goes to `handle_work_result`.
    pub fn run_for_work(&mut self, effect: Effect) -> Flow {
        self.run_effect(EffectOwner::Work, effect)
    }

    /// Handles the result of one of the work's effects. A success completes the current part, and a
    /// failure is stored for the step to handle.
    pub fn handle_work_result(
        &mut self,
        completed_effect: &Effect,
        result: Result<EffectOutput, Failure>,
    ) {
        match result {
            Ok(EffectOutput::Peers(peers)) => self.handle_peer_responses(peers),
            // The ledger (the host's durable state) tracks data effects, so they complete no part.
            // The exception is the rehearsal, a trial run on a copy of the data.
            Ok(_) if matches!(completed_effect, Effect::Data(effect) if !matches!(effect, DataEffect::Rehearse(_))) =>
                {}
            Ok(output) => self.complete_part(completed_effect, &output),
            // The effect changed nothing, so the part runs again without counting a failure.
            Err(failure)
                if matches!(
                    failure.kind,
                    FailureKind::Cancelled | FailureKind::LeaseExpired
                ) => {}
            Err(failure) => self.update_work(|work| {
                work.failed_attempts = work.failed_attempts.saturating_add(1);
                work.failure = Some(failure);
            }),
        }
    }

    /// Completes the current part. If a start launched the wrong binary, it fails without a retry.
    fn complete_part(&mut self, effect: &Effect, output: &EffectOutput) {
        if let (
            Effect::Start {
                digest: expected_digest,
                ..
            },
            EffectOutput::Started { digest, .. },
        ) = (effect, output)
            && expected_digest != digest
        {
            let detail =
                format!("the new process is running binary {digest} instead of {expected_digest}");
            self.update_work(|work| {
                // Exceed every retry limit.
                work.failed_attempts = u32::MAX;
                work.failure = Some(Failure::new(FailureKind::Permanent, detail));
            });
            return;
        }
        self.next_part();
    }

    /// Fails the work. Before the commit point, the node is reverted first. After it, the host
    /// changes nothing more and waits for a rollback.
    pub fn fail(&mut self, step: Step, class: Class, detail: impl Into<String>) -> Flow {
        let answer = IntentResult::Failed {
            step,
            class,
            detail: self.add_log_hint(class, detail.into()),
        };
        if self.work().is_some_and(|work| work.past_commit_point) {
            self.report_answer(answer);
            return Flow::Continue;
        }
        self.revert_and_answer(answer)
    }

    /// Adds a pointer to the database's log if the database failed to start or to become healthy.
    fn add_log_hint(&self, class: Class, detail: String) -> String {
        let hint = self
            .memory
            .probe
            .as_ref()
            .map(|probe| &probe.manager.log_hint);
        let needs_log = matches!(
            class,
            Class::HealthGateFailed | Class::LauncherActivationFailed
        );
        // If the restore failed, the database was never started and its log has nothing to add.
        let needs_log = needs_log && self.ledger.awaiting_restore.is_none();
        match hint.filter(|hint| needs_log && !hint.is_empty()) {
            Some(hint) => format!("{detail}; database log: {hint}"),
            None => detail,
        }
    }

    /// Fails the work because an effect failed. A full disk overrides `class`, because it is the
    /// more useful diagnosis.
    pub fn fail_with_effect_error(&mut self, step: Step, class: Class, failure: &Failure) -> Flow {
        let class = match failure.kind {
            FailureKind::DiskFull => Class::DiskFull,
            _ => class,
        };
        self.fail(step, class, failure.detail.clone())
    }

    /// Records the target as the last good binary and reports success.
    pub fn succeed(&mut self, work: &Work) -> Flow {
        let rejoin = work.rejoin.unwrap_or(Rejoin::SelfCheck);
        self.ledger.last_good = work.intent.goal.target_binary().cloned();
        self.report_answer(match work.intent.goal {
            Goal::Rollback { .. } => IntentResult::RolledBack { rejoin },
            _ => IntentResult::Updated { rejoin },
        });
        Flow::Continue
    }
}

/// Returns the answer to report if the intent needs no action, which avoids a needless restart.
pub(super) fn answer_if_satisfied(intent: &Intent, probe: &HealthProbe) -> Option<IntentResult> {
    // A restart plan is never satisfied in advance, because a probe does not show which settings
    // the process started with.
    let serves = |target| !intent.restart && probe.serves(target);
    match &intent.goal {
        Goal::Stage { target, .. } | Goal::Update { target, .. } if serves(target) => {
            Some(IntentResult::AlreadyOnTarget)
        }
        Goal::Rollback { target, .. } if serves(target) => Some(IntentResult::RolledBack {
            rejoin: Rejoin::SelfCheck,
        }),
        Goal::Rollback {
            is_unhealthy: true, ..
        } if probe.database.healthy => Some(IntentResult::Recovered),
        _ => None,
    }
}

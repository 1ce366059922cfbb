//! The main loop of the host state machine. One call of `advance` handles an input, drives the work as far as
//! possible, and sends reports.
//!
//! The work passes through *steps*, such as draining or swapping the binary, which are functions in the
//! sibling modules. Each step has *parts*. A part usually starts one effect, which is *in flight* until its
//! result arrives as an input. `StepContext` gives the steps their state, and the operations that they share.

use aegis_updates_model::base::duration::Millis;
use aegis_updates_model::base::now::Now;
use aegis_updates_model::fleet::observation::{Notice, Report};
use aegis_updates_model::plans::deadlines::Deadlines;
use aegis_updates_model::plans::progress::Step;

use super::action::{Action, Effect};
use super::input::{EffectDone, HealthProbe, Input};
use super::ledger::{EffectOwner, InFlightEffect, Ledger, Phase, Work};
use super::memory::{Host, Memory};
use super::part::{Part, Progress, SwapPart};
use super::{
    cleanup, data_checks, data_loss, effect_results, exit_rollback, export, intents, isolation,
    permits, probes, reports, restore, state_reports, statements, work,
};

/// The maximum number of transitions in one call. It exceeds what any work needs, and keeps an
/// accidental cycle from hanging the daemon.
const TRANSITIONS_MAX: u32 = 64;

/// The state, the current time and the collected actions for one call of `advance`.
pub(super) struct StepContext<'a> {
    pub ledger: &'a mut Ledger,
    pub memory: &'a mut Memory,
    pub now: Now,
    pub actions: Vec<Action>,
}

/// Whether the work can make another transition in this call, or must wait for an input.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Flow {
    Continue,
    Wait,
}

/// Implements `advance`, and returns the actions for the caller to perform in order. If the ledger must be
/// saved, `Action::Persist` comes first, so that the host never acts on a decision that a crash could
/// erase.
pub(super) fn run(host: &mut Host, input: Input, now: Now) -> Vec<Action> {
    let before = host.ledger.clone();
    let mut context = StepContext {
        ledger: &mut host.ledger,
        memory: &mut host.memory,
        now,
        actions: Vec::new(),
    };
    context.handle_reboot();
    context.handle_input(input);
    if context.memory.started_ms.is_some() {
        // Nothing runs until `Input::Restarted` has set `started_ms`. Inputs before it are only recorded.
        intents::accept_new_generation(&mut context);
        for _ in 0..TRANSITIONS_MAX {
            if context.drive() == Flow::Wait {
                break;
            }
        }
        data_loss::track_client_writes(&mut context);
        statements::track(&mut context);
        state_reports::report_changes(&mut context);
        reports::send_reports(&mut context);
    }
    let mut actions = context.actions;
    if must_persist(before, &host.ledger) {
        actions.insert(0, Action::Persist);
    }
    actions
}

/// Whether the ledger has changed in a way that must survive a crash.
///
/// The `outbox` holds the reports that the cluster has not acknowledged yet. Removing acknowledged reports
/// needs no write: after a crash, the Raft log shows again that they were received. Removing a report of
/// lost data does need one. If that report stayed on disk and the host later rejoined a cluster, the host
/// would report the loss a second time.
fn must_persist(mut before: Ledger, after: &Ledger) -> bool {
    if let Some(acknowledged) = before.outbox.strip_suffix(after.outbox.as_slice())
        && !acknowledged.iter().any(reports::is_loss)
    {
        before.outbox.clone_from(&after.outbox);
    }
    before != *after
}

impl StepContext<'_> {
    /// If the machine has rebooted, resets the times in the ledger, because they count from the previous
    /// boot.
    ///
    /// Timeouts start over. A permit (the leader's short lease to drain or restart the database) is
    /// requested again, because its age is measured from its request, and an expired one could appear valid
    /// on the new clock. The ledger also forgets the previous boot's database process, and that an operator
    /// had stopped the database.
    fn handle_reboot(&mut self) {
        if self.ledger.boot == Some(self.now.boot) {
            return;
        }
        self.ledger.boot = Some(self.now.boot);
        self.ledger.rotation.unready_since_ms = self.now.ms;
        self.ledger.expected.process = None;
        self.ledger.runs.record_reboot(self.now.ms);
        self.ledger.requested_stop = None;
        if let Some(work) = &mut self.ledger.work {
            work.since_ms = self.now.ms;
            if let Some(attempt) = &mut work.permit_attempt {
                attempt.sent_ms = None;
                attempt.first_sent_ms = self.now.ms;
            }
        }
    }

    fn handle_input(&mut self, input: Input) {
        match input {
            Input::Restarted => self.handle_daemon_start(),
            Input::Tick => {}
            Input::AppliedState(applied) => intents::handle_applied_state(self, applied),
            Input::HealthProbe(probe) => probes::handle_probe(self, probe),
            Input::EffectDone(done) => self.handle_effect_done(done),
            Input::PermitRefused { permit, reason } => {
                permits::handle_permit_rejection(self, &permit, reason)
            }
            Input::ReportRefused { sequence } => reports::handle_report_rejection(self, sequence),
            Input::Repaired { detail } => {
                reports::report(self, Report::Noticed(Notice::ActedIsolated { detail }));
            }
            Input::DataLost(lost) => export::report_loss(self, lost),
            Input::CrashChecked(outcome) => data_checks::report_outcome(self, outcome),
            Input::Balancers(acknowledgement) => {
                self.memory.balancers.acknowledgement = acknowledgement
            }
            Input::SkippedWaits(waits) => self.memory.balancers.skipped_waits = waits,
            Input::Statements { at_ms, reading } => {
                statements::handle_reading(self, at_ms, reading)
            }
            Input::Contact { at_ms } => self.memory.contact.record(at_ms),
        }
    }

    /// Handles a daemon start: resets the volatile state, restarts the timeouts and republishes the
    /// readiness.
    ///
    /// `ledger.expected` holds the binary and the process that probes should find, and any difference is
    /// reported as a change from outside aegis-updates. A swap, stop or start that was in flight when the
    /// previous daemon exited may or may not have happened. The values that it could have changed are
    /// therefore cleared, to prevent a false report.
    fn handle_daemon_start(&mut self) {
        *self.memory = Memory {
            started_ms: Some(self.now.ms),
            changed_ms: self.now.ms,
            ..Memory::default()
        };
        if let Some(InFlightEffect { effect, .. }) = self.ledger.in_flight.take() {
            match effect {
                Effect::Swap { .. } => self.ledger.expected.installed = None,
                Effect::Stop { .. } | Effect::Start { .. } => {
                    self.ledger.expected.process = None;
                    self.ledger.expected.digest = None;
                }
                _ => {}
            }
        }
        if let Some(work) = &mut self.ledger.work {
            work.since_ms = self.now.ms;
            if work.phase == Phase::At(Step::Swapping) {
                // Repeat the step from its first part, which verifies the prepared binary again.
                work.progress.part = SwapPart::VerifyFile.into();
            }
        }
        exit_rollback::handle_daemon_start(self);
        // A drain gives load balancers some time to notice that the node is not ready. Start that time
        // over, because the previous daemon may have persisted `ready = false` and crashed before any load
        // balancer noticed.
        if !self.ledger.rotation.ready {
            self.ledger.rotation.unready_since_ms = self.now.ms;
        }
        self.actions
            .push(Action::SetReady(self.ledger.rotation.ready));
        self.request_probe();
    }

    /// Records an effect's result, and passes it to the module that started the effect. Ignores the
    /// result of an effect that is not in flight.
    fn handle_effect_done(&mut self, done: EffectDone) {
        let Some(in_flight) = self
            .ledger
            .in_flight
            .take_if(|in_flight| in_flight.id == done.id)
        else {
            return;
        };
        self.memory.changed_ms = self.now.ms;
        effect_results::record(self, &in_flight.effect, &done.result);
        exit_rollback::record_result(self, &in_flight.effect, &done.result);
        match in_flight.owner {
            EffectOwner::Work => work::handle_work_result(self, &in_flight.effect, done.result),
            EffectOwner::Cleanup => {
                cleanup::handle_cleanup_result(self, &in_flight.effect, &done.result)
            }
            EffectOwner::IsolatedRecovery => {
                restore::handle_recovery_result(self, &in_flight.effect, &done.result)
            }
        }
    }

    /// Makes one transition. Nothing starts before the first health probe has arrived. Nothing starts while
    /// an effect is in flight either, so that two effects never act on the host at once. If a newer intent
    /// has replaced the work, the work's running effect may be cancelled.
    fn drive(&mut self) -> Flow {
        if self.ledger.in_flight.is_some() {
            intents::cancel_if_superseded(self);
            return Flow::Wait;
        }
        if self.memory.probe.is_none() {
            self.request_probe();
            return Flow::Wait;
        }
        // The host may repair a failed database without the leader, for example while it has no contact
        // with the cluster. That recovery takes priority over the work. `None` means that the recovery has
        // nothing to do, so the work continues, unless it is waiting for a retry (`retry_after`).
        match isolation::drive_recovery(self) {
            Some(flow) => flow,
            None if self.now.ms < self.memory.retry_at_ms => Flow::Wait,
            None => work::drive_work(self),
        }
    }

    /// Records an effect as in flight and emits the action that runs it.
    pub(crate) fn run_effect(&mut self, owner: EffectOwner, effect: Effect) -> Flow {
        self.ledger.last_effect_id = self.ledger.last_effect_id.saturating_add(1);
        let id = self.ledger.last_effect_id;
        self.ledger.in_flight = Some(InFlightEffect {
            id,
            effect: effect.clone(),
            owner,
        });
        self.actions.push(Action::Run { id, effect });
        Flow::Wait
    }

    /// Requests a probe unless one is already pending.
    pub(crate) fn request_probe(&mut self) {
        if !self.memory.probe_requested {
            self.memory.probe_requested = true;
            self.actions.push(Action::HealthProbe);
        }
    }

    /// Returns the latest probe if it started after the daemon's start and after the last effect ended,
    /// because an older probe may not show that effect's result. Otherwise requests a new probe, and
    /// returns `None`.
    pub(crate) fn fresh_probe(&mut self) -> Option<HealthProbe> {
        let fresh = self
            .memory
            .probe
            .as_ref()
            .filter(|probe| probe.at_ms >= self.memory.changed_ms)
            .cloned();
        if fresh.is_none() {
            self.request_probe();
        }
        fresh
    }

    pub(crate) fn work(&self) -> Option<&Work> {
        self.ledger.work.as_ref()
    }

    /// Returns the current work's timeouts, or the defaults if there is no work.
    pub(crate) fn deadlines(&self) -> Deadlines {
        let deadlines = self.work().map(|work| work.intent.deadlines.clone());
        deadlines.unwrap_or_default()
    }

    pub(crate) const fn elapsed(&self, since_ms: u64) -> u64 {
        self.now.ms.saturating_sub(since_ms)
    }

    /// Modifies the current work, if there is any.
    pub(crate) fn update_work(&mut self, change: impl FnOnce(&mut Work)) {
        if let Some(work) = &mut self.ledger.work {
            change(work);
        }
    }

    /// Moves to the next part of the current step.
    pub(crate) fn next_part(&mut self) -> Flow {
        self.update_work(|work| {
            work.progress = Progress::at(work.progress.part.following());
        });
        Flow::Continue
    }

    /// Moves to `part` of the current step. Unlike `next_part`, this keeps the count of failed attempts.
    pub(crate) fn skip_to(&mut self, part: impl Into<Part>) -> Flow {
        self.update_work(|work| work.progress.part = part.into());
        Flow::Continue
    }

    /// Clears the work's failure, so that the current part runs again after `delay`.
    pub(crate) fn retry_after(&mut self, delay: Millis) -> Flow {
        self.memory.retry_at_ms = self.now.ms.saturating_add(delay.0);
        self.update_work(|work| work.progress.failure = None);
        Flow::Continue
    }

    /// Starts an effect whose result goes to `handle_work_result`.
    pub(crate) fn run_for_work(&mut self, effect: Effect) -> Flow {
        self.run_effect(EffectOwner::Work, effect)
    }
}

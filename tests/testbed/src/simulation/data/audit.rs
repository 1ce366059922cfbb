//! Runs a step of the data checks, and compares its result with what the model knows to be true. A
//! refusal or an alarm needs a real loss, and a pass must not hide one.

use std::collections::BTreeSet;

use aegis_updates_model::data::OTHER_FILES;
use aegis_updates_model::data::carry::Run;
use aegis_updates_model::data::copy::CopyKind;
use aegis_updates_model::data::reading::{Amount, Loss};
use aegis_updates_model::data::reasons::{Finding, Objection};
use aegis_updates_model::data::task::DataTask;
use aegis_updates_node::data::carry_step::{CarryFacts, PlanActivity};
use aegis_updates_node::data::follow_up::{Binaries, Facts, FollowUp, due_steps};
use aegis_updates_node::data::host::DataHost;
use aegis_updates_node::data::procedure::{self, Prepared};
use aegis_updates_node::data::records::{CrashWatch, Delivery};
use aegis_updates_node::host_machine::DataOutcome;

use super::database::{CONVERTED_MODEL, OPAQUE_FILE, SERIES};
use super::host::{Data, ModelHost, complete};
use super::other_files::{LOG, WIDGET_MODEL, WIDGETS, Widgets};
use super::quirks::{UNSAVED_MODEL, Unsaved};

/// What has happened during the current step.
#[derive(Debug, Clone, Default)]
pub struct StepFacts {
    /// The models that clients changed.
    pub written: BTreeSet<&'static str>,
    /// The live database was counted.
    pub is_counted: bool,
    /// The step waited for the database's next save.
    pub has_waited: bool,
    pub has_run_trial: bool,
    pub has_last_trial_failed: bool,
}

impl ModelHost<'_> {
    pub fn rehearse(&mut self, task: &DataTask) -> Result<Prepared, Objection> {
        self.host.data.step = StepFacts::default();
        let unsaved = self.host.data.unsaved;
        let result = complete(procedure::rehearse(self, task));
        match &result {
            Ok(prepared) => {
                self.host.data.check_rehearsal(task, unsaved);
                self.host.data.check_forecast(&prepared.findings);
            }
            Err(objection) => self.check_refusal(task, objection),
        }
        result
    }

    pub fn protect(&mut self, task: &DataTask) -> Result<Prepared, Objection> {
        self.record_task_situations(task);
        let data = &mut self.host.data;
        data.step = StepFacts::default();
        data.promises
            .accepted
            .extend(task.policy.accept_loss.iter().cloned());
        data.promises.has_skipped_rehearsal |= task.policy.skip_rehearsal;
        let result = complete(procedure::protect(self, task));
        let data = &mut self.host.data;
        if result.is_ok() {
            data.protected_rollback = task.is_rollback.then_some(task.target);
        }
        match &result {
            Ok(_) if data.has_copy(task, CopyKind::WholeDirectory) => {
                data.promises.has_counted_unsavable = false
            }
            Ok(_) if data.records.has_started() => {}
            Ok(_) => {
                data.promises.has_counted_unsavable = data.step.is_counted
                    && data.has_unsavable_record()
                    && data.running_delete.is_none()
            }
            Err(objection) => self.check_refusal(task, objection),
        }
        result
    }

    pub fn verify(&mut self) -> Result<Vec<Finding>, Objection> {
        self.record_withdrawn_rollback();
        let data = &mut self.host.data;
        data.step = StepFacts::default();
        let has_started = data.records.has_started();
        let earlier = [data.records.unreported(), data.records.crash_findings()].concat();
        let result = complete(procedure::verify(self));
        let data = &mut self.host.data;
        if let Ok(findings) = &result
            && has_started
        {
            if findings
                .iter()
                .any(|it| matches!(it, Finding::NotCompared(_)))
            {
                data.check_unchecked();
            } else {
                data.check_verified();
                data.check_unsaved_reported(findings);
            }
        }
        match &result {
            // A daemon that was killed reports nothing.
            Ok(findings) if !self.is_killed => data.check_findings(findings, &earlier),
            Err(Objection::Missing(losses)) => {
                losses.iter().for_each(|it| data.check_missing(&it.model))
            }
            _ => {}
        }
        result
    }

    /// Runs the steps that are due between restarts, and returns what the daemon then reports.
    pub fn follow_up(&mut self, facts: &Facts, is_periodic: bool) -> Delivery {
        for step in due_steps(&self.host.data.records, facts) {
            // This stands for the pauses that a daemon keeps between the repeats of a step.
            let is_paused = match step {
                FollowUp::RefreshReading => !is_periodic || !self.random.percent(1),
                FollowUp::Carry { .. } | FollowUp::CheckReplacement { .. } => !is_periodic,
                _ => false,
            };
            if is_paused {
                continue;
            }
            self.host.data.step = StepFacts::default();
            // The next pass repeats a step that fails.
            let _ = complete(procedure::follow_up(self, step));
        }
        if self.is_killed {
            return Delivery::default();
        }
        let data = &mut self.host.data;
        let delivery = data.records.delivery(facts.plan == PlanActivity::Idle);
        // Clients may write between the count and the report, so only `late_failures` judges these.
        let lost = DataOutcome::from_findings(&delivery.findings).lost;
        data.promises
            .reported
            .extend(lost.into_iter().map(|it| it.model));
        delivery
    }

    /// Returns what a daemon knows about its database.
    pub fn facts(&self, plan: PlanActivity, is_node_failing: bool) -> Facts {
        let data = &self.host.data;
        let is_running = |run: Run| self.run().is_some_and(|it| it.is_same_as(run));
        let carry = data.records.carry();
        let carry_facts = CarryFacts {
            plan,
            is_node_failing,
            is_export_from_stop: false,
            is_stop_pending: false,
            is_holder_running: carry.holder().is_some_and(|it| is_running(it.run())),
            has_export_file: !data.export.is_empty(),
            has_vault_changed: carry.has_changed(data.vault_written_at),
        };
        let follows_secrets = self.config.uses_vault && data.records.is_checked();
        let is_healthy = self.host.is_healthy(self.now_ms);
        let running = self.host.model.running_digest();
        let followed = data.records.crash_watch().and_then(CrashWatch::run);
        Facts {
            plan,
            is_node_failing,
            is_run_alive: followed.is_some_and(is_running),
            knows_files: true,
            has_peers: false,
            serving: running.filter(|_| is_healthy).map(|running| Binaries {
                running,
                installed: self.host.model.installed,
            }),
            carry: follows_secrets.then_some(carry_facts),
        }
    }

    /// A refusal names only losses that a restart by hand would have too.
    fn check_refusal(&mut self, task: &DataTask, objection: &Objection) {
        let Objection::WouldLose { losses, .. } = objection else {
            return;
        };
        let can_convert = self.can_convert(task);
        let (data, target) = (&mut self.host.data, self.config.conduct_of(task.target));
        for Loss { model, amount } in losses {
            let is_harmed = !target.keeps(&data.files, model);
            let (rule, is_real) = match amount {
                _ if model == CONVERTED_MODEL && can_convert => ("R10", false),
                _ if model == WIDGET_MODEL => (
                    "R10",
                    (target.widgets != Widgets::Kept
                        || data.has_copy(task, CopyKind::WholeDirectory))
                        && (data.has_content(WIDGETS) || !data.unsaved_widgets.is_empty()),
                ),
                _ if model == OTHER_FILES => (
                    "R10",
                    // An unverified binary may have emptied the file.
                    (target.widgets != Widgets::Kept || data.records.has_started())
                        && data.has_content(WIDGETS)
                        || data.has_content(LOG)
                        || data.has_copy(task, CopyKind::WholeDirectory),
                ),
                Amount::Changes { .. } => continue,
                Amount::Records {
                    is_unsaved: true, ..
                } => (
                    "R10",
                    is_harmed || model == UNSAVED_MODEL && data.has_unsavable_record(),
                ),
                _ => (
                    "R3",
                    is_harmed || data.may_lack(model) || data.promises.doubted.contains(model),
                ),
            };
            data.promises
                .require(rule, is_real, "refuses a restart that would keep", model);
        }
    }

    /// Whether the task is a rollback whose conversion nothing blocks.
    fn can_convert(&self, task: &DataTask) -> bool {
        let (data, mut releases) = (&self.host.data, self.config.conduct.values());
        self.config.can_convert
            && releases.all(|it| it.harm.is_none())
            && data.step.is_counted
            && !data.records.has_started()
            && !data.may_lack(CONVERTED_MODEL)
            && data.has_copy(task, CopyKind::BeforeUpdate)
            && !data.has_copy(task, CopyKind::WholeDirectory)
    }
}

impl Data {
    /// Whether the task is a rollback whose target has a copy of this kind.
    fn has_copy(&self, task: &DataTask, kind: CopyKind) -> bool {
        let mut copies = self.copies.values().map(|copy| &copy.info);
        task.is_rollback && copies.any(|it| it.kind == kind && it.binary == Some(task.target))
    }

    /// A rehearsal that could see a record which no save stores passes only with consent.
    fn check_rehearsal(&mut self, task: &DataTask, unsaved: Option<Unsaved>) {
        let is_visible = match unsaved {
            Some(Unsaved::Table) => true,
            Some(Unsaved::Row) => !self.step.written.contains(UNSAVED_MODEL),
            Some(Unsaved::UntilNextSave) | None => false,
        };
        let policy = &task.policy;
        let is_allowed = !(is_visible && self.step.is_counted)
            || policy.accepts(UNSAVED_MODEL)
            || policy.skip_rehearsal
            || task.is_rollback && self.step.has_last_trial_failed
            || self.records.has_started()
            || self.has_copy(task, CopyKind::WholeDirectory);
        self.promises.require(
            "R11",
            is_allowed,
            "passes a rehearsal with unsaved",
            UNSAVED_MODEL,
        );
    }

    /// If the stop has lost such a record, the verification reports that.
    fn check_unsaved_reported(&mut self, findings: &[Finding]) {
        let promises = &mut self.promises;
        let is_allowed = !std::mem::take(&mut promises.has_counted_unsavable)
            || promises.accepted.contains(UNSAVED_MODEL)
            || promises.exposed.contains(UNSAVED_MODEL)
            || findings
                .iter()
                .any(|it| matches!(it, Finding::Lost(it) if it.model == UNSAVED_MODEL));
        promises.require(
            "R12",
            is_allowed,
            "does not report the loss of unsaved",
            UNSAVED_MODEL,
        );
    }

    /// A forecast of a loss pauses the plan, so expiry must not cause it.
    fn check_forecast(&mut self, findings: &[Finding]) {
        for finding in findings {
            if let Finding::RollbackWouldLose(losses) = finding {
                let is_allowed = losses.iter().all(|it| it.model != SERIES);
                self.promises
                    .require("R10", is_allowed, "forecasts the loss of", SERIES);
            }
        }
    }

    /// Records the reported losses, and checks that each is real. A restore may have undone the
    /// `earlier` ones since they were found.
    fn check_findings(&mut self, findings: &[Finding], earlier: &[Finding]) {
        for finding in findings {
            let Finding::Lost(lost) = finding else {
                continue;
            };
            let model = &lost.model;
            self.promises.reported.insert(model.clone());
            let is_real = earlier.contains(finding)
                || self.may_lack(model)
                || model == UNSAVED_MODEL && self.promises.has_lost_unsaved
                || self.step.has_last_trial_failed;
            self.promises.require(
                "R3",
                is_real,
                "reports a loss that did not happen in",
                model,
            );
        }
    }

    /// A node fails only if a rollback may recover something.
    fn check_missing(&mut self, model: &str) {
        self.has_failed_verification = true;
        if self.step.has_last_trial_failed {
            self.promises.doubted.insert(model.to_owned());
        }
        let is_real = self.may_lack(model) || self.promises.doubted.contains(model);
        self.promises.require(
            "R12",
            is_real,
            "fails a node that has all its stored",
            model,
        );
    }

    /// Whether the model lacks saved records, or no count can tell.
    fn may_lack(&self, model: &str) -> bool {
        if [OTHER_FILES, WIDGET_MODEL].contains(&model) {
            return self.has_content(WIDGETS);
        }
        // A model's file may be gone or unreadable although clients had deleted all its records.
        self.is_in_memory
            || self.ever_torn.contains(model)
            || model != SERIES
                && self
                    .files
                    .get(model)
                    .is_none_or(|file| file.rows.is_empty())
            || model == CONVERTED_MODEL && self.files.contains_key(OPAQUE_FILE)
            || self.lacks(model)
            || self.promises.exposed.contains(model)
    }
}

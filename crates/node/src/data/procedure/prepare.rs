//! The two data checks that precede the stop of a database. Both gather facts, and ask `decide` whether
//! the restart would lose data.
//!
//! - `rehearse` runs while the node still serves, so that a refusal drains nothing.
//! - `protect` runs after the drain. It shuts clients out, decides again, and records the decision for
//!   `before_start`, which carries it out.
//!
//! Neither stops the database or begins a restore, so a refusal leaves the data as it is. They change
//! live files only to complete a restore that a crash interrupted.
//!
//! `decide` may need further facts, such as a trial's result. `answer` gathers each one and repeats `decide`,
//! until that returns a refusal or a `Start`, which lists what to restore before the binary starts.
//!
//! A database is *uncountable* if it does not let the host count its records, so that no count can check
//! its restart. The *write store* is where the host keeps the writes that peers replicate while the database
//! is down. *Consent* is an operator's acceptance of a loss, given with `--accept-loss`.

mod uncountable;

use aegis_updates_model::data::{
    Baseline, DataError, DataTask, Fence, Files, Finding, Objection, Start, Trial,
};
use aegis_updates_model::plans::data_policy::REPLICATED_WRITES;

use super::host::{DataHost, Process, Sampling};
use super::preconditions::remarks;
use super::questions::answer;
use super::step::Step;
use crate::data::decision::{decide, finished_trial};
use crate::data::evidence::{Facts, Live, Stage};
use crate::data::records::{Origin, Pending, Records, Restart};

/// The result of a step that allows the restart.
#[derive(Debug, Default)]
pub struct Prepared {
    /// Whether the data checks cover this restart, so that the `verify` step must compare the data
    /// afterwards.
    pub is_checked: bool,
    /// Notes for the operator.
    pub findings: Vec<Finding>,
}

/// Finds out, while the node serves, whether the task would be refused.
pub async fn rehearse(host: &mut impl DataHost, task: &DataTask) -> Result<Prepared, Objection> {
    let mut step = Step::load(host).await?;
    let stored = step.records.clone();
    let result = step.rehearse(task).await;
    step.conclude(&stored, task, result).await
}

/// Shuts clients out, decides what happens to the data, and records that for `before_start`.
pub async fn protect(host: &mut impl DataHost, task: &DataTask) -> Result<Prepared, Objection> {
    let mut step = Step::load(host).await?;
    let stored = step.records.clone();
    let result = step.protect(task).await;
    step.conclude(&stored, task, result).await
}

impl<H: DataHost> Step<'_, H> {
    async fn rehearse(&mut self, task: &DataTask) -> Result<Prepared, Objection> {
        self.records.forget_rehearsal();
        let process = self.begin(task).await?;
        if self.records.is_uncountable() {
            return self.rehearse_uncountable(task).await;
        }
        self.try_fence(task).await?;
        let mut facts = self.observe(task, process, Sampling::Once).await?;
        facts.stage = Stage::Rehearsal;
        facts.moves_clients = self.host.moves_clients().await;
        let mut findings = self.survey_coverage(&mut facts).await?;
        // A plan that only rehearses makes no copies, so it needs no disk space for them.
        if !task.policy.rehearse_only {
            self.check_room_for(&facts).await?;
        }
        // Without a write store, the node misses its peers' writes during the restart, which needs consent.
        // If that consent is missing, delay the refusal until `decide` has run, so that one message asks
        // for all the missing consent.
        let write_refusal = match self.host.check_write_store().await {
            Ok(()) => None,
            Err(why) => self.without_write_store(&facts, why).err(),
        };
        // Prepare for the `NotCountable` arm below now, because `answer` consumes `facts`.
        let may_go_unchecked = self.records.may_go_unchecked();
        let verified_binary = self.records.writer().unwrap_or(facts.writer);
        let second_trial = Trial::new(&facts.files(), &[verified_binary]);
        let (mut start, facts) = match answer(self.host, facts, decide).await {
            Ok(decided) => decided,
            // A trial could not count the records, and this database has never been counted. The new
            // release may be the cause, so run a second trial with only the last binary that passed the
            // data checks. If that trial cannot count either, treat the database as uncountable.
            Err(Objection::NotRehearsed(DataError::NotCountable)) if may_go_unchecked => {
                self.confirm_uncountable(task, &second_trial).await?;
                return self.rehearse_uncountable(task).await;
            }
            Err(objection) if write_refusal.is_some() => {
                return Err(with_consent_to_miss_writes(objection));
            }
            Err(objection) => return Err(objection),
        };
        if let Some(objection) = write_refusal {
            return Err(objection);
        }
        findings.append(&mut start.findings);
        self.record_trials(&facts, &start);
        self.records
            .record_passed_rehearsal(task, facts.writer, start);
        Ok(Prepared {
            is_checked: true,
            findings,
        })
    }

    /// Returns the rehearsal's notes on what the real restart will carry over, and on what no check covers.
    /// Also adds to `facts` what an export would leave out. It writes no export.
    async fn survey_coverage(&mut self, facts: &mut Facts) -> Result<Vec<Finding>, DataError> {
        let carried = self.export_memory(facts).await?;
        let mut findings = remarks(facts);
        findings.extend(carried);
        // `unprotected` queries the database, so skip it if the database hangs.
        let is_hung = matches!(facts.live.failure(), Some(DataError::NoResponse { .. }));
        if !is_hung {
            findings.extend(self.host.unprotected().await);
        }
        Ok(findings)
    }

    /// Records what the trials showed, so that later steps need not repeat them.
    ///
    /// For an update, that includes a *baseline*: the listing of the files that the new release wrote
    /// in its trial, where it had no clients. A rollback uses the baseline to distinguish the release's
    /// own content from the clients' writes.
    fn record_trials(&mut self, facts: &Facts, start: &Start) {
        self.records
            .record_trials(facts.writer, facts.task.target, start);
        let binaries = [facts.writer, facts.task.target];
        let is_update = !facts.task.is_rollback && facts.writer != facts.task.target;
        if is_update
            && let Some(trial) = finished_trial(facts, &binaries)
            // The trial ran the writer and then the target, and `stops` lists the files after each.
            && let [_, after_target, ..] = &trial.stops[..]
        {
            self.records.record_baseline(Baseline {
                binaries,
                is_rehearsed: true,
                files: after_target.clone(),
            });
        }
    }

    async fn protect(&mut self, task: &DataTask) -> Result<Prepared, Objection> {
        let began_ms = self.host.unix_ms();
        let process = self.begin(task).await?;
        if self.records.is_uncountable() {
            return self.protect_uncountable(task).await;
        }
        // This fails only if there is no write store, which `without_write_store` judges below.
        let shut_out = self.host.shut_out_clients().await;
        self.try_fence(task).await?;
        // Note the fence before the count. Only a fence that was already up during the count proves
        // that no client has changed the data since.
        let fence = self.host.fence();
        let mut facts = self.observe(task, process, Sampling::Settled).await?;
        let mut findings = match (shut_out, facts.files()) {
            (Err(why), Files::Live) => self.without_write_store(&facts, why)?,
            // `Files::Copy` means that an earlier attempt at this restart has failed, and its fence is
            // still up, so `decide` judges the copy from before that attempt. That attempt's write store is
            // still in place, so an error from `shut_out_clients` does not matter.
            (Err(_), Files::Copy(_)) | (Ok(()), _) => Vec::new(),
        };
        findings.extend(self.export_memory(&mut facts).await?);
        self.check_room_for(&facts).await?;
        let (mut start, facts) = answer(self.host, facts, decide).await?;
        findings.append(&mut start.findings);
        self.record_decision(&facts, start, fence);
        // Record that the database must save its files when it stops. The host checks that after the stop.
        self.await_save(process, began_ms)?;
        Ok(Prepared {
            is_checked: true,
            findings,
        })
    }

    /// Fails if the fence would also lock the daemon out of the database, because the daemon could then
    /// never verify the restart. An automatic rollback (`recovery`) is never refused for this reason,
    /// and runs without a fence instead.
    async fn try_fence(&mut self, task: &DataTask) -> Result<(), DataError> {
        if task.policy.recovery {
            return Ok(());
        }
        self.host.try_fence().await
    }

    /// Records `start` as the work to do once the database has stopped.
    fn record_decision(&mut self, facts: &Facts, start: Start, fence: Option<Fence>) {
        self.record_trials(facts, &start);
        // The state with which the restarted database is compared, and to which a rollback returns.
        let origin = Origin {
            binary: facts.writer,
            refused_login: facts.live.failure().is_some_and(DataError::is_login),
            reading: facts.counted().map(|live| (live.clone(), fence.clone())),
            copy: None,
        };
        let task = &facts.task;
        let is_running = facts.live != Live::Stopped;
        let accepted = task.policy.accepted(&facts.layout.in_other_files);
        self.records
            .begin_attempt(task, origin, is_running, accepted);
        let pending = Pending {
            start,
            fence,
            save: None,
        };
        self.records.record_decision(task, pending);
    }

    /// Runs first in `rehearse` and `protect`, and returns the state of the database's process. It records
    /// a crash if there was one, and completes an interrupted restore. If a restore of the entire data
    /// directory is still incomplete, it refuses every task but one that repeats that restore.
    ///
    /// It also records whether the database can count its records, which decides whether the data checks
    /// apply. It skips that while a restart is in progress: the running process may then be a broken
    /// release, which must not be able to turn the checks off.
    async fn begin(&mut self, task: &DataTask) -> Result<Process, Objection> {
        let began_ms = self.host.unix_ms();
        let process = self.host.observe_process().await?;
        self.notice_crash(began_ms).await;
        self.finish_restores().await?;
        self.require_repair(task).await?;
        if self.records.restart().is_none()
            && let Some(is_countable) = self.host.is_countable().await
        {
            self.records.record_countable(is_countable);
        }
        Ok(process)
    }

    /// Runs last in `rehearse` and `protect`, and passes their `result` on. It notes why a rollback was
    /// refused, saves `self.records` if that differs from `stored`, and deletes converted data that is
    /// not needed.
    async fn conclude(
        &mut self,
        stored: &Records,
        task: &DataTask,
        result: Result<Prepared, Objection>,
    ) -> Result<Prepared, Objection> {
        if task.is_rollback
            && let Err(objection) = &result
        {
            self.records.record_refusal(task, objection);
        }
        if self.records != *stored
            && let Err(why) = self.store().await
        {
            // A refusal takes precedence over the failure to store it.
            return result.and(Err(why.into()));
        }
        // `decide` may have had data converted to an older binary's format, and saved as a copy. That
        // happens in a rollback, in a downgrade, and in a restart that has converted data before. The host
        // can repeat a conversion, so delete those copies unless the recorded restart needs them.
        let has_converted = self.records.restart().is_some_and(Restart::has_converted);
        if (task.may_convert() || has_converted) && !self.records.is_uncountable() {
            self.delete_conversions().await;
        }
        result
    }
}

/// Adds `replicated-writes` to the consent that a refusal asks for, so that the operator's next attempt
/// is not refused again for the missing write store.
pub(super) fn with_consent_to_miss_writes(mut objection: Objection) -> Objection {
    if let Objection::WouldLose { consent, .. } = &mut objection {
        consent.models.insert(REPLICATED_WRITES.to_owned());
    }
    objection
}

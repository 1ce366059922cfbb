//! The steps before the stop: the rehearsal while the node serves, and the decision after its drain.
//!
//! Neither step stops the database or begins a restore, so a refusal leaves the data as it is. They
//! change live files only to complete a restore that a crash interrupted.

use std::collections::BTreeSet;

use aegis_updates_model::data::{
    Baseline, CopyId, DataError, DataTask, Fence, Files, Finding, Objection, Start, Trial,
};
use aegis_updates_model::plans::data_policy::REPLICATED_WRITES;

use super::host::{DataHost, Process, Sampling};
use super::preconditions::remarks;
use super::questions::{answer, run_trial};
use super::step::Step;
use crate::data::decision::{RestoreChoice, choose_restore, decide, finished_trial};
use crate::data::evidence::{Facts, Live, Stage};
use crate::data::records::{Origin, Pending, Records, Restart};

/// The result of a step that allows the restart.
#[derive(Debug, Default)]
pub struct Prepared {
    /// `verify` must follow.
    pub is_checked: bool,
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
        let (carried, facts) = self.export_memory(facts).await?;
        let mut findings = remarks(&facts);
        findings.extend(carried);
        if !matches!(facts.live.failure(), Some(DataError::NoResponse { .. })) {
            findings.extend(self.host.unprotected().await);
        }
        if !task.policy.rehearse_only {
            self.check_room_for(&facts).await?;
        }
        // This refusal waits for the decision, so that one message asks for all the consent.
        let write_refusal = match self.host.check_write_store().await {
            Ok(()) => None,
            Err(why) => self.without_write_store(&facts, why).err(),
        };
        let may_go_unchecked = self.records.may_go_unchecked();
        let (files, verified) = (facts.files(), self.records.writer().unwrap_or(facts.writer));
        match (answer(self.host, facts, decide).await, write_refusal) {
            (Err(Objection::NotRehearsed(DataError::NotCountable)), _) if may_go_unchecked => {
                // Any binary without routes fails a whole trial, so the verified one is tried alone.
                match run_trial(self.host, task, &Trial::new(&files, &[verified])).await {
                    Err(DataError::NotCountable) => self.records.record_countable(false),
                    Err(why) => return Err(Objection::NotRehearsed(why)),
                    Ok(_) => return Err(Objection::NotRehearsed(DataError::NotCountable)),
                }
                self.rehearse_uncountable(task).await
            }
            (Err(objection), Some(_)) => Err(with_consent_to_miss_writes(objection)),
            (Err(objection), None) | (Ok(_), Some(objection)) => Err(objection),
            (Ok((mut start, facts)), None) => {
                findings.append(&mut start.findings);
                self.record_trials(&facts, &start);
                self.records
                    .record_passed_rehearsal(task, facts.writer, start);
                Ok(Prepared {
                    is_checked: true,
                    findings,
                })
            }
        }
    }

    /// Records what the trials showed, so that later steps need not repeat them.
    fn record_trials(&mut self, facts: &Facts, start: &Start) {
        let binaries @ [writer, target] = [facts.writer, facts.task.target];
        self.records.record_trials(writer, target, start);
        if !facts.task.is_rollback
            && writer != target
            && let Some([_, by_target, ..]) =
                finished_trial(facts, &binaries).map(|it| &it.stops[..])
        {
            self.records.record_baseline(Baseline {
                binaries,
                is_rehearsed: true,
                files: by_target.clone(),
            });
        }
    }

    async fn protect(&mut self, task: &DataTask) -> Result<Prepared, Objection> {
        let began_ms = self.host.unix_ms();
        let process = self.begin(task).await?;
        if self.records.is_uncountable() {
            return self.protect_uncountable(task).await;
        }
        let shut_out = self.host.shut_out_clients().await;
        self.try_fence(task).await?;
        // Read before the count, so that a fence that is raised later does not vouch for it.
        let fence = self.host.fence();
        let facts = self.observe(task, process, Sampling::Settled).await?;
        let mut findings = match (shut_out, facts.files()) {
            (Err(why), Files::Live) => self.without_write_store(&facts, why)?,
            // A copy is trusted only while an earlier attempt's fence stands, with its write store.
            (Err(_), Files::Copy(_)) | (Ok(()), _) => Vec::new(),
        };
        let (not_exported, facts) = self.export_memory(facts).await?;
        findings.extend(not_exported);
        self.check_room_for(&facts).await?;
        let (mut start, facts) = answer(self.host, facts, decide).await?;
        findings.append(&mut start.findings);
        self.record_decision(&facts, start, fence);
        self.await_save(process, began_ms)?;
        Ok(Prepared {
            is_checked: true,
            findings,
        })
    }

    /// An automatic rollback is never refused for this. Its listener then shuts no client out.
    async fn try_fence(&mut self, task: &DataTask) -> Result<(), DataError> {
        match task.policy.recovery {
            true => Ok(()),
            false => self.host.try_fence().await,
        }
    }

    /// Records `start` as the work to do once the database has stopped.
    fn record_decision(&mut self, facts: &Facts, start: Start, fence: Option<Fence>) {
        self.record_trials(facts, &start);
        let origin = Origin {
            binary: facts.writer,
            refused_login: facts.live.failure().is_some_and(DataError::is_login),
            reading: facts.counted().map(|live| (live.clone(), fence.clone())),
            copy: None,
        };
        let (records, task, save) = (&mut self.records, &facts.task, None);
        let accepted = task.policy.accepted(&facts.layout.in_other_files);
        records.begin_attempt(task, origin, facts.live != Live::Stopped, accepted);
        records.record_decision(task, Pending { start, fence, save });
    }

    async fn rehearse_uncountable(&mut self, task: &DataTask) -> Result<Prepared, Objection> {
        self.uncountable_restore(task).await?;
        Ok(Prepared::default())
    }

    async fn protect_uncountable(&mut self, task: &DataTask) -> Result<Prepared, Objection> {
        let copy = self.uncountable_restore(task).await?;
        // Without counts, an earlier attempt has left nothing to compare with.
        // Half-restored files stay recorded until their repair begins, because this attempt may be withdrawn.
        // `begin` has run `require_repair`, so they lack a `copy` only if no repair is possible.
        if copy.is_none() || !self.records.is_half_restored() {
            self.records.drop_restart();
        }
        if let Some(copy) = &copy {
            let running = match self.host.observe_process().await? {
                Process::Running(binary) => Some(binary),
                Process::Stopped { .. } => None,
            };
            self.records.plan_whole_restore(task, copy, running);
        }
        Ok(Prepared {
            is_checked: copy.is_some(),
            findings: Vec::new(),
        })
    }

    /// Returns the copy that the task restores. A database without counts has no known models, so
    /// only a `--back-up-data` copy qualifies. `host_machine::data_loss::rollback_loses_writes` keeps
    /// an automatic rollback from discarding writes with it.
    async fn uncountable_restore(&mut self, task: &DataTask) -> Result<Option<CopyId>, Objection> {
        self.records.supersede_refusal(task);
        let copies = match task.is_rollback && task.policy.restore_copy.is_none() {
            true => self.host.copies().await?,
            false => Vec::new(),
        };
        match choose_restore(task, &copies) {
            RestoreChoice::Nothing | RestoreChoice::UnreadableModels => Ok(None),
            RestoreChoice::NamedModels(_) => Err(Objection::NothingToRestore {
                restorable: BTreeSet::new(),
            }),
            RestoreChoice::WholeCopy(copy) => {
                self.check_uncounted_restore(task).await?;
                Ok(Some(copy))
            }
        }
    }

    /// Completes an interrupted restore, and finds out whether the database can count its data.
    /// During a restart the process is not asked, because it may be an unverified binary.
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

    /// Stores the records, with the reason why a rollback was refused, and deletes unused conversions.
    async fn conclude(
        &mut self,
        stored: &Records,
        task: &DataTask,
        result: Result<Prepared, Objection>,
    ) -> Result<Prepared, Objection> {
        if let Some(objection) = result.as_ref().err().filter(|_| task.is_rollback) {
            self.records.record_refusal(task, objection);
        }
        if self.records != *stored
            && let Err(why) = self.store().await
        {
            // A refusal takes precedence over the failure to store it.
            return result.and(Err(why.into()));
        }
        // A restart after an unverified conversion also converts. A conversion is
        // derived from files that still exist, and stays if the stored restart needs it.
        let has_converted = self.records.restart().is_some_and(Restart::has_converted);
        if (task.may_convert() || has_converted) && !self.records.is_uncountable() {
            self.delete_conversions().await;
        }
        result
    }
}

/// Extends the consent that a refusal asks for, so that one flag allows the next attempt.
pub(super) fn with_consent_to_miss_writes(mut objection: Objection) -> Objection {
    if let Objection::WouldLose { consent, .. } = &mut objection {
        consent.models.insert(REPLICATED_WRITES.to_owned());
    }
    objection
}

//! The steps before the stop: the rehearsal while the node serves, and the decision after its drain.
//!
//! | Step | The database counts its data | It cannot |
//! |---|---|---|
//! | `rehearse` | Asks `decide`, and records what the trials showed | Checks that the restore is possible |
//! | `protect` | Shuts clients out, asks `decide`, and records the result as `Pending` | Records the restore of a `--back-up-data` copy, if any |
//!
//! Neither step stops the database or begins a restore, so a refusal leaves the data as it is. They
//! change live files only to complete a restore that a crash interrupted.

use std::collections::BTreeSet;

use super::copies::check_room;
use super::host::{DataHost, Process, Sampling};
use super::preconditions::remarks;
use super::questions::{answer, run_trial};
use super::step::Step;
use crate::data::decision::{RestoreChoice, choose_restore, decide};
use crate::data::evidence::{Facts, Live, Stage};
use crate::data::records::{Origin, Pending, Phase, Records, Restart};
use crate::data::values::{CopyId, DataTask, Fence, Files, Finding, Hold, Start, Trial, Unknown};
use crate::plans::data_policy::REPLICATED_WRITES;

/// The result of a step that allows the restart.
#[derive(Debug, Default)]
pub struct Prepared {
    /// `verify` must follow.
    pub is_checked: bool,
    pub findings: Vec<Finding>,
}

/// Finds out, while the node serves, whether the task would be refused.
pub async fn rehearse(host: &mut impl DataHost, task: &DataTask) -> Result<Prepared, Hold> {
    let mut step = Step::load(host).await?;
    let stored = step.records.clone();
    let result = step.rehearse(task).await;
    step.conclude(&stored, task, result).await
}

/// Shuts clients out, decides what happens to the data, and records that for `before_start`.
pub async fn protect(host: &mut impl DataHost, task: &DataTask) -> Result<Prepared, Hold> {
    let mut step = Step::load(host).await?;
    let stored = step.records.clone();
    let result = step.protect(task).await;
    step.conclude(&stored, task, result).await
}

impl<H: DataHost> Step<'_, H> {
    async fn rehearse(&mut self, task: &DataTask) -> Result<Prepared, Hold> {
        // The results of an earlier rehearsal must not be reused.
        self.records.rehearsed = None;
        self.records.readable = None;
        self.records.file_history.cleared = None;
        let process = self.begin(task).await?;
        if self.records.is_uncountable {
            return self.rehearse_uncountable(task).await;
        }
        self.try_fence(task).await?;
        let mut facts = self.observe(task, process, Sampling::Once).await?;
        facts.stage = Stage::Rehearsal;
        let (carried, facts) = self.export_memory(facts).await?;
        let mut findings = remarks(&facts);
        findings.extend(carried);
        if !matches!(facts.live.failure(), Some(Unknown::NoResponse { .. })) {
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
        let (files, verified) = (facts.files(), self.records.writer.unwrap_or(facts.writer));
        match (answer(self.host, facts, decide).await, write_refusal) {
            (Err(Hold::NotRehearsed(Unknown::NotCountable)), _) if may_go_unchecked => {
                // Any binary without routes fails a whole trial, so the verified one is tried alone.
                match run_trial(self.host, task, &Trial::new(&files, &[verified])).await {
                    Err(Unknown::NotCountable) => self.records.is_uncountable = true,
                    Err(why) => return Err(Hold::NotRehearsed(why)),
                    Ok(_) => return Err(Hold::NotRehearsed(Unknown::NotCountable)),
                }
                self.rehearse_uncountable(task).await
            }
            (Err(hold), Some(_)) => Err(with_consent_to_miss_writes(hold)),
            (Err(hold), None) | (Ok(_), Some(hold)) => Err(hold),
            (Ok((mut start, facts)), None) => {
                findings.append(&mut start.findings);
                self.record_rehearsal(&facts, start);
                Ok(Prepared {
                    is_checked: true,
                    findings,
                })
            }
        }
    }

    /// Records what the trials showed, so that the drained node need not repeat them.
    fn record_rehearsal(&mut self, facts: &Facts, start: Start) {
        let task = &facts.task;
        // The refusal concerned an earlier plan, and must not add its flags to the advice for this one.
        if !task.is_rollback && !task.policy.rehearse_only && task.target != facts.writer {
            self.records.refused_rollback = None;
        }
        self.record_other_files(facts, &start);
        self.records.rehearsed = start.survivors.map(|survivors| (task.target, survivors));
        self.records.readable = start.readable.map(|it| ([task.target, facts.writer], it));
    }

    async fn protect(&mut self, task: &DataTask) -> Result<Prepared, Hold> {
        let process = self.begin(task).await?;
        if self.records.is_uncountable {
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
        Ok(Prepared {
            is_checked: true,
            findings,
        })
    }

    /// An automatic rollback is never refused for this. Its listener then shuts no client out.
    async fn try_fence(&mut self, task: &DataTask) -> Result<(), Unknown> {
        match task.policy.recovery {
            true => Ok(()),
            false => self.host.try_fence().await,
        }
    }

    /// Records `start` as the work to do once the database has stopped.
    fn record_decision(&mut self, facts: &Facts, start: Start, fence: Option<Fence>) {
        self.record_other_files(facts, &start);
        let (records, task) = (&mut self.records, &facts.task);
        if let Some(survivors) = start.survivors.clone() {
            records.rehearsed = Some((task.target, survivors));
        }
        // An automatic rollback has no consent of its own, and inherits this from the plan.
        if !task.policy.recovery {
            records.may_miss_writes = task.policy.accepts(REPLICATED_WRITES);
        }
        let mut restart = restart_for(records.restart.take(), facts, fence.clone());
        let accepted = task.policy.accepted(&facts.layout.in_other_files);
        restart.accepted.extend(accepted);
        restart.task = task.clone();
        restart.pending = Some(Pending::new(start, fence));
        records.clear_refusal(task, restart.last_binary());
        records.restart = Some(restart);
    }

    async fn rehearse_uncountable(&mut self, task: &DataTask) -> Result<Prepared, Hold> {
        self.uncountable_restore(task).await?;
        Ok(Prepared::default())
    }

    async fn protect_uncountable(&mut self, task: &DataTask) -> Result<Prepared, Hold> {
        let copy = self.uncountable_restore(task).await?;
        // Without counts, an earlier attempt has left nothing to compare with.
        // `HalfRestored` stays until its repair begins, because this attempt may be withdrawn.
        // `begin` has run `require_repair`, so that phase lacks a `copy` only if no repair is possible.
        if copy.is_none() || !self.records.is_half_restored() {
            self.records.restart = None;
        }
        if let Some(copy) = &copy {
            let restart = self.records.plan_whole_restore(task, copy);
            if let Process::Running(binary) = self.host.process().await? {
                // The copy of the replaced files is labelled with the binary that wrote them.
                restart.origin.binary = binary;
            }
        }
        Ok(Prepared {
            is_checked: copy.is_some(),
            findings: Vec::new(),
        })
    }

    /// Returns the copy that the task restores. A database without counts has no known models, so
    /// only a `--back-up-data` copy qualifies. `host_machine::data_loss::rollback_loses_writes` keeps
    /// an automatic rollback from discarding writes with it.
    async fn uncountable_restore(&mut self, task: &DataTask) -> Result<Option<CopyId>, Hold> {
        let copies = match task.is_rollback && task.policy.restore_copy.is_none() {
            true => self.host.copies().await?,
            false => Vec::new(),
        };
        match choose_restore(task, &copies) {
            RestoreChoice::Nothing | RestoreChoice::UnreadableModels => Ok(None),
            RestoreChoice::NamedModels(_) => Err(Hold::NothingToRestore {
                restorable: BTreeSet::new(),
            }),
            RestoreChoice::WholeCopy(copy) => {
                check_room(self.host, &self.records, 1).await?;
                Ok(Some(copy))
            }
        }
    }

    /// Completes an interrupted restore, and finds out whether the database can count its data.
    /// During a restart the process is not asked, because it may be an unverified binary.
    async fn begin(&mut self, task: &DataTask) -> Result<Process, Hold> {
        let process = self.host.process().await?;
        self.finish_restores().await?;
        self.require_repair(task).await?;
        if self.records.restart.is_none()
            && let Some(is_countable) = self.host.is_countable().await
        {
            self.records.is_uncountable = !is_countable && self.records.may_go_unchecked();
        }
        Ok(process)
    }

    /// Stores the records, with the reason why a rollback was refused, and deletes unused conversions.
    async fn conclude(
        &mut self,
        stored: &Records,
        task: &DataTask,
        result: Result<Prepared, Hold>,
    ) -> Result<Prepared, Hold> {
        if let Some(hold) = result.as_ref().err().filter(|_| task.is_rollback) {
            self.records.refused_rollback = Some(hold.clone());
        }
        if self.records != *stored
            && let Err(why) = self.store().await
        {
            // A refusal takes precedence over the failure to store it.
            return result.and(Err(why.into()));
        }
        // A restart after an unverified conversion also converts. A conversion is
        // derived from files that still exist, and stays if the stored restart needs it.
        if (task.may_convert() || self.records.has_converted()) && !self.records.is_uncountable {
            self.delete_conversions().await;
        }
        result
    }
}

/// Returns the restart that this attempt belongs to.
fn restart_for(earlier: Option<Restart>, facts: &Facts, fence: Option<Fence>) -> Restart {
    let origin = Origin {
        binary: facts.writer,
        refused_login: facts.live.failure().is_some_and(|why| why.is_login()),
        reading: facts.counted().map(|live| (live.clone(), fence)),
        copy: None,
    };
    let mut fresh = Restart::new(origin, facts.task.clone());
    match earlier {
        // Unverified data must never become the origin, or its losses would go unnoticed.
        Some(earlier) if earlier.phase() != Phase::NotStarted => earlier,
        // The earlier attempt stopped the database after counting it.
        Some(earlier) if facts.live == Live::Stopped => {
            fresh.origin.reading = earlier.origin.reading;
            fresh.accepted = earlier.accepted;
            fresh
        }
        // The verified binary may have served since an earlier attempt, so the new count applies.
        Some(_) | None => fresh,
    }
}

/// Extends the consent that a refusal asks for, so that one flag allows the next attempt.
fn with_consent_to_miss_writes(mut hold: Hold) -> Hold {
    if let Hold::WouldLose { consent, .. } = &mut hold {
        consent.models.insert(REPLICATED_WRITES.to_owned());
    }
    hold
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::digest::Digest;
    use crate::data::evidence::facts::tests::stopped_node;
    use crate::data::values::reading::Reading;

    #[test]
    fn origin_is_renewed_only_before_a_start() {
        let [old, new] = ["old", "new"].map(|name| Digest::of(name.as_bytes()));
        let counted_at = |fence: &str| Some((Reading::default(), Some(Fence(fence.to_owned()))));
        let counted = || Live::Counted(Reading::default());
        for (started, live, binary, reading) in [
            (Some(new), counted(), old, counted_at("then")),
            (Some(new), Live::Stopped, old, counted_at("then")),
            (None, Live::Stopped, new, counted_at("then")),
            (None, counted(), new, counted_at("now")),
        ] {
            let mut earlier = Restart::new(Origin::uncounted(old), DataTask::recovery(new));
            earlier.started = started;
            earlier.origin.reading = counted_at("then");
            let facts = Facts {
                live,
                ..stopped_node(new)
            };
            let origin = restart_for(Some(earlier), &facts, Some(Fence("now".to_owned()))).origin;
            assert_eq!((origin.binary, origin.reading), (binary, reading));
        }
    }
}

//! Prepares the restart of an *uncountable* database: one whose API cannot count its records.
//!
//! Such a database's data cannot be compared before and after a restart, so the data checks are off. One
//! job remains. `roll --back-up-data` copies the whole data directory during an update, and the rollback of
//! that update restores the copy. All writes since the copy are then lost, so the operator must accept that
//! loss.
//!
//! If an earlier attempt was interrupted while it restored that copy, the recorded restart marks the data
//! files as *half restored*: a mix of the copy and the newer files.

use std::collections::BTreeSet;

use aegis_updates_model::data::{
    Action, Amount, Consent, CopyId, DataError, DataTask, Loss, Objection, Trial,
};
use aegis_updates_model::plans::data_policy::OTHER_FILES;

use super::Prepared;
use crate::data::decision::{RestoreChoice, choose_restore};
use crate::data::procedure::host::{DataHost, Process};
use crate::data::procedure::questions::run_trial;
use crate::data::procedure::step::Step;

impl<H: DataHost> Step<'_, H> {
    /// Records that the database is uncountable, if a second trial confirms it. Otherwise refuses the task.
    ///
    /// The caller's trial could not count, but it included the new release, which alone may be the cause. A
    /// faulty release must not turn the checks off. This function therefore runs `verified_alone`, a trial
    /// of only the binary that the node is known to work with.
    pub(super) async fn confirm_uncountable(
        &mut self,
        task: &DataTask,
        verified_alone: &Trial,
    ) -> Result<(), Objection> {
        match run_trial(self.host, task, verified_alone).await {
            Err(DataError::NotCountable) => self.records.record_countable(false),
            Err(why) => return Err(Objection::NotRehearsed(why)),
            // The binary in `verified_alone` can count, so the new release caused the failure.
            Ok(_) => return Err(Objection::NotRehearsed(DataError::NotCountable)),
        }
        Ok(())
    }

    /// Runs before the drain, so that a task that `copy_to_restore` refuses fails while the node still
    /// serves.
    pub(super) async fn rehearse_uncountable(
        &mut self,
        task: &DataTask,
    ) -> Result<Prepared, Objection> {
        self.copy_to_restore(task).await?;
        Ok(Prepared::default())
    }

    /// Runs after the drain. If the task restores a `--back-up-data` copy, records that the restore must
    /// precede the start. Otherwise the restart proceeds without data checks.
    pub(super) async fn protect_uncountable(
        &mut self,
        task: &DataTask,
    ) -> Result<Prepared, Objection> {
        // A passed rehearsal must leave an earlier refusal in place. Another node can still fail the plan,
        // and the next suggested rollback must then accept the losses of both.
        self.records.supersede_refusal(task);
        let Some(copy) = self.copy_to_restore(task).await? else {
            // There is nothing to restore or to compare, so drop any earlier restart. If that left the files
            // half restored, no repair is possible: `require_repair` lets this task through only if the
            // partly restored copy is gone.
            self.records.drop_restart();
            return Ok(Prepared::default());
        };
        // Drop an earlier restart, unless it left the files half restored. This task may be cancelled before
        // its own restore begins, and the host must then still know that the files are mixed.
        if !self.records.is_half_restored() {
            self.records.drop_restart();
        }
        let running = match self.host.observe_process().await? {
            Process::Running(binary) => Some(binary),
            Process::Stopped { .. } => None,
        };
        self.records.plan_whole_restore(task, &copy, running);
        Ok(Prepared {
            is_checked: true,
            findings: Vec::new(),
        })
    }

    /// Returns the `--back-up-data` copy that the task restores, if any. Fails if the operator has not
    /// accepted the resulting loss, or if the disk lacks room. Also fails if the task has `--restore-copy`,
    /// which restores selected kinds of data (*models*), because the host does not know which of this
    /// database's files belong to which model.
    async fn copy_to_restore(&mut self, task: &DataTask) -> Result<Option<CopyId>, Objection> {
        let copies = if task.is_rollback && task.policy.restore_copy.is_none() {
            self.host.copies().await?
        } else {
            Vec::new()
        };
        match choose_restore(task, &copies) {
            // `UnreadableModels` is a rollback without a `--back-up-data` copy. It would restore the models
            // that the old binary cannot read. Only record counts can identify those, so here it restores
            // nothing.
            RestoreChoice::Nothing | RestoreChoice::UnreadableModels => Ok(None),
            RestoreChoice::NamedModels(_) => Err(Objection::NothingToRestore {
                restorable: BTreeSet::new(),
            }),
            RestoreChoice::WholeCopy(copy) => {
                require_consent(task)?;
                // The host saves the current files before the restore replaces them, so the disk needs room
                // for one more copy.
                self.check_room(1, None).await?;
                Ok(Some(copy))
            }
        }
    }
}

/// Refuses the restore unless the operator has passed `--accept-loss other-files`. That name stands for the
/// files that belong to no known model, which here means every file. The option is required even if nothing
/// would be lost, because without counts the host cannot tell whether clients have written since the copy.
///
/// An automatic rollback (`recovery`) needs no such option. The host starts one only if it has established
/// in `host_machine::data_loss::rollback_loses_writes` that no client can have written since the copy.
fn require_consent(task: &DataTask) -> Result<(), Objection> {
    if !task.policy.recovery
        && let Err(consent) = Consent::check_model(&task.policy, OTHER_FILES)
    {
        let changes = Amount::Changes {
            now: None,
            copy: None,
            unread: Vec::new(),
        };
        return Err(Objection::WouldLose {
            action: Action::Rollback,
            losses: vec![Loss::new(OTHER_FILES, changes)],
            consent,
            login: None,
            is_only_in_memory: false,
        });
    }
    Ok(())
}

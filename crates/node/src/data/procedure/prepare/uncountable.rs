//! The steps before the stop for an *uncountable* database: one whose API cannot count its records.
//!
//! Its data cannot be compared before and after a restart, so the data checks are off. One job remains.
//! If the update was made with `roll --back-up-data`, its rollback restores that copy of the whole data
//! directory, and the operator must accept the loss of all later writes.
//!
//! A *task* is the update, restart or rollback that is being prepared. `self.records` is the stored state
//! of the data checks, which includes a record of the restart in progress.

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
    /// Checks whether the database is uncountable, and records that if so. Otherwise it refuses the task.
    ///
    /// The caller has run a *trial*, which starts the old and new binaries on a scratch copy, and that
    /// trial could not count. The new release alone may be the cause, and such a release must not turn the
    /// checks off. This function therefore runs `verified_alone`, a trial of only the last verified binary.
    pub(super) async fn confirm_uncountable(
        &mut self,
        task: &DataTask,
        verified_alone: &Trial,
    ) -> Result<(), Objection> {
        match run_trial(self.host, task, verified_alone).await {
            Err(DataError::NotCountable) => self.records.record_countable(false),
            Err(why) => return Err(Objection::NotRehearsed(why)),
            // The verified binary can count, so another binary caused the failure.
            Ok(_) => return Err(Objection::NotRehearsed(DataError::NotCountable)),
        }
        Ok(())
    }

    /// Finds out, while the node serves, whether the task would be refused.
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
        let Some(copy) = self.copy_to_restore(task).await? else {
            // Forget any earlier attempt at this restart, because there are no counts to compare. If that
            // attempt left the files half restored, they cannot be repaired: `require_repair` would have
            // refused this task if the copy for the repair still existed.
            self.records.drop_restart();
            return Ok(Prepared::default());
        };
        // Forget an earlier attempt here too, unless it left the files half restored. That fact must stay
        // recorded until the new restore begins, because this task may still be cancelled before the stop.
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
    /// accepted the resulting loss, or if the disk lacks room. Also fails if the task restores single kinds
    /// of data (*models*), because the host does not know which of this database's files belong to which
    /// model.
    async fn copy_to_restore(&mut self, task: &DataTask) -> Result<Option<CopyId>, Objection> {
        // An operator's new task replaces the stored refusal of an earlier rollback.
        self.records.supersede_refusal(task);
        let copies = match task.is_rollback && task.policy.restore_copy.is_none() {
            true => self.host.copies().await?,
            false => Vec::new(),
        };
        match choose_restore(task, &copies) {
            // A normal rollback would restore the models that its binary cannot read, which takes counts to
            // find.
            RestoreChoice::Nothing | RestoreChoice::UnreadableModels => Ok(None),
            RestoreChoice::NamedModels(_) => Err(Objection::NothingToRestore {
                restorable: BTreeSet::new(),
            }),
            RestoreChoice::WholeCopy(copy) => {
                require_consent(task)?;
                // The files that the restore replaces are copied first.
                self.check_room(1, None).await?;
                Ok(Some(copy))
            }
        }
    }
}

/// Refuses the restore unless the operator has passed `--accept-loss other-files`. For this database, that
/// option covers every file. It is always required, because nothing shows whether clients have written
/// since the copy.
///
/// An automatic rollback (`recovery`) is exempt, because the host requests one only if no client can have
/// written since the copy. `host_machine::data_loss::rollback_loses_writes` checks that.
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

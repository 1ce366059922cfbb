//! The steps before the stop for an *uncountable* database: one whose API cannot count its records.
//!
//! Its data cannot be compared before and after a restart, so the data checks are off. One job remains.
//! If the update was made with `roll --back-up-data`, its rollback restores that copy of the whole data
//! directory, and the operator must accept the loss of all later writes.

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
    /// Records that the database is uncountable if its current binary is, and refuses the task otherwise.
    ///
    /// The caller's trial (a run of binaries on a scratch copy) could not count. Any of its binaries may
    /// be the cause, and a new release that has lost its counts must not turn the checks off.
    /// `verified_alone` therefore runs only the last verified binary.
    pub(super) async fn confirm_uncountable(
        &mut self,
        task: &DataTask,
        verified_alone: &Trial,
    ) -> Result<(), Objection> {
        match run_trial(self.host, task, verified_alone).await {
            Err(DataError::NotCountable) => self.records.record_countable(false),
            Err(why) => return Err(Objection::NotRehearsed(why)),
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

    /// Records, after the drain, the restore that must precede the start, if there is one.
    pub(super) async fn protect_uncountable(
        &mut self,
        task: &DataTask,
    ) -> Result<Prepared, Objection> {
        let Some(copy) = self.copy_to_restore(task).await? else {
            // Without counts, an earlier attempt has left nothing to compare with. If it left the files
            // half restored, `require_repair` has already found that no repair is possible.
            self.records.drop_restart();
            return Ok(Prepared::default());
        };
        // Half-restored files stay recorded until their repair begins, because this attempt may still be
        // withdrawn.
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

    /// Returns the `--back-up-data` copy that the task restores, if any. Fails if the task names single
    /// kinds of data to restore, because the host knows none of this database.
    async fn copy_to_restore(&mut self, task: &DataTask) -> Result<Option<CopyId>, Objection> {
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
                require_consent(task)?;
                // The files that the restore replaces are copied first.
                self.check_room(1, None).await?;
                Ok(Some(copy))
            }
        }
    }
}

/// Refuses the restore without `--accept-loss other-files`, which here covers every file. Nothing shows
/// that clients have left them unchanged.
///
/// An automatic rollback (`recovery`) is exempt. The host requests none once clients may have written: see
/// `host_machine::data_loss::rollback_loses_writes`.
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

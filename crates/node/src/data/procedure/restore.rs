//! Carries out the restores that were decided for a start, while the database is stopped.
//!
//! A *restore* replaces the files of some *models* (kinds of data), or all files, with those of a saved
//! copy of the data directory. The order of the steps makes a crash of the daemon harmless:
//!
//! 1. Check that every source copy exists. Nothing has changed yet.
//! 2. Copy the live files. A repeat uses the same copy.
//! 3. Record the restores. No binary may start until they have completed.
//! 4. Replace the files.
//! 5. If the source was made by `roll --back-up-data`, delete it.
//!
//! After a crash, the next data check calls `finish_restores`, which repeats steps 4 and 5.

use aegis_updates_model::data::{
    CopyId, CopyInfo, DataError, DataTask, Finding, Objection, Restore, Start,
};

use super::copies::whole_copy_of;
use super::host::{DataHost, Process};
use super::save::Purpose;
use super::step::Step;
use crate::data::decision::{RestoreChoice, choose_restore};
use crate::data::records::{Pending, Restart, RestoresEnd};

impl<H: DataHost> Step<'_, H> {
    /// Runs all five steps. The database must be stopped.
    pub(super) async fn save_and_restore(
        &mut self,
        task: &DataTask,
        pending: Pending,
        purpose: Purpose<'_>,
    ) -> Result<(), Objection> {
        // Once it is recorded, a restore without a source would block every start for good.
        for Restore { copy, .. } in &pending.start.restores {
            if self.host.copies().await?.iter().all(|it| it.id != *copy) {
                return Err(Objection::NoSuchCopy(copy.clone()));
            }
        }
        let start = pending.start.clone();
        let saved = self.save(task, pending, purpose).await?;
        let replaced = saved.as_ref().map(|(copy, _)| copy);
        for restore in &start.restores {
            if let Some(finding) = self.describe(restore, replaced.cloned()).await? {
                self.records.add_finding(finding);
            }
        }
        // Keep the copy of what the operator agreed to lose, in case that was a mistake. If an earlier
        // attempt's copy has those records instead, `verify` retains that one.
        if let Some(copy) = replaced
            && self.may_discard_records(task, &start)
        {
            self.records.retain_replaced(copy, self.host.unix_ms());
        }
        self.records.record_start(saved, self.host.fence())?;
        self.store().await?;
        Ok(self.finish_restores().await?)
    }

    /// Whether the start may discard stored records with the operator's consent. Consent for the models in
    /// memory does not count, because no copy holds them.
    fn may_discard_records(&self, task: &DataTask, start: &Start) -> bool {
        let in_memory = self.host.layout().in_memory;
        let accepts_stored_loss = !task.policy.accept_loss.is_subset(&in_memory);
        let replaces_data = task.is_rollback || !start.restores.is_empty();
        start.restores_backup || (replaces_data && accepts_stored_loss)
    }

    /// Returns the operator's note about a restore, unless it changes no model's files. `replaced` is the
    /// copy of the files from before the restore.
    async fn describe(
        &mut self,
        restore: &Restore,
        replaced: Option<CopyId>,
    ) -> Result<Option<Finding>, DataError> {
        let from = restore.copy.clone();
        let models = match &restore.models {
            Some(models) => models.clone(),
            // Every file is restored, so the note names the models that differ.
            None => &self.host.changed_models(&from).await? & &self.host.layout().restorable,
        };
        // Such a copy holds current data, which was exported in a form that an older binary reads.
        if from.is_converted() {
            return Ok(Some(Finding::Converted { models }));
        }
        Ok((!models.is_empty()).then_some(Finding::Restored {
            models,
            from,
            replaced,
        }))
    }

    /// Runs the restores that were recorded and have not completed (steps 4 and 5).
    /// On success, none of them delays a start any more.
    pub(super) async fn finish_restores(&mut self) -> Result<(), DataError> {
        let is_due = |it: &&Restart| !it.is_restored() || it.restores_backup();
        let Some(restart) = self.records.restart().filter(is_due) else {
            return Ok(());
        };
        let (restores, end) = match self.host.observe_process().await? {
            Process::Stopped { .. } => (restart.unfinished().to_vec(), RestoresEnd::Completed),
            // An operator has forced a start, and files must not change under a running database.
            Process::Running(_) => (Vec::new(), RestoresEnd::Abandoned),
        };
        let mut cancelled = Vec::new();
        for restore in &restores {
            if self.host.allows_restore(&restore.copy) {
                self.replace_files(restore).await?;
                continue;
            }
            // A database with its own replication log must not get older files: it would lack entries
            // that it has acknowledged. The binary then starts on the files that the decision meant to
            // replace, and only the checks after the start, if the node has them, guard the data.
            cancelled.push(&restore.copy);
            if let Some(undo) = undo_of(restore, &self.host.copies().await?) {
                self.replace_files(&undo).await?;
            }
        }
        for copy in cancelled {
            self.records.cancel_restores_from(copy)?;
        }
        let restored_backup = self.records.end_restores(end)?;
        self.store().await?;
        match restored_backup {
            // The next rollback would otherwise restore it again.
            Some(copy) => self.host.delete(&copy).await,
            None => Ok(()),
        }
    }

    /// If the restore of a `--back-up-data` copy was cut short, refuses every task that does not repeat it.
    /// The checks would otherwise compare the mixed files with themselves, pass, and then delete the copy
    /// that repairs them.
    ///
    /// Without that copy no repair is possible, so every task may proceed. The caller runs
    /// `finish_restores` first, and stores the records after a refusal.
    pub(super) async fn require_repair(&mut self, task: &DataTask) -> Result<(), Objection> {
        let Some(restart) = self.records.restart().filter(|it| it.is_half_restored()) else {
            return Ok(());
        };
        let Some(copy) = whole_copy_of(self.host, restart.last_binary()).await? else {
            return Ok(());
        };
        if let RestoreChoice::WholeCopy(_) = choose_restore(task, &self.host.copies().await?) {
            return Ok(());
        }
        // The message advises deleting the copy, which the host refuses while the restart needs it.
        self.records.release_copy(&copy)?;
        Err(Objection::Failed(DataError::unavailable(format!(
            "copy {copy} is only partly restored. Run `aegis-updates rollback` to complete the restore. \
             To keep the mixed files instead, run `aegis-updates node delete-copy NODE {copy}` and try again"
        ))))
    }

    /// Runs one restore. On a full disk, it deletes the copies that are not needed, and tries once more.
    async fn replace_files(&mut self, restore: &Restore) -> Result<(), DataError> {
        let (copy, models) = (&restore.copy, restore.models.as_ref());
        match self.host.restore(copy, models).await {
            Err(why) if why.is_disk_full() && self.delete_spare(None).await? => {
                self.host.restore(copy, models).await
            }
            result => result,
        }
    }
}

/// Returns the restore that undoes a forbidden one, which may have begun while it was still allowed.
///
/// Before the restore of a `--back-up-data` copy `X`, step 2 saves the live files as `replaced-X`. Putting
/// those back gives the database its whole replication log. Without that copy, there is nothing to undo.
///
/// If one plan made and restored `X` twice, `replaced-X` dates from the first time, and this returns to
/// those older files. The newer ones are not lost: step 2 has kept them in a numbered copy.
fn undo_of(restore: &Restore, copies: &[CopyInfo]) -> Option<Restore> {
    let saved = copies.iter().find(|it| it.id == restore.copy.replaced())?;
    Some(Restore::everything(&saved.id))
}

#[cfg(test)]
mod tests {
    use aegis_updates_model::data::copy::CopyKind;

    use super::*;

    #[test]
    fn cancelled_restore_puts_back_only_the_files_that_it_replaced() {
        let source = CopyId::numbered(1);
        for (id, is_restored) in [
            (source.clone(), false),
            (CopyId::numbered(2).replaced(), false),
            (source.replaced(), true),
        ] {
            let expected = is_restored.then(|| Restore::everything(&id));
            let copy = CopyInfo {
                id,
                kind: CopyKind::Replaced,
                binary: None,
                created_unix_ms: 0,
                bytes: 0,
            };
            assert_eq!(undo_of(&Restore::everything(&source), &[copy]), expected);
        }
    }
}

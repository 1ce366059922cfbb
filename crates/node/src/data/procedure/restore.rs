//! Restores data files before a binary starts, while the database is stopped. The data decision has already
//! chosen the restores, and passes them in a `Start`.
//!
//! A *restore* replaces the files of some models, or all files, with those of a copy. A *backup* is the copy
//! that `roll --back-up-data` makes. A rollback restores all of it, and so deliberately discards every later
//! write. The order of the steps makes a crash of the daemon harmless:
//!
//! 1. Check that every source copy exists. Nothing has changed yet.
//! 2. Save the live files as a new copy. If this step is repeated after a crash, it reuses that copy.
//! 3. Record the restores. No binary may start until they have completed.
//! 4. Replace the files.
//! 5. If the source is a backup, delete it.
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
use crate::data::records::{Pending, RestoresEnd};

impl<H: DataHost> Step<'_, H> {
    /// Runs all five steps for `pending`, the start that has been decided, with its restores. `purpose` is
    /// why the binary is started, such as a rollback. The database must be stopped.
    pub(super) async fn save_and_restore(
        &mut self,
        task: &DataTask,
        pending: Pending,
        purpose: Purpose<'_>,
    ) -> Result<(), Objection> {
        // No binary may start until a recorded restore has completed, so recording one whose source is
        // missing would block every start permanently.
        for Restore { copy, .. } in &pending.start.restores {
            if self.host.copies().await?.iter().all(|it| it.id != *copy) {
                return Err(Objection::NoSuchCopy(copy.clone()));
            }
        }
        let start = pending.start.clone();
        let saved = self.save(task, pending, purpose).await?;
        let replaced = saved.as_ref().map(|(copy, _)| copy);
        for restore in &start.restores {
            if let Some(finding) = self.restore_finding(restore, replaced.cloned()).await? {
                self.records.add_finding(finding);
            }
        }
        // The copy from step 2 (`replaced`) holds the data that the operator has agreed to lose. Protect it
        // from early deletion, in case that consent was a mistake. In a retry, that data may instead be in
        // the first attempt's copy, which the verification after the start protects.
        if let Some(copy) = replaced
            && self.may_discard_records(task, &start)
        {
            self.records.retain_replaced(copy, self.host.unix_ms());
        }
        self.records.record_start(saved, self.host.fence())?;
        self.store().await?;
        Ok(self.finish_restores().await?)
    }

    /// Whether this start may discard stored data with the operator's consent. Consent (`--accept-loss`)
    /// for a model that exists only in memory does not count, because no copy holds such a model.
    fn may_discard_records(&self, task: &DataTask, start: &Start) -> bool {
        let in_memory = self.host.layout().in_memory;
        let accepts_stored_loss = !task.policy.accept_loss.is_subset(&in_memory);
        let replaces_data = task.is_rollback || !start.restores.is_empty();
        start.restores_backup || (replaces_data && accepts_stored_loss)
    }

    /// Returns the operator's note about a restore, unless it changes no model's files. `replaced` is the
    /// copy of the files from before the restore.
    async fn restore_finding(
        &mut self,
        restore: &Restore,
        replaced: Option<CopyId>,
    ) -> Result<Option<Finding>, DataError> {
        let from = restore.copy.clone();
        let models = match &restore.models {
            Some(models) => models.clone(),
            // Every file is restored, so the note names the models that differ.
            None => {
                let changed = self.host.changed_models(&from).await?;
                &changed & &self.host.layout().restorable
            }
        };
        // A converted copy is not an earlier state. It holds the current data, exported in a form that
        // an older binary reads.
        if from.is_converted() {
            return Ok(Some(Finding::Converted { models }));
        }
        if models.is_empty() {
            return Ok(None);
        }
        Ok(Some(Finding::Restored {
            models,
            from,
            replaced,
        }))
    }

    /// Runs the restores that were recorded and have not completed (steps 4 and 5), and stores the result.
    /// It skips a restore if the database is already running, or if the host forbids that restore. Either
    /// way, the restore is no longer pending afterwards.
    pub(super) async fn finish_restores(&mut self) -> Result<(), DataError> {
        let Some(restart) = self.records.restart() else {
            return Ok(());
        };
        // A completed restore of a backup continues below, because step 5 may still be due.
        if restart.is_restored() && !restart.restores_backup() {
            return Ok(());
        }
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
            // The host forbids every restore for a database that has its own replication log, such as etcd.
            // With older files, that database would lack log entries that it has acknowledged. Cancel the
            // restore, and undo any part that has already run. The binary then starts on the files from
            // before the restore.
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
            // Delete a restored backup, or the next rollback would restore it again.
            Some(copy) => self.host.delete(&copy).await,
            None => Ok(()),
        }
    }

    /// Refuses `task` if the restore of a backup was interrupted, and `task` would not repeat that restore.
    ///
    /// The live files are then a mix of two states. The data checks would take that mix for the correct
    /// data, pass, and delete the only copy that can repair it. If that copy is already gone, no repair
    /// is possible, so every task may proceed.
    ///
    /// The caller runs `finish_restores` first, and stores the records after a refusal.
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
        // The message below suggests `delete-copy`, but the host does not delete a copy that a restart
        // uses. Remove the copy from this restart's list, so that the command works.
        self.records.release_copy(&copy)?;
        Err(Objection::Failed(DataError::unavailable(format!(
            "copy {copy} is only partly restored. Run `aegis-updates rollback` to complete the restore. \
             To keep the mixed files instead, run `aegis-updates node delete-copy NODE {copy}` and try again"
        ))))
    }

    /// Runs one restore. On a full disk, it deletes the copies that are not needed, and tries once more.
    async fn replace_files(&mut self, restore: &Restore) -> Result<(), DataError> {
        let copy = &restore.copy;
        let models = restore.models.as_ref();
        match self.host.restore(copy, models).await {
            Err(why) if why.is_disk_full() && self.delete_spare(None).await? => {
                self.host.restore(copy, models).await
            }
            result => result,
        }
    }
}

/// Returns the restore that undoes a forbidden `restore`. An earlier daemon process may have allowed that
/// restore and run a part of it.
///
/// Before the restore of a backup `X`, step 2 saves the live files as `replaced-X`.
/// Restoring `replaced-X` gives the database its whole replication log back. If there is no such copy,
/// this returns `None`.
///
/// If one plan restores `X` twice, `replaced-X` still holds the files from before the first restore,
/// and the database returns to those. The files from before the second restore are not lost: step 2 has
/// saved them in a separate, numbered copy.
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

//! Carries out a decision. It chooses nothing, and its order makes a crash harmless:
//!
//! | Step | After a crash |
//! |---|---|
//! | 1. Check that every source exists | Nothing has changed |
//! | 2. Copy the live files | The repeat uses the same copy |
//! | 3. Store the restores as `unfinished` | No binary starts until they have completed |
//! | 4. Replace the files, and clear `unfinished` | The next step repeats the restores |
//! | 5. Delete a restored `--back-up-data` copy | The phase is still `Replaced`, so the next step deletes it |
//!
//! Step 4 cancels a restore that `DataHost::allows_restore` forbids, so the database keeps its files.
//!
//! What keeps the copy of step 2:
//!
//! | Mark | Protects it from | Until |
//! |---|---|---|
//! | `Origin::copy` | Nothing. It names the files that `verify` compares with | |
//! | `Restart::saved` | Expiry, `delete_spare` and an operator's deletion | The restart ends, or `require_repair` offers the deletion |
//! | `Records::retained` | `expire_unusable` and `delete_spare` | Its recorded time, if it has one |
//! | An ID without a number, such as `replaced-X` | `delete_spare` | It expires |

use super::copies::{delete_spare, whole_copy_of};
use super::host::{DataHost, Process};
use super::save::Purpose;
use super::step::Step;
use crate::data::decision::{RestoreChoice, choose_restore};
use crate::data::records::{Pending, Phase, Restart};
use crate::data::values::{CopyId, CopyInfo, DataTask, Finding, Hold, Restore, Start, Unknown};

impl<H: DataHost> Step<'_, H> {
    /// Runs all five steps. The database must be stopped.
    pub(super) async fn save_and_restore(
        &mut self,
        mut restart: Restart,
        pending: Pending,
        purpose: Purpose<'_>,
    ) -> Result<(), Hold> {
        // Once it is recorded, a restore without a source would block every start for good.
        for Restore { copy, .. } in &pending.start.restores {
            if self.host.copies().await?.iter().all(|it| it.id != *copy) {
                return Err(Hold::NoSuchCopy(copy.clone()));
            }
        }
        let saved = self.save(&restart, &pending, purpose).await?;
        let start = pending.start;
        for restore in &start.restores {
            let replaced = saved.as_ref().map(|(copy, _)| copy.clone());
            let finding = self.describe(restore, replaced).await?;
            restart.findings.extend(finding);
        }
        if let Some((copy, fence)) = saved {
            if restart.needs_origin_copy() {
                restart.origin.copy = Some((copy.clone(), fence));
            }
            // After a return to the origin, this copy adds only what an unverified binary did without
            // clients, so the restart does not need it.
            if !start.returns_to_origin() {
                restart.saved.push(copy.clone());
            }
            // Keep what the operator agreed to lose. After a return to the origin, the intact records
            // are in the origin's copy: `saved` keeps that until `verify` runs `retain_lost_data`.
            if self.may_discard_records(&restart.task, &start) {
                self.retain_replaced(copy);
            }
        }
        if start.restores_backup {
            // That count includes the writes that are discarded on purpose.
            self.records.last_reading = None;
        }
        restart.record_start(start, self.host.fence());
        self.records.restart = Some(restart);
        self.store().await?;
        Ok(self.finish_restores().await?)
    }

    /// Whether the start may lose stored records with consent. No copy holds the models in memory.
    fn may_discard_records(&self, task: &DataTask, start: &Start) -> bool {
        let in_memory = self.host.layout().in_memory;
        let accepts_stored_loss = !task.policy.accept_loss.is_subset(&in_memory);
        let replaces_data = task.is_rollback || !start.restores.is_empty();
        start.restores_backup || (replaces_data && accepts_stored_loss)
    }

    /// Returns the finding for a restore that changes a model's files.
    async fn describe(
        &mut self,
        restore: &Restore,
        replaced: Option<CopyId>,
    ) -> Result<Option<Finding>, Unknown> {
        let from = restore.copy.clone();
        let models = match &restore.models {
            Some(models) => models.clone(),
            None => &self.host.changed_models(&from).await? & &self.host.layout().restorable,
        };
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
    ///
    /// On success, `unfinished` is empty and no longer delays a start:
    ///
    /// | The database | The restores | Phase with a `--back-up-data` copy | Otherwise |
    /// |---|---|---|---|
    /// | Is stopped, and `allows_restore` is true | Are run | `Replaced` | `Unverified` |
    /// | Is stopped, and `allows_restore` is false | Are cancelled: see `undo_of` | `Unverified`, so step 5 keeps the copy | `Unverified` |
    /// | Runs, because an operator has lifted the start lock | Are abandoned | `HalfRestored` | `Unverified` |
    pub(super) async fn finish_restores(&mut self) -> Result<(), Unknown> {
        let is_due = |it: &Restart| !it.unfinished.is_empty() || it.restores_backup;
        let Some(mut restart) = self.records.restart.clone().filter(is_due) else {
            return Ok(());
        };
        if let Process::Stopped { .. } = self.host.process().await? {
            for restore in std::mem::take(&mut restart.unfinished) {
                if self.host.allows_restore(&restore.copy) {
                    self.replace_files(&restore).await?;
                    continue;
                }
                // The target now starts on files that its decision meant to replace. Only `verify`
                // still guards the data, and it runs only with data checks.
                restart.cancel_restores_from(&restore.copy);
                if let Some(undo) = undo_of(&restore, &self.host.copies().await?) {
                    self.replace_files(&undo).await?;
                }
            }
        } else {
            restart.abandon_restores();
        }
        self.records.restart = Some(restart.clone());
        self.store().await?;
        // The next rollback would otherwise restore the `--back-up-data` copy again.
        if restart.phase() == Phase::Replaced {
            for restore in &restart.restores {
                self.host.delete(&restore.copy).await?;
            }
        }
        Ok(())
    }

    /// Refuses a task that would leave `HalfRestored` without repairing the files. `verify` would
    /// compare the mixed files with themselves, and then delete the copy that repairs them.
    ///
    /// Without that copy no repair is possible, so every task may proceed. The caller runs
    /// `finish_restores` first, and stores the records after a refusal.
    pub(super) async fn require_repair(&mut self, task: &DataTask) -> Result<(), Hold> {
        let restart = self.records.restart.as_mut();
        let Some(restart) = restart.filter(|it| it.phase() == Phase::HalfRestored) else {
            return Ok(());
        };
        let Some(copy) = whole_copy_of(self.host, restart.last_binary()).await? else {
            return Ok(());
        };
        if let RestoreChoice::WholeCopy(_) = choose_restore(task, &self.host.copies().await?) {
            return Ok(());
        }
        // An operator cannot delete a copy that the restart `needs`. The phase still keeps it from expiring.
        restart.pending = None;
        restart.saved.retain(|it| *it != copy);
        Err(Hold::Failed(Unknown::unavailable(format!(
            "copy {copy} is only partly restored. Run `aegis-updates rollback` to complete the restore. \
             To keep the mixed files instead, run `aegis-updates node delete-copy NODE {copy}` and try again"
        ))))
    }

    /// On a full disk, deletes the spare copies and tries once more.
    async fn replace_files(&mut self, restore: &Restore) -> Result<(), Unknown> {
        let (copy, models) = (&restore.copy, restore.models.as_ref());
        match self.host.restore(copy, models).await {
            Err(why) if why.is_disk_full() && delete_spare(self.host, &self.records).await? => {
                self.host.restore(copy, models).await
            }
            result => result,
        }
    }
}

/// Returns what cancels a restore that the database does not allow. An earlier release of the daemon
/// may have begun it, after saving the live files as `replaced-X`. Putting those back gives the
/// database its whole log. Without that copy, no file was replaced.
///
/// `X` names one plan and is deleted once restored, so `replaced-X` is taken to precede this restore.
/// It is older if that plan made `X` twice. Step 2 has then retained the live files under a number.
fn undo_of(restore: &Restore, copies: &[CopyInfo]) -> Option<Restore> {
    let saved = copies.iter().find(|it| it.id == restore.copy.replaced())?;
    Some(Restore::everything(&saved.id))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::values::copy::CopyKind;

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

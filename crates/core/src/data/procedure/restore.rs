//! Carries out a decision. It chooses nothing, and its order makes a crash harmless:
//!
//! | Step | After a crash |
//! |---|---|
//! | 1. Check that every source exists | Nothing has changed |
//! | 2. Copy the live files | The repeat uses the same copy |
//! | 3. Store the restores as `unfinished` | No binary starts until they have completed |
//! | 4. Replace the files, and clear `unfinished` | The next step repeats the restores |
//! | 5. Delete a restored `--back-up-data` copy | `restores_backup` is still set, so the next step deletes it |

use super::copies::{delete_spare, retain_replaced};
use super::start::Purpose;
use super::step::Step;
use crate::data::copy::CopyId;
use crate::data::decision::{Restore, Start};
use crate::data::host::{DataHost, Process};
use crate::data::reasons::{Finding, Hold};
use crate::data::records::{Pending, Restart};
use crate::data::task::DataTask;
use crate::data::unknown::Unknown;

impl<H: DataHost> Step<'_, H> {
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
            // Files that the origin's copy supersedes are only of interest for a diagnosis.
            if !start.returns_to_origin() {
                restart.saved.push(copy.clone());
            }
            // This copy may be all that is left of what the operator agreed to lose.
            if self.may_discard_records(&restart.task, &start) {
                retain_replaced(&*self.host, &mut self.records, copy);
            }
        }
        if start.restores_backup {
            self.records.last_reading = None;
        }
        restart.record_start(start, self.host.fence());
        self.records.restart = Some(restart);
        self.store().await?;
        Ok(self.finish_restores().await?)
    }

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
    /// On success, `unfinished` is empty and no longer delays a start. The phase stays as
    /// `record_start` set it, even if the restores are abandoned: `Replaced` for a `--back-up-data`
    /// copy, and otherwise `Unverified`.
    pub(super) async fn finish_restores(&mut self) -> Result<(), Unknown> {
        let is_due = |it: &Restart| !it.unfinished.is_empty() || it.restores_backup;
        let Some(mut restart) = self.records.restart.clone().filter(is_due) else {
            return Ok(());
        };
        if matches!(self.host.process().await?, Process::Running(_)) {
            abandon_unfinished(&mut restart);
        } else {
            self.run_unfinished(&mut restart).await?;
        }
        self.records.restart = Some(restart.clone());
        self.store().await?;
        self.delete_restored_backup(&restart).await
    }

    /// Replaces the files. On a full disk, it deletes the spare copies and tries once more.
    async fn run_unfinished(&mut self, restart: &mut Restart) -> Result<(), Unknown> {
        for restore in &restart.unfinished {
            let (copy, models) = (&restore.copy, restore.models.as_ref());
            match self.host.restore(copy, models).await {
                Err(why)
                    if why.is_disk_full() && delete_spare(self.host, &self.records).await? =>
                {
                    self.host.restore(copy, models).await?;
                }
                result => result?,
            }
        }
        restart.unfinished.clear();
        Ok(())
    }

    /// Deletes a restored `--back-up-data` copy, or the next rollback would restore it again.
    async fn delete_restored_backup(&mut self, restart: &Restart) -> Result<(), Unknown> {
        for restore in restart.restores.iter().filter(|_| restart.restores_backup) {
            self.host.delete(&restore.copy).await?;
        }
        Ok(())
    }
}

/// Drops the restores, because an operator has lifted the start lock and started the database. Files
/// must not change under a process.
fn abandon_unfinished(restart: &mut Restart) {
    // A half-restored `--back-up-data` copy must not count as restored, or step 5 would delete what a
    // repeated rollback needs. `verify` keeps the node out of rotation until then.
    if restart.restores_backup && !restart.unfinished.is_empty() {
        restart.restores.clear();
    }
    restart.unfinished.clear();
}

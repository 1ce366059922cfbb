//! Checks the real data directory for losses that record counts cannot show.
//!
//! The *other files* belong to no model that the host knows. An example is a write-ahead log that a later
//! release has introduced. A trial before the restart cannot judge them completely, because its scratch
//! copy lacks whatever the running database saves only when it stops. This module therefore checks the real
//! files during the restart:
//!
//! | When | Check | Finds |
//! |---|---|---|
//! | After the stop | `has_unseen_records` | Newly saved records that a rollback's binary may not support |
//! | After the stop | `check_after_stop` | The other files that a rollback or a restore would lose |
//! | After the start | `check_after_start` | The other files that an update has emptied |

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::data::{
    Amount, Baseline, CopyKind, DataError, DataTask, Files, Loss, Objection, OtherFiles, Start,
    Storage, Trial, is_unbroken, newest,
};
use aegis_updates_model::plans::data_policy::OTHER_FILES;

use super::comparison::Check;
use super::host::{DataHost, Process, Sampling};
use super::questions::answer;
use super::step::Step;
use crate::data::decision::decide_after_stop;
use crate::data::evidence::{collapsed, filled_entries};
use crate::data::records::Restart;

impl<H: DataHost> Step<'_, H> {
    /// Whether the stop has saved records that the host did not know of when it decided which files the
    /// rollback to `binary` restores. If so, the caller must make that decision again.
    ///
    /// For example, the new release has added a model (`Layout::in_other_files`), and has its first records
    /// only in memory. If the count before the stop failed, the decision knew nothing of them. So any change
    /// in that model's files since the copy from before the update counts as such records.
    pub(super) async fn has_unseen_records(&mut self, binary: Digest) -> Result<bool, DataError> {
        // `Planned` means that this restart has not started a binary yet, so the files are as the stop left
        // them.
        let Some(restart @ Restart::Planned(_)) = self.records.restart() else {
            return Ok(false);
        };
        let task = restart.task();
        let added_models = self.host.layout().in_other_files;
        let was_decided_without_count =
            restart.pending_for(binary).is_some() && restart.origin().reading.is_none();
        if !task.is_rollback || !was_decided_without_count || added_models.is_empty() {
            return Ok(false);
        }
        let copies = self.host.copies().await?;
        let Some(copy) = newest(&copies, CopyKind::BeforeUpdate, task.target) else {
            return Ok(false);
        };
        let changed = self.host.changed_models(copy).await?;
        Ok(!changed.is_disjoint(&added_models))
    }

    /// Checks that a rollback or a `--restore-copy` loses none of the other files that the stopped database
    /// has left. `start` is the decision, made before the stop, about which files to restore from a copy.
    /// Returns that decision with any further restores added, or an `Objection` if other files would be
    /// lost.
    pub(super) async fn check_after_stop(
        &mut self,
        task: &DataTask,
        process: Process,
        start: Start,
    ) -> Result<Start, Objection> {
        let goes_back = task.is_rollback || task.policy.restore_copy.is_some();
        if !goes_back || self.host.layout().storage != Storage::Directory {
            return Ok(start);
        }
        // `answer` repeats the decision until the host has gathered every fact that it asks for.
        let facts = self.observe(task, process, Sampling::Once).await?;
        let (checked, _) = answer(self.host, facts, |it| decide_after_stop(it, &start)).await?;
        Ok(checked)
    }
}

impl<H: DataHost> Check<'_, H> {
    /// Returns the loss of the other files that an update has emptied or deleted. `collapsed` finds them
    /// by comparing two listings of the files.
    ///
    /// As a side effect, this may record the current listing as a *baseline*: content that the new release
    /// wrote on its own, and that a later rollback may therefore discard. It does so only if the fence has
    /// been up since the origin's copy was made, which proves that no client wrote any of that content.
    pub(super) async fn check_after_start(&mut self) -> Result<Option<Loss>, DataError> {
        let restart = self.restart;
        // Skip a plain restart or a rollback, and a start that replaces the files with a `--back-up-data`
        // copy.
        if !restart.is_update(self.binary) || restart.restores_backup() {
            return Ok(None);
        }
        let Some((copy, fence_at_copy)) = &restart.origin().copy else {
            return Ok(None);
        };
        let binaries = [restart.origin().binary, self.binary];
        let copy = Files::Copy(copy.clone());
        let before = self.host.other_files(&copy).await?;
        let mut now = self.host.other_files(&Files::Live).await?;
        let mut lost = collapsed(&before, &now);

        // Some releases empty a file only when they stop. The live files cannot show that yet, but a trial
        // that starts and stops both binaries can. It is due if the copy has content in a top-level file or
        // directory (an *entry*) that no earlier trial of these two binaries has checked (*cleared*).
        let cleared = self.records.file_history().cleared(binaries);
        let is_trial_due = !filled_entries(&before).is_subset(&cleared)
            && !restart.policy_for(self.binary).skip_rehearsal;
        // A trial also confirms that the new release has caused a loss.
        if !lost.is_empty() || is_trial_due {
            let trial = Trial::with_stops(&copy, &binaries);
            let stops = self.control_trial(&trial).await?.stops;
            // List the live files again, because the database may have been rewriting one during the
            // first listing.
            now = self.host.other_files(&Files::Live).await?;
            lost = confirmed_losses(lost, &before, &now, &stops);
        }
        if is_unbroken(fence_at_copy.as_ref(), self.host.fence().as_ref()) {
            self.records.record_baseline(Baseline {
                binaries,
                is_rehearsed: false,
                files: now,
            });
        }
        if !lost.is_empty() {
            return Ok(Some(Loss::new(OTHER_FILES, Amount::Files(lost))));
        }
        Ok(None)
    }
}

/// Returns the other files that the new binary has emptied. `suspects` are the files that had content
/// `before` the restart and seemed empty after it, and `now` is the latest listing of the live files.
///
/// A trial ran the old and then the new binary on a scratch copy of `before`. `stops` has one listing for
/// each binary that the trial got as far as stopping. A suspect that the old binary empties too is no
/// loss. A file that the new binary empties in the trial is a loss, even if it is still intact `now`.
fn confirmed_losses(
    mut suspects: Vec<String>,
    before: &OtherFiles,
    now: &OtherFiles,
    stops: &[OtherFiles],
) -> Vec<String> {
    let kept_by_old = stops.first().unwrap_or(before);
    let still_lost = collapsed(kept_by_old, now);
    suspects.retain(|path| still_lost.contains(path));
    if let [_, after_new] = stops {
        suspects.extend(collapsed(kept_by_old, after_new));
    }
    suspects.sort();
    suspects.dedup();
    suspects
}

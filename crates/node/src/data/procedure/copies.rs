//! Deletes the copies of the data directory that are no longer needed. The host makes a copy before
//! it starts a binary, so that a rollback can restore the files.
//!
//! | When | Function | Deletes |
//! |---|---|---|
//! | A restart has been verified | `expire_unusable` | Copies that no rollback can use |
//! | Periodically | `expire_copies` | Copies that have aged for seven days |
//! | The disk has no room for a new copy | `check_room` | Spare copies |
//!
//! `records::retention` puts each copy in one of three classes: a *held* copy never expires, a *protected*
//! one stays until it expires, and a *spare* one may be deleted early. A copy ages only after its plan has
//! ended.
//!
//! A *whole copy* (`CopyKind::WholeDirectory`) is one that `roll --back-up-data` has made. A rollback to
//! the binary that wrote it restores the entire directory, and discards all later writes. An outdated whole
//! copy must therefore be deleted before a rollback can pick it.

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::data::{CopyId, CopyInfo, CopyKind, DataError, Retained, newest};

use super::host::{DataHost, Process};
use super::step::Step;
use crate::data::decision::{Reachable, expiry};
use crate::data::records::Restart;

/// Fails unless the disk has room for this many further copies. Deletes the spare copies if it is too
/// full.
pub async fn check_room(host: &mut impl DataHost, copies: u64) -> Result<(), DataError> {
    Step::load(host).await?.check_room(copies, None).await
}

/// Returns the whole copy that a rollback to this binary restores.
pub async fn whole_copy_of(
    host: &mut impl DataHost,
    binary: Digest,
) -> Result<Option<CopyId>, DataError> {
    Ok(newest(&host.copies().await?, CopyKind::WholeDirectory, binary).cloned())
}

/// Deletes the whole copies that no rollback can use, now that the running binary `good` has been found
/// healthy. That includes the whole copy that `good` itself wrote: `good` can read the current data, so
/// restoring that copy would only discard newer writes.
pub async fn retire_whole_copies(host: &mut impl DataHost, good: Digest) -> Result<(), DataError> {
    let mut copies = host.copies().await?;
    copies.retain(|copy| copy.kind == CopyKind::WholeDirectory);
    let reachable = Reachable {
        running: good,
        rollback_target: None,
        is_irreversible: false,
    };
    for copy in expiry::unusable(&copies, reachable, &Retained::new()) {
        // Check again before each deletion, and keep the copy in three cases: a restart needs it, an
        // interrupted restore has left a mix of old and new files that the copy may have to repair, or
        // `good` is no longer running.
        let records = host.load().await?;
        let is_needed = records.needs(&copy) || records.is_half_restored();
        if !is_needed && host.observe_process().await? == Process::Running(good) {
            host.delete(&copy).await?;
        }
    }
    Ok(())
}

impl<H: DataHost> Step<'_, H> {
    /// Fails unless the disk has room for this many further copies. Deletes the spare copies if it is too
    /// full.
    ///
    /// `source` is a copy that is about to be restored. It is never deleted, although it may still count
    /// as spare.
    pub(super) async fn check_room(
        &mut self,
        copies: u64,
        source: Option<&CopyId>,
    ) -> Result<(), DataError> {
        match self.host.check_room(copies).await {
            Err(why) if why.is_disk_full() && self.delete_spare(source).await? => {
                self.host.check_room(copies).await
            }
            result => result,
        }
    }

    /// Deletes the copies that hold data converted into an older binary's format, unless a restore needs
    /// them. A failure is ignored, because the next restart deletes any that remain.
    pub(super) async fn delete_conversions(&mut self) {
        for copy in self.host.copies().await.unwrap_or_default() {
            if copy.id.is_converted() && !self.records.needs(&copy.id) {
                let _ = self.host.delete(&copy.id).await;
            }
        }
    }

    /// Deletes the spare copies other than `source`, and returns whether there were any.
    pub(super) async fn delete_spare(
        &mut self,
        source: Option<&CopyId>,
    ) -> Result<bool, DataError> {
        let mut copies = self.host.copies().await?;
        copies.retain(|copy| self.records.is_spare(copy) && source != Some(&copy.id));
        for copy in &copies {
            self.host.delete(&copy.id).await?;
        }
        Ok(!copies.is_empty())
    }

    /// Deletes the copies that no rollback can use, now that `restart` has ended and the binary `running`
    /// has passed its checks.
    pub(super) async fn expire_unusable(
        &mut self,
        restart: &Restart,
        running: Digest,
    ) -> Result<(), DataError> {
        let task = restart.task();
        let reachable = Reachable {
            running,
            rollback_target: task.rollback_target,
            is_irreversible: task.is_irreversible && running == task.target,
        };
        let mut copies = self.host.copies().await?;
        self.update_retention(restart, &reachable, &copies);
        // Store the changes to the records first, so that a failed deletion cannot lose them.
        self.store().await?;
        for id in expiry::unusable(&copies, reachable, self.records.retained()) {
            self.expire(&id, &mut copies).await?;
        }
        self.records.forget_deleted(&copies);
        self.store().await
    }

    /// Updates which of the `copies` are held or protected, now that `restart` has ended.
    fn update_retention(&mut self, restart: &Restart, reachable: &Reachable, copies: &[CopyInfo]) {
        let task = restart.task();
        let running = reachable.running;
        // An irreversible update has no rollback, so the copy from before it loses its protection.
        if reachable.is_irreversible {
            self.records.record_update_copy(None);
        }
        // Choose again which whole copies to hold. After an update from A to B, hold only A's. After a
        // rollback, the target of a further rollback is unknown (`None`), so hold them all.
        if running != restart.origin().binary || restart.restores_backup() {
            let target = if restart.is_update(running) {
                task.rollback_target
            } else {
                None
            };
            self.records.record_rollback_target(copies, target);
        }
        // Protect the copy that `--restore-copy` named, so that an operator can restore more kinds of
        // data from it. A whole copy is not protected, because a later rollback would restore it although
        // it is outdated. An unpacked archive has been restored in full.
        let is_source = |it: &&CopyInfo| {
            task.policy.restore_copy.as_ref() == Some(&it.id)
                && !matches!(it.kind, CopyKind::WholeDirectory | CopyKind::Archive)
        };
        if let Some(source) = copies.iter().find(is_source) {
            self.records
                .retain_replaced(&source.id, self.host.unix_ms());
        }
    }

    /// Deletes `id`, the copy that `expire` has spared until the end of its plan in case the new
    /// process crashed. The copy stays if the process did crash, or if it is kept for a loss or a restore.
    pub(super) async fn expire_watched(&mut self, id: &CopyId) -> Result<(), DataError> {
        let mut copies = self.host.copies().await?;
        if !self.records.retained().contains_key(id) {
            self.expire(id, &mut copies).await?;
        }
        self.records.forget_deleted(&copies);
        Ok(())
    }

    /// Deletes a copy that no rollback can use, and removes it from `copies`. There are two exceptions. A
    /// protected copy stays. The latest restart's copy is marked to stay until the plan ends
    /// (`keep_while_watching`), because a crash of the new process could still damage the live files.
    async fn expire(&mut self, id: &CopyId, copies: &mut Vec<CopyInfo>) -> Result<(), DataError> {
        // Neither exception applies to a whole copy, because a rollback would restore it although it is
        // outdated.
        let may_stay = copies
            .iter()
            .any(|copy| copy.id == *id && copy.kind != CopyKind::WholeDirectory);
        if may_stay && (self.records.is_protected(id) || self.records.keep_while_watching(id)) {
            return Ok(());
        }
        self.host.delete(id).await?;
        copies.retain(|copy| copy.id != *id);
        Ok(())
    }
}

/// Adds `elapsed_ms` to the age of the copies. Then deletes those that have expired, and the spare ones if
/// no further copy would fit. Deletes nothing during a restart, or if `are_needed` is set. The caller sets
/// it while a plan is open or the node is unhealthy.
///
/// Unlike `expire_unusable`, this does not remove the entries in `records` for copies that seem to be gone.
/// Every copy seems to be gone while the data's file system is not mounted, and removing the entries then
/// would make held and protected copies spare.
pub async fn expire_copies(
    host: &mut impl DataHost,
    elapsed_ms: u64,
    are_needed: bool,
) -> Result<(), DataError> {
    let mut step = Step::load(host).await?;
    let copies = step.host.copies().await?;
    let is_idle = !are_needed && step.records.restart().is_none();
    step.records.add_age(&copies, elapsed_ms, is_idle);
    // Continue if the records cannot be stored. The disk may be full, and the deletions below free space.
    let mut result = step.store().await;
    if !is_idle {
        return result;
    }
    for copy in &copies {
        if step.records.has_expired(copy) {
            result = result.and(step.host.delete(&copy.id).await);
        }
    }
    // Give up the spare copies if the next restart's copy would not fit.
    if copies.iter().any(|copy| step.records.is_spare(copy)) {
        match step.host.check_room(1).await {
            Err(why) if why.is_disk_full() => {
                step.delete_spare(None).await?;
            }
            checked => checked?,
        }
    }
    result
}

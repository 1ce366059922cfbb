//! Copies the data directory of the stopped database, so that neither a restore nor the next binary can
//! destroy the only instance of any record. An existing copy is never overwritten.
//!
//! | Kind of copy | Holds |
//! |---|---|
//! | `BeforeUpdate` | The files of the *origin*, the last binary whose data was verified. A rollback restores parts of it |
//! | `WholeDirectory` | The same, if the update has `--back-up-data`. A rollback restores all of it |
//! | `Replaced` | The files that a rollback, a restore or a retry is about to change |
//!
//! If the daemon crashes, this step is repeated and reuses the copy whose ID is in `Pending::save`. That
//! copy still equals the live files, because no binary has run since: the host blocks the start while a
//! decision is pending (`Records::delays_start_of`). Only an operator who lifts that block by hand can
//! break this rule.

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::data::{CopyId, CopyKind, DataError, DataTask, Fence, Start, Storage};

use super::copies::whole_copy_of;
use super::host::DataHost;
use super::step::Step;
use crate::data::records::Pending;

/// Why a binary is started.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Purpose<'a> {
    /// An update with `--back-up-data`: the copy to make, and the binary that it belongs to.
    BackedUpUpdate(&'a CopyId, Digest),
    Rollback,
    /// Any other update or restart.
    Other,
}

impl<H: DataHost> Step<'_, H> {
    /// Records the `pending` decision, and copies the live files. A failed copy fails the start, unless it
    /// `is_optional`.
    ///
    /// Returns the copy, if one was made, and the current fence: the period in which clients are shut out.
    /// While that fence lasts, the copy is known to hold every client's write.
    pub(super) async fn save(
        &mut self,
        task: &DataTask,
        pending: Pending,
        purpose: Purpose<'_>,
    ) -> Result<Option<(CopyId, Option<Fence>)>, DataError> {
        let restart = self.records.record_decision(task, pending.clone());
        let start = &pending.start;
        // An irreversible update has no rollback that could use a copy.
        if self.host.layout().storage != Storage::Directory || task.is_irreversible {
            return Ok(None);
        }
        // The binary that last ran on the files. The copy is labeled with it.
        let writer = restart.last_binary();
        let is_origin = restart.needs_origin_copy();
        // One copy serves as both the origin's and the `--back-up-data` copy if their files are the same.
        let backup_id = match purpose {
            Purpose::BackedUpUpdate(id, owner) if is_origin && owner == writer => Some(id),
            Purpose::BackedUpUpdate(..) | Purpose::Rollback | Purpose::Other => None,
        };
        let id = match &pending.save {
            Some(id) => id.clone(),
            None => self.allocate_id(start, backup_id).await?,
        };
        // The ID is stored first, so that a repeat after a crash makes no second copy.
        self.records.reserve_copy(&id)?;
        self.store().await?;
        // Installing data that was converted for an older binary discards nothing.
        let is_plain_update =
            !task.is_rollback && start.restores.iter().all(|it| it.copy.is_converted());
        let kind = if backup_id == Some(&id) {
            CopyKind::WholeDirectory
        } else if is_origin && is_plain_update {
            CopyKind::BeforeUpdate
        } else {
            CopyKind::Replaced
        };
        // Read before the copy. A fence that is raised later would not prove that the copy is current.
        let fence = self.host.fence();
        let mut saved = self.host.save(&id, kind, writer).await;
        // On a full disk, delete the copies that this restart does not need, and try once more.
        let is_disk_full = saved.as_ref().is_err_and(DataError::is_disk_full);
        if is_disk_full && self.delete_spare(None).await? {
            saved = self.host.save(&id, kind, writer).await;
        }
        let precedes_update = kind != CopyKind::Replaced && task.target != writer;
        if saved.is_ok() && precedes_update {
            self.records.record_update_copy(Some(id.clone()));
        }
        match saved {
            Ok(()) => Ok(Some((id, fence))),
            Err(_) if is_optional(task, writer, start) => Ok(None),
            Err(why) => Err(why),
        }
    }

    /// Returns an unused ID for the copy. A `--back-up-data` copy has a name, and the files that its restore
    /// replaces are named after it. Any other copy, or one whose name is taken, gets the next number.
    async fn allocate_id(
        &mut self,
        start: &Start,
        backup_id: Option<&CopyId>,
    ) -> Result<CopyId, DataError> {
        let name = match start.restores.first() {
            Some(restore) if start.restores_backup => Some(restore.copy.replaced()),
            _ => backup_id.cloned(),
        };
        let copies = self.host.copies().await?;
        let number = self.records.allocate_number(&copies);
        let unused = name.filter(|id| copies.iter().all(|copy| copy.id != *id));
        Ok(unused.unwrap_or(number))
    }

    /// Makes the `--back-up-data` copy, unless `save` or an earlier attempt has made it. `owner` is the
    /// binary whose rollback restores the copy, which need not be the one that ran last.
    pub(super) async fn ensure_whole_copy(
        &mut self,
        id: &CopyId,
        owner: Digest,
    ) -> Result<(), DataError> {
        let kind = match whole_copy_of(self.host, owner).await? {
            Some(existing) if existing == *id => return Ok(()),
            // `owner` already has a copy from an earlier plan. For example, an update from A to B made
            // A's copy and failed, and a new plan now updates to C. The live files are B's, so a rollback
            // to A must still restore the first copy.
            //
            // The live files are kept too, as `Replaced`. A may have written them after all, if it has
            // served in between and `retire_whole_copies` has yet to delete its outdated copy.
            Some(_) => {
                self.records.retain_replaced(id, self.host.unix_ms());
                self.store().await?;
                CopyKind::Replaced
            }
            None => CopyKind::WholeDirectory,
        };
        self.host.save(id, kind, owner).await
    }
}

/// Whether the start is safe without a new copy. That is so in two cases:
///
/// - The start restores all of the origin's copy, which already holds every acknowledged write.
/// - A rollback starts the binary that wrote the files, and replaces none of them.
fn is_optional(task: &DataTask, writer: Digest, start: &Start) -> bool {
    let returns_to_writer = task.is_rollback && task.target == writer;
    start.returns_to_origin() || (returns_to_writer && start.restores.is_empty())
}

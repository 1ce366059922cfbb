//! Copies the data directory of the stopped database, so that neither a restore nor the next binary can
//! destroy the only instance of any record. An existing copy is never overwritten.
//!
//! The *live files* are those in the data directory. The *origin* is the last binary whose data was
//! verified, and the *origin's copy* holds the files that it left.
//!
//! | Kind of copy | Holds |
//! |---|---|
//! | `BeforeUpdate` | The origin's files. A rollback restores parts of this copy |
//! | `WholeDirectory` | The origin's files, if the update has `--back-up-data`. A rollback restores all of this copy |
//! | `Replaced` | The files that a rollback, a restore or a retry is about to change |
//!
//! Before the copy, the host stores its decision on what to restore and start (`Pending`), with the
//! copy's ID. If the daemon crashes, this step is repeated and reuses that copy. The copy still equals
//! the live files, because the host lets no binary start while a decision is pending
//! (`Records::delays_start_of`), unless an operator lifts that block by hand.

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::data::{CopyId, CopyKind, DataError, DataTask, Fence, Start, Storage};

use super::copies::whole_copy_of;
use super::host::DataHost;
use super::step::Step;
use crate::data::records::Pending;

/// Why a binary is started.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Purpose<'a> {
    /// An update with `--back-up-data`. Holds the ID of the copy to make, and the copy's *owner*: the old
    /// binary, to which a rollback returns by restoring that copy.
    BackedUpUpdate(&'a CopyId, Digest),
    Rollback,
    /// Any other update or restart.
    Other,
}

impl<H: DataHost> Step<'_, H> {
    /// Records the `pending` decision, and copies the live files. Fails if the copy fails, unless
    /// `is_optional` allows the start without it.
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
        // If the live files are the origin's and their writer owns the `--back-up-data` copy, one copy
        // serves both purposes.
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
        // A restore of data that was converted for an older binary discards no records, so a start with
        // only such restores still counts as a plain update.
        let is_plain_update =
            !task.is_rollback && start.restores.iter().all(|it| it.copy.is_converted());
        let kind = if backup_id == Some(&id) {
            CopyKind::WholeDirectory
        } else if is_origin && is_plain_update {
            CopyKind::BeforeUpdate
        } else {
            CopyKind::Replaced
        };
        // Read the fence before the copy. One that is raised later would not prove that the copy is
        // current.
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

    /// Returns an unused ID for the copy. A `--back-up-data` copy gets `backup_id`. If `start` restores
    /// such a copy, the copy of the replaced files gets an ID derived from the restored one. Any other
    /// copy, or one whose ID is taken, gets the next number.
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

    /// Makes the `--back-up-data` copy `id`, unless `save` or an earlier attempt has made it. A rollback
    /// to the binary `owner` restores that copy. `owner` need not be the binary that ran last.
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
            // The live files are copied too, as `Replaced`, because they may be newer files of A. That
            // happens if A has served again since its copy was made, and the cleanup
            // (`retire_whole_copies`) has not deleted that outdated copy yet.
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

//! Copies the data directory of the stopped database, so that neither a restore nor the next binary can
//! destroy the only instance of any record. An existing copy is never overwritten.
//!
//! | Kind of copy | Holds |
//! |---|---|
//! | `BeforeUpdate` | The origin's files. A rollback restores parts of this copy |
//! | `WholeDirectory` | The origin's files, if the update has `--back-up-data`. A rollback restores all of this copy |
//! | `Replaced` | The files that a rollback, a restore or a retry is about to change |
//!
//! Before it copies, the host stores its *pending decision* (`Pending`): what it will restore, and the ID
//! of the new copy. If the daemon crashes, `save` runs again and reuses the copy with that ID. That copy
//! still equals the live files, because the host lets no binary start while a decision is pending, unless
//! an operator lifts that block by hand.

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
    /// Records the `pending` decision, and copies the live files. A failed copy is an error, unless
    /// `may_skip_copy` allows the start without a copy.
    ///
    /// Returns the copy's ID and the current fence, or `None` if no copy was made. As long as that fence
    /// lasts, the copy is known to hold every write of a client.
    pub(super) async fn save(
        &mut self,
        task: &DataTask,
        pending: Pending,
        purpose: Purpose<'_>,
    ) -> Result<Option<(CopyId, Option<Fence>)>, DataError> {
        let restart = self.records.record_decision(task, pending.clone());
        let start = &pending.start;
        // Without a data directory there is nothing to copy. An irreversible update has no rollback that
        // could use a copy.
        if self.host.layout().storage != Storage::Directory || task.is_irreversible {
            return Ok(None);
        }
        // The binary that last ran on the files. The copy is labeled with it.
        let writer = restart.last_binary();
        // The live files are still the origin's, and have no copy yet. That is usual at a restart's first
        // attempt, and ends once another binary has run on them.
        let is_origin = restart.needs_origin_copy();
        // An update from A to B with `--back-up-data` needs a copy of A's files. Normally, the copy made here
        // is that one. If not, as in a retry after B has run, `ensure_whole_copy` provides it.
        let backup_id = match purpose {
            Purpose::BackedUpUpdate(id, owner) if is_origin && owner == writer => Some(id),
            Purpose::BackedUpUpdate(..) | Purpose::Rollback | Purpose::Other => None,
        };
        // `pending.save` is set if an earlier call has reserved an ID.
        let id = match &pending.save {
            Some(id) => id.clone(),
            None => self.allocate_id(start, backup_id).await?,
        };
        // The ID is stored first, so that a repeat after a crash makes no second copy.
        self.records.reserve_copy(&id)?;
        self.store().await?;
        let kind = if backup_id == Some(&id) {
            CopyKind::WholeDirectory
        } else if is_origin && discards_no_records(task, start) {
            CopyKind::BeforeUpdate
        } else {
            CopyKind::Replaced
        };
        // Read the fence before copying. A fence that began later would not rule out a client's write
        // between the copy and that fence.
        let fence = self.host.fence();
        let mut saved = self.host.save(&id, kind, writer).await;
        // On a full disk, delete the copies that this restart does not need, and try once more.
        let is_disk_full = saved.as_ref().is_err_and(DataError::is_disk_full);
        if is_disk_full && self.delete_spare(None).await? {
            saved = self.host.save(&id, kind, writer).await;
        }
        match saved {
            Ok(()) => {}
            Err(_) if may_skip_copy(task, writer, start) => return Ok(None),
            Err(why) => return Err(why),
        }
        // A rollback may need the copy from before a change of binary, so protect it until it expires.
        if kind != CopyKind::Replaced && task.target != writer {
            self.records.record_update_copy(Some(id.clone()));
        }
        Ok(Some((id, fence)))
    }

    /// Returns an unused ID for the copy. A `--back-up-data` copy gets `backup_id`. If `start` restores a
    /// `--back-up-data` copy named X, the new copy holds the files that X replaces, and is named
    /// `replaced-X`. In any other case, or if that name is taken, the ID is the next free number.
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

    /// Makes sure that a `--back-up-data` copy exists for a rollback to the binary `owner`. Copies the live
    /// files as `id`, unless `save` or an earlier attempt has done so. `owner` need not be the binary that
    /// ran last.
    pub(super) async fn ensure_whole_copy(
        &mut self,
        id: &CopyId,
        owner: Digest,
    ) -> Result<(), DataError> {
        let kind = match whole_copy_of(self.host, owner).await? {
            Some(existing) if existing == *id => return Ok(()),
            // An earlier plan has already made a copy for `owner`, and a rollback must still use that copy.
            // For example, an update from binary A to B made A's copy and failed, and a new plan now
            // updates to C. The live files are then B's, and A may be unable to read them.
            //
            // The live files are still copied, as `Replaced`, and that copy is protected from deletion. If
            // A has served again since the earlier plan, the live files have writes that A's old copy
            // lacks.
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

/// Whether the start discards no records: it is no rollback, and restores nothing or only *converted*
/// files, which hold the current records in a format that an older binary can read.
fn discards_no_records(task: &DataTask, start: &Start) -> bool {
    !task.is_rollback && start.restores.iter().all(|it| it.copy.is_converted())
}

/// Whether the start is safe without a new copy. That is so in two cases:
///
/// - The start restores every file from the copy of the origin's files, and that copy already holds every
///   acknowledged write.
/// - A rollback starts the binary that wrote the files, and restores none of them. No file is replaced or
///   read by another binary.
fn may_skip_copy(task: &DataTask, writer: Digest, start: &Start) -> bool {
    let returns_to_writer = task.is_rollback && task.target == writer;
    start.returns_to_origin() || (returns_to_writer && start.restores.is_empty())
}

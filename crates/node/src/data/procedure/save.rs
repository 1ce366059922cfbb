//! Copies the files of the stopped database, so that neither a restore nor the next binary can
//! destroy the only instance of anything. An existing copy is never overwritten.
//!
//! A repeat after a crash reuses the copy in `Pending::save`, even under another fence. The invariant is
//! that no binary has run since that ID was stored, so the copy still equals the live files. While the
//! decision is pending, `Records::delays_start_of` keeps its target under the start lock. A start with
//! data checks clears `pending`, and `protect` replaces it. An operator who lifts the lock by hand
//! bypasses this guard.
//!
//! On a full disk, `delete_spare` first deletes the spare copies that this restart does not need.
//! If the copy still fails, so does the start, except in the two cases of `is_optional`.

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
    Other,
}

impl<H: DataHost> Step<'_, H> {
    /// Records the decision, and makes its copy. Returns that, if one was made, and the fence at that time.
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
        let (writer, is_origin) = (restart.last_binary(), restart.needs_origin_copy());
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
        let is_plain_update =
            !task.is_rollback && start.restores.iter().all(|it| it.copy.is_converted());
        let kind = match backup_id == Some(&id) {
            true => CopyKind::WholeDirectory,
            false if is_origin && is_plain_update => CopyKind::BeforeUpdate,
            false => CopyKind::Replaced,
        };
        // Read before the copy, so that a fence that is raised later does not vouch for it.
        let fence = self.host.fence();
        let mut saved = self.host.save(&id, kind, writer).await;
        let is_disk_full = saved.as_ref().is_err_and(DataError::is_disk_full);
        if is_disk_full && self.delete_spare(None).await? {
            saved = self.host.save(&id, kind, writer).await;
        }
        if saved.is_ok() && kind != CopyKind::Replaced && task.target != writer {
            self.records.record_update_copy(Some(id.clone()));
        }
        match saved {
            Ok(()) => Ok(Some((id, fence))),
            Err(_) if is_optional(task, writer, start) => Ok(None),
            Err(why) => Err(why),
        }
    }

    /// Returns an unused ID: the name that `--back-up-data` gives the copy, or else the next number.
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
            // An update from A to B made A's copy, and B ran. A replacement plan from A to C now finds
            // B's files, and a rollback to A must still restore the first copy. Had A run as the good
            // binary in between, `retire_whole_copies` would have deleted that copy. The files are
            // retained, in case the deletion is still due and A did write them.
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

/// Whether the start is safe without a copy: the origin's copy already holds every acknowledged
/// write, or a rollback starts the binary that wrote the files and replaces none of them.
fn is_optional(task: &DataTask, writer: Digest, start: &Start) -> bool {
    let returns_to_writer = task.is_rollback && task.target == writer;
    start.returns_to_origin() || (returns_to_writer && start.restores.is_empty())
}

//! Copies the files of the stopped database, so that neither a restore nor the next binary can
//! destroy the only instance of anything. An existing copy is never overwritten.
//!
//! The origin's files are those of the last verified binary, while they have no copy yet. For `save`,
//! the first row that applies gives the ID (`allocate_id`) and the kind (`kind_of`):
//!
//! | Case | ID | `CopyKind` |
//! |---|---|---|
//! | There is no data directory, or the task `is_irreversible` and so has no rollback | No copy | |
//! | The `--back-up-data` copy `X` is about to be restored | `replaced-X`, or the next number if that is taken | `Replaced` |
//! | The origin's files, before a `--back-up-data` update whose ID is unused | That ID | `WholeDirectory` |
//! | The origin's files, before an update or a restart that restores nothing | The next number | `BeforeUpdate` |
//! | Otherwise | The next number | `Replaced` |
//!
//! `ensure_whole_copy` makes a `--back-up-data` copy that `save` did not.
//!
//! A repeat after a crash reuses the copy in `Pending::save`, even under another fence. The invariant is
//! that no binary has run since that ID was stored, so the copy still equals the live files. While the
//! decision is pending, `Records::delays_start_of` keeps its target under the start lock. A start with
//! data checks clears `pending`, and `protect` replaces it. An operator who lifts the lock by hand
//! bypasses this guard.
//!
//! On a full disk, `delete_spare` first deletes the spare copies that this restart does not need.
//! If the copy still fails, so does the start, except in the two cases of `is_optional`.

use super::copies::{delete_spare, whole_copy_of};
use super::host::DataHost;
use super::step::Step;
use crate::base::digest::Digest;
use crate::data::records::{Pending, Restart};
use crate::data::values::{CopyId, CopyKind, Fence, Start, Storage, Unknown};

/// Why a binary is started.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Purpose<'a> {
    /// An update with `--back-up-data`: the copy to make, and the binary that it belongs to.
    BackedUpUpdate(&'a CopyId, Digest),
    Rollback,
    Other,
}

impl<H: DataHost> Step<'_, H> {
    /// Returns the copy, if one was made, and the fence at that time.
    pub(super) async fn save(
        &mut self,
        restart: &Restart,
        pending: &Pending,
        purpose: Purpose<'_>,
    ) -> Result<Option<(CopyId, Option<Fence>)>, Unknown> {
        let (task, start) = (&restart.task, &pending.start);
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
        let stored = self.records.restart.insert(restart.clone());
        let stored = stored.pending.insert(pending.clone());
        stored.save = Some(id.clone());
        self.store().await?;
        let kind = kind_of(restart, start, backup_id == Some(&id));
        // Read before the copy, so that a fence that is raised later does not vouch for it.
        let fence = self.host.fence();
        let mut saved = self.host.save(&id, kind, writer).await;
        let is_disk_full = saved.as_ref().is_err_and(Unknown::is_disk_full);
        if is_disk_full && delete_spare(self.host, &self.records).await? {
            saved = self.host.save(&id, kind, writer).await;
        }
        match saved {
            Ok(()) => Ok(Some((id, fence))),
            Err(_) if is_optional(restart, start) => Ok(None),
            Err(why) => Err(why),
        }
    }

    /// Returns an unused ID: the name that `--back-up-data` gives the copy, or else the next number.
    async fn allocate_id(
        &mut self,
        start: &Start,
        backup_id: Option<&CopyId>,
    ) -> Result<CopyId, Unknown> {
        let name = match start.restores.first() {
            Some(restore) if start.restores_backup => Some(restore.copy.replaced()),
            _ => backup_id.cloned(),
        };
        let copies = self.host.copies().await?;
        // Numbers order the copies by age, so the next one exceeds all that are recorded or on disk.
        let numbers = copies.iter().filter_map(|copy| copy.id.number());
        self.records.last_copy = numbers.fold(self.records.last_copy, u64::max) + 1;
        let unused = name.filter(|id| copies.iter().all(|copy| copy.id != *id));
        Ok(unused.unwrap_or_else(|| CopyId::numbered(self.records.last_copy)))
    }

    /// Makes the `--back-up-data` copy, unless `save` or an earlier attempt has made it. `owner` is the
    /// binary whose rollback restores the copy, which need not be the one that ran last.
    pub(super) async fn ensure_whole_copy(
        &mut self,
        id: &CopyId,
        owner: Digest,
    ) -> Result<(), Unknown> {
        let kind = match whole_copy_of(self.host, owner).await? {
            Some(existing) if existing == *id => return Ok(()),
            // An update from A to B made A's copy, and B ran. A replacement plan from A to C now finds
            // B's files, and a rollback to A must still restore the first copy. Had A run as the good
            // binary in between, `retire_whole_copies` would have deleted that copy. The files are
            // retained, in case the deletion is still due and A did write them.
            Some(_) => {
                self.retain_replaced(id.clone());
                self.store().await?;
                CopyKind::Replaced
            }
            None => CopyKind::WholeDirectory,
        };
        self.host.save(id, kind, owner).await
    }
}

fn kind_of(restart: &Restart, start: &Start, has_backup_id: bool) -> CopyKind {
    let is_plain_update =
        !restart.task.is_rollback && start.restores.iter().all(|it| it.copy.is_converted());
    match has_backup_id {
        true => CopyKind::WholeDirectory,
        false if restart.needs_origin_copy() && is_plain_update => CopyKind::BeforeUpdate,
        false => CopyKind::Replaced,
    }
}

/// Whether the start is safe without a copy: the origin's copy already holds every acknowledged
/// write, or a rollback starts the binary that wrote the files and replaces none of them.
fn is_optional(restart: &Restart, start: &Start) -> bool {
    let task = &restart.task;
    let returns_to_writer = task.is_rollback && task.target == restart.last_binary();
    start.returns_to_origin() || (returns_to_writer && start.restores.is_empty())
}

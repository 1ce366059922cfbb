//! Numbers the copies of the data directory, and records which of them must stay and for how long.
//! The host makes a copy before it starts a binary, so that a rollback can restore the files.
//! `procedure::copies` deletes copies by these rules:
//!
//! - A *held* copy never expires. It preserves data that the database lost without the operator's consent,
//!   or it is the `--back-up-data` copy that a rollback would restore.
//! - A *protected* copy stays until it expires. It was made before the latest update or before a crash of
//!   the database, or a restore has used or made it.
//! - A *spare* copy may be deleted early, if a newer one replaces it or the disk runs low.
//!
//! A copy expires at an *age* of seven days. It begins to age when its plan has ended, and the daemon
//! adds up the time while it runs. No date is compared, so a clock that jumps deletes nothing.
//!
//! A copy's `binary` is the one that wrote its files. To remove its entry in `copy_ages_ms` resets its age,
//! and holds it if it is a `--back-up-data` copy (`CopyKind::WholeDirectory`).

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::data::{COPY_KEPT_MS, CopyId, CopyInfo, CopyKind, Retained};

use super::Records;
use super::restart::Attempts;

impl Records {
    /// Returns the copies that are kept because of a loss or a restore. The value is `None` for a copy
    /// that is held for a loss, and otherwise the time of the restore that made or used the copy.
    #[cfg_attr(feature = "testing", visibility::make(pub))]
    pub(crate) const fn retained(&self) -> &Retained {
        &self.retained
    }

    /// Whether the restart in progress may still need this copy: one of its attempts has made the copy,
    /// has restored from it, or is about to.
    pub fn needs(&self, copy: &CopyId) -> bool {
        self.restart().is_some_and(|restart| {
            let Attempts { pending, saved, .. } = restart.attempts();
            let planned = pending.iter().flat_map(|it| &it.start.restores);
            let mut restores = planned.chain(restart.restores());
            saved.contains(copy) || restores.any(|restore| restore.copy == *copy)
        })
    }

    /// Returns the first copy that the restart in progress has made.
    pub fn restart_copy(&self) -> Option<&CopyId> {
        self.restart()?.attempts().saved.first()
    }

    /// Whether this `Records` has numbered any copy. If not, every copy on disk is older than it, and has
    /// unknown contents.
    pub const fn has_made_copies(&self) -> bool {
        self.last_copy > 0
    }

    /// Whether the copy is held. A held copy also stays when the node leaves its cluster.
    pub fn is_held(&self, copy: &CopyInfo) -> bool {
        // While a rollback could restore a `--back-up-data` copy, that copy has no entry in `copy_ages_ms`.
        // `record_rollback_target` adds the entry once no rollback can.
        let is_rollback_target =
            copy.kind == CopyKind::WholeDirectory && !self.copy_ages_ms.contains_key(&copy.id);
        let preserves_loss = self.retained.get(&copy.id) == Some(&None);
        is_rollback_target || preserves_loss || self.is_unknown(copy)
    }

    /// Whether the copy's number is higher than any that this `Records` has assigned. The copy was then
    /// made before `Records` was reset, for example by `node leave`. It may preserve data that the database
    /// has lost, and the reset has erased any note of that.
    fn is_unknown(&self, copy: &CopyInfo) -> bool {
        copy.id.number().is_some_and(|it| it > self.last_copy)
    }

    /// Whether nothing may remove the copy before it expires.
    pub(crate) fn is_protected(&self, copy: &CopyId) -> bool {
        self.update_copy.as_ref() == Some(copy)
            || self.retained.contains_key(copy)
            || self.crash_times.contains_key(copy)
    }

    /// Whether the copy may be deleted before it expires, to free disk space.
    pub(crate) fn is_spare(&self, copy: &CopyInfo) -> bool {
        let must_stay = self.is_in_use(copy) || self.is_protected(&copy.id) || self.is_held(copy);
        !must_stay && !self.may_be_irreplaceable(copy)
    }

    /// Whether the copy may be the only source of some data, although nothing marks it as held or protected.
    fn may_be_irreplaceable(&self, copy: &CopyInfo) -> bool {
        match copy.kind {
            // A conversion is derived from other files, and the operator has the archive.
            CopyKind::Converted | CopyKind::Archive => false,
            // The restore of a `--back-up-data` copy discards all later writes. It saves the overwritten
            // files, and with them those writes, as a `Replaced` copy without a number.
            CopyKind::Replaced => copy.id.number().is_none(),
            // A rollback needs the copy from before the latest update. If `update_copy` does not say which
            // one that is, it could be any copy of a binary other than the current writer.
            CopyKind::BeforeUpdate | CopyKind::WholeDirectory => {
                self.update_copy.is_none() && copy.binary != self.writer
            }
        }
    }

    /// Whether the restart or the plan in progress may still restore the copy.
    fn is_in_use(&self, copy: &CopyInfo) -> bool {
        let task = self.restart().map(|it| it.task());
        // A rollback in progress may restore any copy that its target binary wrote.
        let serves_rollback =
            matches!(copy.kind, CopyKind::BeforeUpdate | CopyKind::WholeDirectory)
                && task.is_some_and(|it| it.is_rollback && copy.binary == Some(it.target));
        // Until its plan ends, the new process may crash and lose data that the watch's copy has.
        let is_watched = self
            .crash_watch()
            .is_some_and(|it| !it.has_plan_ended() && it.copy() == Some(&copy.id));
        serves_rollback || is_watched || self.needs(&copy.id)
    }

    /// Whether the copy has aged for seven days, and is not held.
    pub(crate) fn has_expired(&self, copy: &CopyInfo) -> bool {
        let age_ms = self.copy_ages_ms.get(&copy.id);
        age_ms.is_some_and(|it| *it >= COPY_KEPT_MS) && !self.is_held(copy)
    }

    /// Adds `elapsed_ms` to the age of each copy that has one. If `has_plan_ended`, the other
    /// copies begin to age, unless they are held.
    pub(crate) fn add_age(&mut self, copies: &[CopyInfo], elapsed_ms: u64, has_plan_ended: bool) {
        for copy in copies {
            if let Some(age_ms) = self.copy_ages_ms.get_mut(&copy.id) {
                *age_ms = age_ms.saturating_add(elapsed_ms).min(COPY_KEPT_MS);
            } else if has_plan_ended && !self.is_held(copy) {
                self.copy_ages_ms.insert(copy.id.clone(), 0);
            }
        }
    }

    /// Records the copy from before the latest update. An irreversible update has none.
    pub(crate) fn record_update_copy(&mut self, copy: Option<CopyId>) {
        self.update_copy = copy;
    }

    /// Records that a rollback would return to the binary `target`. Holds that binary's `--back-up-data`
    /// copy, and lets those of other binaries age. `target` is `None` if it is unknown, as after a
    /// rollback, and all such copies are then held.
    pub(crate) fn record_rollback_target(&mut self, copies: &[CopyInfo], target: Option<Digest>) {
        let copies = copies.iter();
        for copy in copies.filter(|it| it.kind == CopyKind::WholeDirectory) {
            if target.is_none() || copy.binary == target {
                self.copy_ages_ms.remove(&copy.id);
            } else {
                self.copy_ages_ms.entry(copy.id.clone()).or_default();
            }
        }
    }

    /// Protects `copy` after the database has exited without saving, because the copy may be needed to
    /// recover data. Resets its age, so that it stays for another seven days. `unix_ms` is the current
    /// time.
    pub(crate) fn keep_for_crash(&mut self, copy: &CopyId, unix_ms: u64) {
        self.crash_times.insert(copy.clone(), unix_ms);
        self.copy_ages_ms.remove(copy);
    }

    /// Returns the ID for a new copy. Numbers give the order in which copies were made, so the new number
    /// exceeds all that are recorded or on disk.
    pub(crate) fn allocate_number(&mut self, copies: &[CopyInfo]) -> CopyId {
        for copy in copies {
            // An unknown copy is held only because its number exceeds `last_copy`, which is raised below.
            // `retain_lost` keeps it held after that.
            if self.is_unknown(copy) {
                self.retain_lost(&copy.id);
            }
        }
        let numbers = copies.iter().filter_map(|copy| copy.id.number());
        self.last_copy = numbers.fold(self.last_copy, u64::max) + 1;
        CopyId::numbered(self.last_copy)
    }

    /// Protects a copy that a restore has made or used, until seven days after the current plan.
    pub(crate) fn retain_replaced(&mut self, copy: &CopyId, unix_ms: u64) {
        self.retained.entry(copy.clone()).or_insert(Some(unix_ms));
        self.copy_ages_ms.remove(copy);
    }

    /// Holds a copy until an operator deletes it, because it preserves data that the database lost without
    /// the operator's consent.
    pub(crate) fn retain_lost(&mut self, copy: &CopyId) {
        self.retained.insert(copy.clone(), None);
    }

    /// Forgets the copies other than the `remaining` ones.
    pub(crate) fn forget_deleted(&mut self, remaining: &[CopyInfo]) {
        let exists = |id: &CopyId| remaining.iter().any(|copy| copy.id == *id);
        self.retained.retain(|id, _| exists(id));
        self.crash_times.retain(|id, _| exists(id));
        self.copy_ages_ms.retain(|id, _| exists(id));
        self.restorable.retain(|_, id| exists(id));
    }
}

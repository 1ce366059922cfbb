//! Numbers the copies, and records which of them must stay and for how long.

use aegis_updates_model::data::{CopyId, CopyInfo, CopyKind, REPLACED_KEPT_MS, Retained};

use super::Records;
use super::restart::Attempts;

impl Records {
    #[cfg_attr(feature = "testing", visibility::make(pub))]
    pub(crate) const fn retained(&self) -> &Retained {
        &self.retained
    }

    pub const fn next_expiry_unix_ms(&self) -> Option<u64> {
        self.next_expiry_unix_ms
    }

    /// Whether the restart in progress may still need this copy.
    pub fn needs(&self, copy: &CopyId) -> bool {
        self.restart().is_some_and(|restart| {
            let Attempts { pending, saved, .. } = restart.attempts();
            let restores = pending.iter().flat_map(|it| &it.start.restores);
            let mut restores = restores.chain(restart.restores());
            saved.contains(copy) || restores.any(|restore| restore.copy == *copy)
        })
    }

    /// Whether the copy may be deleted early to make room, because it holds nothing that was lost.
    /// A conversion can be repeated. A `Replaced` copy without a number is never spare: it may hold the
    /// writes that the restore of a `--back-up-data` copy discarded.
    pub(crate) fn is_spare(&self, copy: &CopyInfo) -> bool {
        let is_expendable = copy.kind == CopyKind::Converted
            || copy.kind == CopyKind::Replaced && copy.id.number().is_some();
        let is_kept =
            self.retained.contains_key(&copy.id) || self.crash_times.contains_key(&copy.id);
        is_expendable && !is_kept && !self.needs(&copy.id)
    }

    /// Returns when a copy expires by age, if it does.
    pub(crate) fn expires_unix_ms(&self, copy: &CopyInfo) -> Option<u64> {
        let until_ms = match self.retained.get(&copy.id) {
            Some(until_ms) => *until_ms,
            None => (copy.kind == CopyKind::Replaced)
                .then(|| copy.created_unix_ms.saturating_add(REPLACED_KEPT_MS)),
        }?;
        let crash_ms = self.crash_times.get(&copy.id);
        let after_crash_ms = crash_ms.map_or(0, |it| it.saturating_add(REPLACED_KEPT_MS));
        Some(until_ms.max(after_crash_ms))
    }

    /// Keeps a copy for at least seven days after a crash. Unlike `retain_replaced`, this does not limit
    /// the life of a copy that a rollback needs.
    pub(crate) fn keep_for_crash(&mut self, copy: &CopyId, unix_ms: u64) {
        self.crash_times.insert(copy.clone(), unix_ms);
    }

    /// Returns the time of the crash for which a copy must stay, although no rollback can use it.
    pub(crate) fn kept_for_crash(&self, copy: &CopyId, now_ms: u64) -> Option<u64> {
        let crash_ms = self.crash_times.get(copy).copied();
        crash_ms.filter(|it| now_ms < it.saturating_add(REPLACED_KEPT_MS))
    }

    /// Numbers order the copies by age, so the next one exceeds all that are recorded or on disk.
    pub(crate) fn allocate_number(&mut self, copies: &[CopyInfo]) -> CopyId {
        let numbers = copies.iter().filter_map(|copy| copy.id.number());
        self.last_copy = numbers.fold(self.last_copy, u64::max) + 1;
        CopyId::numbered(self.last_copy)
    }

    /// Keeps a copy of replaced files until its age limit, counted from `since_ms`.
    pub(crate) fn retain_replaced(&mut self, copy: &CopyId, since_ms: u64) {
        let until_ms = since_ms.saturating_add(REPLACED_KEPT_MS);
        self.retained.entry(copy.clone()).or_insert(Some(until_ms));
        self.next_expiry_unix_ms.get_or_insert(until_ms);
    }

    /// Keeps a copy until an operator deletes it, because it holds records that were lost without consent.
    pub(crate) fn retain_lost(&mut self, copy: &CopyId) {
        self.retained.insert(copy.clone(), None);
    }

    /// Forgets the copies that are gone, and finds the next expiry among the `remaining` ones.
    pub(crate) fn schedule_expiry(&mut self, remaining: &[CopyInfo]) {
        let exists = |id: &CopyId| remaining.iter().any(|copy| copy.id == *id);
        self.retained.retain(|id, _| exists(id));
        self.crash_times.retain(|id, _| exists(id));
        self.restorable.retain(|_, id| exists(id));
        let times = remaining.iter().filter_map(|it| self.expires_unix_ms(it));
        self.next_expiry_unix_ms = times.min();
    }
}

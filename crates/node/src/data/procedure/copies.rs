//! Deletes the copies that have expired, and spare ones if space is short.

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::data::{
    CopyId, CopyInfo, CopyKind, DataError, DataTask, Retained, newest,
};

use super::host::{DataHost, Process};
use super::step::Step;
use crate::data::decision::{Reachable, expiry};

/// Fails unless this many copies fit, if necessary in place of the spare ones.
pub async fn check_room(host: &mut impl DataHost, copies: u64) -> Result<(), DataError> {
    Step::load(host).await?.check_room(copies, None).await
}

/// Returns the `--back-up-data` copy that a rollback to this binary restores.
pub async fn whole_copy_of(
    host: &mut impl DataHost,
    binary: Digest,
) -> Result<Option<CopyId>, DataError> {
    Ok(newest(&host.copies().await?, CopyKind::WholeDirectory, binary).cloned())
}

/// Deletes the `--back-up-data` copies that no rollback can use, if `good` is running. The current
/// data is valid for that binary, so its own copy must never be restored.
pub async fn retire_whole_copies(host: &mut impl DataHost, good: Digest) -> Result<(), DataError> {
    let mut copies = host.copies().await?;
    copies.retain(|copy| copy.kind == CopyKind::WholeDirectory);
    let reachable = Reachable {
        running: good,
        rollback_target: None,
        is_irreversible: false,
    };
    for copy in expiry::unusable(&copies, reachable, &Retained::new()) {
        let records = host.load().await?;
        let is_needed = records.needs(&copy) || records.is_half_restored();
        if !is_needed && host.observe_process().await? == Process::Running(good) {
            host.delete(&copy).await?;
        }
    }
    Ok(())
}

impl<H: DataHost> Step<'_, H> {
    /// Fails unless this many copies fit, if necessary in place of the spare ones.
    /// `source` is the copy that the task restores. It stays, although no restart refers to it yet.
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

    /// Deletes the converted copies that no restore needs. The next restart deletes any that remain.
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

    /// Deletes the copies that no rollback can use, now that `task` has ended with `running` verified.
    ///
    /// The copy that an operator has just restored from expires by age instead, so that its other models
    /// can still be restored.
    pub(super) async fn expire_unusable(
        &mut self,
        task: &DataTask,
        running: Digest,
    ) -> Result<(), DataError> {
        let reachable = Reachable {
            running,
            rollback_target: task.rollback_target,
            is_irreversible: task.is_irreversible && running == task.target,
        };
        let mut copies = self.host.copies().await?;
        for id in expiry::unusable(&copies, reachable, self.records.retained()) {
            let is_source = task.policy.restore_copy.as_ref() == Some(&id);
            match copies.iter().find(|copy| is_source && copy.id == id) {
                Some(copy) if copy.kind == CopyKind::Replaced => {
                    self.records.retain_replaced(&id, copy.created_unix_ms)
                }
                // A rollback would restore an outdated `--back-up-data` copy, so that kind cannot stay.
                Some(copy) if copy.kind != CopyKind::WholeDirectory => {
                    self.records.retain_replaced(&id, self.host.unix_ms())
                }
                Some(_) | None => self.expire(&id, &mut copies).await?,
            }
        }
        self.records.schedule_expiry(&copies);
        self.store().await
    }

    /// Deletes the copy that stayed only for the crash watch, unless a crash or a loss keeps it.
    pub(super) async fn expire_watched(&mut self, id: &CopyId) -> Result<(), DataError> {
        let mut copies = self.host.copies().await?;
        if !self.records.retained().contains_key(id) {
            self.expire(id, &mut copies).await?;
        }
        self.records.schedule_expiry(&copies);
        Ok(())
    }

    /// Deletes a copy that no rollback can use, and removes it from `copies`. It stays if it may hold
    /// what a crash has damaged, or what one may still damage (R24).
    async fn expire(&mut self, id: &CopyId, copies: &mut Vec<CopyInfo>) -> Result<(), DataError> {
        // A rollback would restore an outdated `--back-up-data` copy.
        let may_stay = copies
            .iter()
            .any(|copy| copy.id == *id && copy.kind != CopyKind::WholeDirectory);
        let crash_ms = self.records.kept_for_crash(id, self.host.unix_ms());
        if let Some(crash_ms) = crash_ms.filter(|_| may_stay) {
            self.records.retain_replaced(id, crash_ms);
        } else if !(may_stay && self.records.keep_while_watching(id)) {
            self.host.delete(id).await?;
            copies.retain(|copy| copy.id != *id);
        }
        Ok(())
    }
}

/// Deletes the copies that have reached their age limit, unless a restart is in progress.
pub async fn expire_by_age(host: &mut impl DataHost) -> Result<(), DataError> {
    let (mut records, now_ms) = (host.load().await?, host.unix_ms());
    let is_due = |at_ms: Option<u64>| at_ms.is_some_and(|at_ms| at_ms <= now_ms);
    if records.restart().is_some() || !is_due(records.next_expiry_unix_ms()) {
        return Ok(());
    }
    let mut remaining = Vec::new();
    for copy in host.copies().await? {
        if is_due(records.expires_unix_ms(&copy)) {
            host.delete(&copy.id).await?;
        } else {
            remaining.push(copy);
        }
    }
    records.schedule_expiry(&remaining);
    host.store(&records).await
}

//! Deletes the copies that have expired, and spare ones if space is short.

use super::host::{DataHost, Process};
use super::step::Step;
use crate::base::digest::Digest;
use crate::data::decision::{Reachable, expiry};
use crate::data::records::Records;
use crate::data::values::{
    CopyId, CopyInfo, CopyKind, REPLACED_KEPT_MS, Retained, Unknown, newest,
};

/// Fails unless this many copies fit, if necessary in place of the spare ones.
pub async fn check_room(
    host: &mut impl DataHost,
    records: &Records,
    copies: u64,
) -> Result<(), Unknown> {
    match host.check_room(copies).await {
        Err(why) if why.is_disk_full() && delete_spare(host, records).await? => {
            host.check_room(copies).await
        }
        result => result,
    }
}

/// Returns the `--back-up-data` copy that a rollback to this binary restores.
pub async fn whole_copy_of(
    host: &mut impl DataHost,
    binary: Digest,
) -> Result<Option<CopyId>, Unknown> {
    Ok(newest(&host.copies().await?, CopyKind::WholeDirectory, binary).cloned())
}

/// Deletes the `--back-up-data` copies that no rollback can use, if `good` is running. The current
/// data is valid for that binary, so its own copy must never be restored.
pub async fn retire_whole_copies(host: &mut impl DataHost, good: Digest) -> Result<(), Unknown> {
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
        if !is_needed && host.process().await? == Process::Running(good) {
            host.delete(&copy).await?;
        }
    }
    Ok(())
}

impl<H: DataHost> Step<'_, H> {
    /// Keeps a copy of replaced files until its age limit. The caller stores the records.
    pub(super) fn retain_replaced(&mut self, copy: CopyId) {
        let until_ms = self.host.unix_ms().saturating_add(REPLACED_KEPT_MS);
        self.records.retained.entry(copy).or_insert(Some(until_ms));
        self.records.next_expiry_unix_ms.get_or_insert(until_ms);
    }

    /// Deletes the converted copies that no restore needs. The next restart deletes any that remain.
    pub(super) async fn delete_conversions(&mut self) {
        for copy in self.host.copies().await.unwrap_or_default() {
            if copy.id.is_converted() && !self.records.needs(&copy.id) {
                let _ = self.host.delete(&copy.id).await;
            }
        }
    }
}

/// Deletes the spare copies, and returns whether there were any.
pub(super) async fn delete_spare(
    host: &mut impl DataHost,
    records: &Records,
) -> Result<bool, Unknown> {
    let mut copies = host.copies().await?;
    copies.retain(|copy| expiry::is_spare(copy, &records.retained) && !records.needs(&copy.id));
    for copy in &copies {
        host.delete(&copy.id).await?;
    }
    Ok(!copies.is_empty())
}

/// Deletes the copies that no rollback can use. The caller stores the records.
///
/// `source` is the copy that an operator has just restored from. It expires by age instead, so that
/// its other models can still be restored.
pub async fn expire_unusable(
    host: &mut impl DataHost,
    records: &mut Records,
    reachable: Reachable,
    source: Option<&CopyId>,
) -> Result<(), Unknown> {
    let mut copies = host.copies().await?;
    for id in expiry::unusable(&copies, reachable, &records.retained) {
        // A rollback would restore an outdated `--back-up-data` copy, so that kind cannot stay.
        let can_stay = |copy: &&CopyInfo| copy.id == id && copy.kind != CopyKind::WholeDirectory;
        if source == Some(&id)
            && let Some(copy) = copies.iter().find(can_stay)
        {
            let until_ms = expiry::expires_unix_ms(copy, &records.retained)
                .unwrap_or_else(|| host.unix_ms().saturating_add(REPLACED_KEPT_MS));
            records.retained.insert(id, Some(until_ms));
        } else if !records.needs(&id) {
            host.delete(&id).await?;
            copies.retain(|copy| copy.id != id);
        }
    }
    schedule(records, &copies);
    Ok(())
}

/// Deletes the copies that have reached their age limit, unless a restart is in progress.
pub async fn expire_by_age(host: &mut impl DataHost) -> Result<(), Unknown> {
    let (mut records, now_ms) = (host.load().await?, host.unix_ms());
    let is_due = |at_ms: Option<u64>| at_ms.is_some_and(|at_ms| at_ms <= now_ms);
    if records.restart.is_some() || !is_due(records.next_expiry_unix_ms) {
        return Ok(());
    }
    let mut remaining = Vec::new();
    for copy in host.copies().await? {
        if is_due(expiry::expires_unix_ms(&copy, &records.retained)) {
            host.delete(&copy.id).await?;
        } else {
            remaining.push(copy);
        }
    }
    schedule(&mut records, &remaining);
    host.store(&records).await
}

fn schedule(records: &mut Records, copies: &[CopyInfo]) {
    let retained = &mut records.retained;
    retained.retain(|id, _| copies.iter().any(|copy| copy.id == *id));
    let times = copies.iter();
    let times = times.filter_map(|copy| expiry::expires_unix_ms(copy, retained));
    records.next_expiry_unix_ms = times.min();
}

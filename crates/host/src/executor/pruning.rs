//! Periodically removes the database binaries that this host no longer needs. There are four kinds:
//!
//! - A *download* is a binary that a plan has staged, or the archive that it came in.
//! - A *backup* is a binary that has run on this host, and is kept for a rollback.
//! - A *release directory* holds the unpacked files of one release.
//! - The *prepared binary* is written next to the install path before an update, ready for the swap. It
//!   is left over if that update never reaches this node.

use std::collections::BTreeSet;
use std::num::NonZeroUsize;
use std::time::Duration;

use aegis_updates_host_os::{MutexExt as _, run_blocking};
use aegis_updates_host_release::{
    BinaryError, Prepared, discard_prepared, find_any_prepared, prune_binaries, release_dirs,
};
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::plans::origins::archive_digest;
use aegis_updates_node::host_machine::Ledger;
use tokio::time::Instant;

use super::Executor;

const PRUNE_INTERVAL: Duration = Duration::from_secs(60);
/// How many downloads to keep besides those that the ledger references. A pending plan may have staged two
/// that the ledger does not reference: a binary, and the archive that it came in.
const STAGED_KEPT: usize = 2;
/// The default for `origins.releases_kept`: how many previous releases stay available to
/// `rollback`.
const BACKUPS_KEPT: usize = 4;

impl Executor {
    /// Notes which binaries the ledger (the host's stored progress) references, so that `prune` keeps them.
    pub(super) fn record_needed(&self, ledger: &Ledger) {
        *self.needed_binaries.locked() = ledger.needed_binaries();
    }

    /// Returns the digests of the signed releases that the cluster lists as available for installation, and
    /// of their archives. Pruning keeps these downloads, because an operator may have uploaded them
    /// to a cluster that cannot download them again.
    fn offered_digests(&self) -> impl Iterator<Item = Digest> {
        let (repository, _) = self.link.repository();
        let offers = repository.map(|repository| repository.metadata.offers);
        let offers = offers.into_iter().flatten();
        offers.flat_map(|release| {
            archive_digest(&release.url)
                .into_iter()
                .chain([release.sha256])
        })
    }

    /// Removes unused binaries if pruning is due and no action is using the files. Each release is
    /// stored once when it is staged and again as a backup after it has run, so the disk would
    /// otherwise fill up.
    pub(super) async fn prune(&self) {
        if !self.take_pruning_turn() {
            return;
        }
        // An action that is using the binaries holds this lock. Pruning then waits for the next interval.
        let Ok(mut prepared_guard) = self.prepared_binary.try_lock() else {
            return;
        };
        let needed = self.needed_binaries.locked().clone();
        self.prune_prepared(&mut prepared_guard, &needed).await;
        self.prune_stored(needed).await;
    }

    /// Returns whether pruning is due, and if so, starts the next interval.
    fn take_pruning_turn(&self) -> bool {
        let mut last_pruned = self.last_pruned.locked();
        let is_due = last_pruned.is_none_or(|at| at.elapsed() >= PRUNE_INTERVAL);
        if is_due {
            *last_pruned = Some(Instant::now());
        }
        is_due
    }

    /// Removes the prepared binary, unless it is `needed`.
    async fn prune_prepared(&self, prepared: &mut Option<Prepared>, needed: &BTreeSet<Digest>) {
        if prepared.is_none() {
            // A previous daemon process may have left one.
            *prepared = find_any_prepared(&self.paths.install).await.unwrap_or(None);
        }
        let is_unused = prepared
            .take_if(|it| !needed.contains(&it.digest()))
            .is_some();
        if is_unused && let Err(error) = discard_prepared(&self.paths.install).await {
            tracing::warn!(%error, "failed to remove an unused staged binary next to the install path");
        }
    }

    /// Removes the older downloads, backups and release directories that are not `needed`.
    async fn prune_stored(&self, needed: BTreeSet<Digest>) {
        let mut needed_downloads = needed.clone();
        needed_downloads.extend(self.offered_digests());
        let paths = self.paths.clone();
        let keep_count = paths.fetch_config.releases_kept;
        let keep_count = keep_count.map_or(BACKUPS_KEPT, NonZeroUsize::get);
        let pruned = run_blocking(move || {
            let artifacts = prune_binaries(&paths.artifacts, &needed_downloads, STAGED_KEPT)?;
            let backups = prune_binaries(&paths.backups, &needed, keep_count)?;
            let unpacked = release_dirs::prune(&paths.install, &needed, keep_count)?;
            Ok::<_, BinaryError>(artifacts + backups + unpacked)
        });
        match pruned.await {
            Ok(0) => {}
            Ok(count) => tracing::info!(count, "removed unused binaries"),
            Err(error) => tracing::warn!(%error, "failed to remove unused binaries"),
        }
    }
}

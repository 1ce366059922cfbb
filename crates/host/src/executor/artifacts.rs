//! Actions on binaries: staging a release, saving the previous binary, preparing the new one next
//! to the install path, and swapping it in.

use std::path::PathBuf;

use aegis_updates_core::base::digest::Digest;
use aegis_updates_core::base::duration::Millis;
use aegis_updates_core::host_machine::{Failure, FailureKind, Gave, Source};
use aegis_updates_core::plans::spec::Binary;
use tokio::sync::OwnedMutexGuard;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::failures::{of_binary, of_process, timed_out};
use super::{Executor, Places};
use crate::binary::fetch::shared;
use crate::binary::fetch::shared::Wanted;
use crate::binary::probe::Probe;
use crate::binary::{
    Limits, Prepared, Running, apply_before, backup_current_binary, discard, installed_durably,
    kept_durably, prepare, prepared, require_room, require_writable, stage_binary, verify_sha256,
};
use crate::files;
use crate::process::ProcessManager;

/// The number of files that one swap creates in a directory: the new file and a temporary one.
const INODES_NEEDED: u64 = 2;
/// The timeout for removing a prepared binary. Any disk that can still serve a database is faster,
/// and the node can return to rotation even if the removal times out.
const REMOVED_WITHIN: Millis = Millis::seconds(10);

/// The lock on the files next to the install path. It guards the prepared binary, if there is one.
type Verified = OwnedMutexGuard<Option<Prepared>>;

impl Executor {
    /// Does everything for an update that is possible while the node still serves: verifies the
    /// signature, fetches, checks and test-runs the binary, and prepares it for the swap.
    pub(super) async fn stage(
        &self,
        target: &Binary,
        running: Option<&str>,
        url: &str,
        timeout: Millis,
        unwanted: &CancellationToken,
    ) -> Result<Gave, Failure> {
        self.stop_fetching_ahead();
        let fetching = self.fetching();
        let signed = fetching.admitted(target, running).await?;
        let whole = self.whole(url, signed.as_ref()).await;
        let whole = whole.map_err(|why| Failure::new(FailureKind::Lasting, why))?;
        let fetched = fetching.fetch(url, Wanted::of(target.digest, whole), signed, timeout);
        // A download can take half an hour, so it is cancellable. The next attempt starts from
        // scratch anyway.
        let fetched = unwanted.run_until_cancelled(fetched).await;
        let fetched = fetched.unwrap_or_else(|| Err(Failure::cancelled()))?;
        let program = match whole {
            Some(_) => self.unpack(fetched.path, target.digest).await?,
            None => fetched.path,
        };
        let staged = stage_binary(&program, &target.digest)
            .await
            .map_err(of_binary)?;
        let probe = Probe::new(self.adapter.probe_arguments().to_vec());
        probe
            .run(&staged.path, Some(&self.lock))
            .await
            .map_err(of_binary)?;
        // The swap needs a copy of the new binary, and the backup may need one of the old. Check
        // for space now, while every node still serves.
        let places = self.places.clone();
        let room = files::off_runtime(move || {
            let beside = files::parent(places.install.replaced());
            require_writable(beside)?;
            require_room(beside, staged.size, INODES_NEEDED)?;
            require_room(&places.backups, staged.size, INODES_NEEDED)
        });
        room.await.map_err(of_binary)?;
        // Write the copy now, so that it does not add to the time that the node is out of rotation.
        self.prepare(&target.digest, Source::Staged, timeout).await
    }

    /// Pins the release repository's root as soon as the log names one. Later log entries cannot
    /// replace it.
    pub(super) async fn pin(&self) {
        let (repository, _) = self.link.repository();
        if let Some(repository) = &repository
            && let Err(error) = self.places.keyring.root(Some(repository)).await
        {
            tracing::error!(%error, "failed to pin the root metadata of the release repository");
        }
    }

    /// Checks that the rollback target is intact on this host, and fetches it from another member
    /// if not.
    pub(super) async fn check_backup(&self, digest: &Digest) -> Result<Gave, Failure> {
        if self.places.install.link().is_some() {
            return self.is_unpacked(digest).await;
        }
        let backups = &self.places.backups;
        let path = backups.join(digest.to_string());
        let Err(error) = verify_sha256(&path, digest).await else {
            return Ok(Gave::Nothing);
        };
        match shared::found(&*self.link, backups, digest, &Limits::default()).await {
            Some(_) => Ok(Gave::Nothing),
            None => Err(Failure::new(
                FailureKind::Lasting,
                format!(
                    "no host has the binary to roll back to ({error}); fetch it again with \
                     `aegis-updates roll VERSION --allow-downgrade --url URL`"
                ),
            )),
        }
    }

    /// Saves the current binary for a rollback, and fails if it does not have this digest.
    pub(super) async fn back_up(&self, digest: &Digest, within: Millis) -> Result<Gave, Failure> {
        let (process, places, digest) = (self.process.clone(), self.places.clone(), *digest);
        let digests = self.digests.clone();
        let work = move |turn: Verified| async move {
            let _turn = turn;
            let kept = kept_durably(&places.backups, &digest, &digests);
            if kept.await.map_err(of_binary)? {
                return Ok(());
            }
            let running = match process.running().await.map_err(of_process)? {
                Some(life) => Running::Process(life.pid),
                None => Running::Path(places.install.program().to_owned()),
            };
            let backup = backup_current_binary(running, &places.backups)
                .await
                .map_err(of_binary)?;
            if backup.digest == digest {
                // Cache the copy's digest now, so that the next update need not hash it while the
                // node is drained.
                let kept = kept_durably(&places.backups, &digest, &digests);
                return kept.await.map(drop).map_err(of_binary);
            }
            let (found, wanted) = (backup.digest.short(), digest.short());
            Err(Failure::new(
                FailureKind::Lasting,
                format!("failed to save the previous binary: expected {wanted}, found {found}"),
            ))
        };
        let doing = "saving the previous binary";
        self.on_files(doing, within, work).await
    }

    /// Writes the binary next to the install path, unless a verified copy is already there.
    pub(super) async fn prepare(
        &self,
        digest: &Digest,
        from: Source,
        within: Millis,
    ) -> Result<Gave, Failure> {
        let (process, places, digest) = (self.process.clone(), self.places.clone(), *digest);
        let work = move |mut verified: Verified| async move {
            if let Some(ready) = verified.as_ref()
                && ready.digest() == digest
                && ready.is_ready().await
            {
                return Ok(());
            }
            *verified = None;
            let whole = prepared(&places.install, &digest).await;
            *verified = match whole.map_err(of_binary)? {
                Some(whole) => Some(whole),
                None => {
                    let source = match from {
                        Source::Staged | Source::Backup => places.kept(digest, from).await,
                        Source::Running => executable(&*process).await?,
                    };
                    let written = prepare(&source, &places.install, &digest).await;
                    Some(written.map_err(of_binary)?)
                }
            };
            Ok(())
        };
        let doing = "writing the new binary next to the install path";
        self.on_files(doing, within, work).await
    }

    pub(super) async fn remove_prepared(&self) -> Result<Gave, Failure> {
        let install = self.places.install.clone();
        let work = move |mut verified: Verified| async move {
            *verified = None;
            discard(&install).await.map_err(of_binary)
        };
        let doing = "removing the staged binary next to the install path";
        self.on_files(doing, REMOVED_WITHIN, work).await
    }

    /// Runs `work` under the lock on the prepared files, with a timeout.
    ///
    /// File I/O cannot be interrupted inside a system call. After a timeout, the work continues in
    /// the background and keeps the lock, so nothing else touches those files until it finishes.
    async fn on_files<W>(
        &self,
        doing: &str,
        within: Millis,
        work: impl FnOnce(Verified) -> W,
    ) -> Result<Gave, Failure>
    where
        W: Future<Output = Result<(), Failure>> + Send + 'static,
    {
        let in_turn = async {
            let verified = self.verified.clone().lock_owned().await;
            // A spawned task keeps running if this future is dropped.
            tokio::spawn(work(verified)).await
        };
        match timeout(within.as_duration(), in_turn).await {
            Ok(Ok(done)) => done.map(|()| Gave::Nothing),
            Ok(Err(panicked)) => Err(Failure::new(FailureKind::Lasting, panicked.to_string())),
            Err(_) => Err(timed_out(doing, within)),
        }
    }

    /// Renames the prepared binary over the install path. `not_after_ms` is when the restart permit
    /// expires.
    ///
    /// A file that `prepare` verified is not hashed again, because the permit is short and a binary
    /// can be large.
    pub(super) async fn swap(
        &self,
        digest: &Digest,
        not_after_ms: Option<u64>,
        locked: bool,
    ) -> Result<Gave, Failure> {
        let install = &self.places.install;
        let mut verified = self.verified.lock().await;
        if verified.as_ref().map(Prepared::digest) != Some(*digest) {
            // A previous daemon process prepared the file for a revert. A revert needs no permit,
            // so there is time to hash it.
            let installed = installed_durably(install, digest);
            if installed.await.map_err(of_binary)? {
                return Ok(Gave::Nothing);
            }
            *verified = prepared(install, digest).await.map_err(of_binary)?;
        }
        let Some(ready) = verified.as_mut() else {
            return Err(Failure::new(
                FailureKind::Passing,
                format!(
                    "verified binary {} is not staged next to the install path",
                    digest.short()
                ),
            ));
        };
        // Only a swap under a permit waits for a data restore. A reverted node keeps its current
        // data.
        let awaits_data = not_after_ms.is_some() && self.awaits_data(*digest).await;
        ready
            .set_locked(locked || awaits_data)
            .await
            .map_err(of_binary)?;
        apply_before(ready, not_after_ms).await.map_err(of_binary)?;
        ready.teach(&self.digests);
        *verified = None;
        Ok(Gave::Nothing)
    }
}

async fn executable(process: &dyn ProcessManager) -> Result<PathBuf, Failure> {
    match process.running().await.map_err(of_process)? {
        Some(life) => Ok(PathBuf::from(format!("/proc/{}/exe", life.pid))),
        None => Err(Failure::new(
            FailureKind::Passing,
            "cannot restore the binary from the running process: the database is not running",
        )),
    }
}

impl Places {
    /// Returns the path of a stored binary, preferring the directory that `from` names. The other
    /// directory is equally valid, because files are identified by digest. For example, a rollback
    /// plan stages a binary that is among the backups.
    async fn kept(&self, digest: Digest, from: Source) -> PathBuf {
        let staged = self.artifacts.join(digest.to_string());
        let backup = self.backups.join(digest.to_string());
        let (first, other) = match from {
            Source::Backup => (backup, staged),
            Source::Staged | Source::Running => (staged, backup),
        };
        let there = tokio::fs::try_exists(&first).await;
        if there.unwrap_or(false) { first } else { other }
    }
}

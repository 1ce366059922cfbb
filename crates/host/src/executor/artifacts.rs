//! Effects on binaries: fetched and judged, kept, written beside the install path, renamed over it.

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

/// Files that one swap makes in a directory: the new one, and one more while it is written.
const INODES_NEEDED: u64 = 2;
/// Longer than any disk takes that still serves a database. The node can be undrained without it.
const REMOVED_WITHIN: Millis = Millis::seconds(10);

/// The file beside the install path, in the hands of whoever works on files.
type Verified = OwnedMutexGuard<Option<Prepared>>;

impl Executor {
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
        // It may take half an hour, and leaves nothing that the next would not begin anew.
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
        // The swap writes the new file, and the backup may write the old one: found out now, while
        // every node still serves.
        let places = self.places.clone();
        let room = files::off_runtime(move || {
            let beside = files::parent(places.install.replaced());
            require_writable(beside)?;
            require_room(beside, staged.size, INODES_NEEDED)?;
            require_room(&places.backups, staged.size, INODES_NEEDED)
        });
        room.await.map_err(of_binary)?;
        // Now, while the node serves: it would be out of the balancer for as long otherwise.
        self.prepare(&target.digest, Source::Staged, timeout).await
    }

    /// The first root that the log names is this host's for good, whoever writes to the log later.
    pub(super) async fn pin(&self) {
        let (repository, _) = self.link.repository();
        if let Some(repository) = &repository
            && let Err(error) = self.places.keyring.root(Some(repository)).await
        {
            tracing::error!(%error, "failed to pin the root metadata of the release repository");
        }
    }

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
                // So that it is known when the next update takes this node from its clients.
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

    /// Work on files cannot be broken off inside a system call. What takes longer than its time is left to
    /// end by itself, and nothing else begins on these files before it has.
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
            // A task is not dropped with whoever waits for it.
            tokio::spawn(work(verified)).await
        };
        match timeout(within.as_duration(), in_turn).await {
            Ok(Ok(done)) => done.map(|()| Gave::Nothing),
            Ok(Err(panicked)) => Err(Failure::new(FailureKind::Lasting, panicked.to_string())),
            Err(_) => Err(timed_out(doing, within)),
        }
    }

    /// What `prepare` verified is not read again here: a permit's lease is short, and a binary may be large.
    pub(super) async fn swap(
        &self,
        digest: &Digest,
        not_after_ms: Option<u64>,
        locked: bool,
    ) -> Result<Gave, Failure> {
        let install = &self.places.install;
        let mut verified = self.verified.lock().await;
        if verified.as_ref().map(Prepared::digest) != Some(*digest) {
            // An earlier daemon prepared it, for a node that is put back: that needs no permit.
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
        // Under a permit: a node that is merely put back goes on with the data that it has.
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
    /// The named place first. The other serves as well: a plan that takes another back stages what lies
    /// among the backups, and a file of this digest is this binary wherever it lies.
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

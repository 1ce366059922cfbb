//! The executor's actions on the database's binary. In the order of an update:
//!
//! - `stage` downloads and verifies a release.
//! - `prepare` writes a copy of the new binary next to the install path.
//! - `back_up` saves the current binary for a rollback.
//! - `swap` renames the prepared copy over the install path.
//! - Before a rollback, `stage_rollback` verifies the saved binary and prepares it in the same way.
//!
//! The *install path* is the file from which the database starts. Some hosts instead keep each release in
//! its own *release directory*, unpacked from an archive, and switch a symbolic link to install it.
//!
//! Apart from these actions, `pin_root` stores the release repository's *root metadata*, which lists the
//! keys that may sign releases.

use std::path::PathBuf;

use aegis_updates_host_managers::ProcessManager;
use aegis_updates_host_os::{Owner, background, files, proc, run_blocking};
use aegis_updates_host_release::{
    BinaryProbe, Limits, Prepared, Running, apply_before, backup_current_binary, discard_prepared,
    find_prepared, has_durable_backup, is_durably_installed, prepare, require_space,
    require_writable, stage_binary, verify_sha256,
};
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::duration::Millis;
use aegis_updates_model::plans::spec::Binary;
use aegis_updates_node::host_machine::{BinarySource, EffectOutput, Failure, FailureKind};
use tokio::sync::OwnedMutexGuard;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::failures::{binary_failure, process_failure, timed_out};
use super::{Executor, HostPaths};
use crate::executor::peer_fetch;
use crate::executor::peer_fetch::FetchTarget;

/// The number of files that one swap creates in a directory: the new file and a temporary one.
const INODES_NEEDED: u64 = 2;
/// The timeout for removing a prepared binary. It can be short, because a working disk needs far less
/// time, and the node can return to rotation even if the removal times out.
const REMOVE_TIMEOUT: Millis = Millis::seconds(10);
/// How long `stage_rollback` waits for the old binary to be written next to the install path.
const EARLY_PREPARE_TIMEOUT: Millis = Millis::seconds(10);

/// The lock on the files next to the install path. It guards the prepared binary, if there is one.
type PreparedGuard = OwnedMutexGuard<Option<Prepared>>;

impl Executor {
    /// Does everything for an update that is possible while the node still serves: verifies the
    /// signature, fetches, checks and test-runs the binary, and prepares it for the swap. `running`
    /// is the version that `target` would replace, if known.
    pub(super) async fn stage(
        &self,
        target: &Binary,
        running: Option<&str>,
        url: &str,
        timeout: Millis,
        cancel: &CancellationToken,
    ) -> Result<EffectOutput, Failure> {
        // The host may already be downloading an upcoming release in the background. Stop that download,
        // because this function now fetches the release.
        self.cancel_prefetch();
        let release_fetcher = self.fetcher();
        let signed = release_fetcher.verify_release(target, running).await?;
        // The archive's digest, if this host installs a whole release directory.
        let archive_digest = self.archive_to_unpack(url, signed.as_ref()).await;
        let archive_digest = archive_digest
            .map_err(|why| Failure::new(FailureKind::Permanent, format!("{why:#}")))?;
        let fetched = release_fetcher.fetch(
            url,
            FetchTarget::select(target.digest, archive_digest),
            signed,
            timeout,
        );
        // A download can take half an hour, so stop it as soon as its result is no longer needed. A later
        // attempt starts the download from the beginning.
        let fetched = cancel.run_until_cancelled(fetched).await;
        let fetched = fetched.unwrap_or_else(|| Err(Failure::cancelled()))?;
        let binary_path = match archive_digest {
            Some(_) => self.unpack(fetched.path, target.digest).await?,
            None => fetched.path,
        };
        let staged = stage_binary(&binary_path, &target.digest)
            .await
            .map_err(binary_failure)?;
        // Run the binary once, to find out early if it cannot execute on this host.
        let probe = BinaryProbe {
            owner: self.other_database_user().await,
            environment: match &self.protector {
                Some(protector) => Box::pin(protector.settings.discover_environment()).await,
                None => Default::default(),
            },
            ..BinaryProbe::new(self.adapter.probe_arguments().to_vec())
        };
        probe
            .run(&staged.path, Some(&self.lock))
            .await
            .map_err(binary_failure)?;
        // The swap needs a copy of the new binary, and the backup may need one of the old. Check
        // for space now, while every node still serves.
        let paths = self.paths.clone();
        let space_check = run_blocking(move || {
            let install_dir = files::parent(paths.install.swap_path());
            require_writable(install_dir)?;
            require_space(install_dir, staged.size, INODES_NEEDED)?;
            require_space(&paths.backups, staged.size, INODES_NEEDED)
        });
        space_check.await.map_err(binary_failure)?;
        if archive_digest.is_none() {
            self.store_binary(binary_path, target.digest).await?;
        }
        // Write the copy now, so that it does not add to the time that the node is out of rotation.
        self.prepare(&target.digest, BinarySource::Staged, timeout)
            .await
    }

    /// Returns the user who must test-run a new binary, or `None` if the daemon's own user will do. If
    /// the daemon is root and the database is not, this is the database's user: a release must not run
    /// with more rights than it would have once it is installed.
    async fn other_database_user(&self) -> Option<Owner> {
        /// The overflow user and group, `nobody`.
        const UNPRIVILEGED: u32 = 65_534;
        if !rustix::process::geteuid().is_root() {
            return None;
        }
        let running = self.process.find_process().await.ok().flatten();
        let running = running.and_then(|identity| proc::owner_and_file_limit(identity.pid));
        // If the database is down, its user is unknown, so the test runs as `nobody`.
        let unprivileged = || Owner {
            user: UNPRIVILEGED,
            group: UNPRIVILEGED,
            groups: Vec::new(),
        };
        let owner = running.map_or_else(unprivileged, |(owner, _)| owner);
        (owner.user != 0).then_some(owner)
    }

    /// Stores the release repository's root metadata on this host, as soon as the Raft log has any. From
    /// then on, the host accepts new root metadata from the log only if the stored root's keys have
    /// signed it.
    pub(super) async fn pin_root(&self) {
        let (repository, _) = self.link.repository();
        if let Some(repository) = &repository
            && let Err(error) = self.paths.keyring.root(Some(repository)).await
        {
            tracing::error!(%error, "failed to pin the root metadata of the release repository");
        }
    }

    /// Checks the binary to roll back to, and writes it next to the install path while the node serves.
    pub(super) async fn stage_rollback(&self, digest: &Digest) -> Result<EffectOutput, Failure> {
        self.check_backup(digest).await?;
        // A failure is ignored here. The rollback calls `prepare` again after the drain, and reports a
        // failure of that call.
        let _ = self
            .prepare(digest, BinarySource::Backup, EARLY_PREPARE_TIMEOUT)
            .await;
        Ok(EffectOutput::Nothing)
    }

    /// Checks that this host has an intact copy of the binary to roll back to. If not, fetches the binary
    /// from another member.
    async fn check_backup(&self, digest: &Digest) -> Result<EffectOutput, Failure> {
        // On a host with release directories, the old binary is in its release's directory.
        if self.paths.install.link().is_some() {
            return self.check_unpacked(digest).await;
        }
        let backups = &self.paths.backups;
        let path = backups.join(digest.to_string());
        let Err(error) = verify_sha256(&path, digest).await else {
            return Ok(EffectOutput::Nothing);
        };
        match peer_fetch::fetch_previous_binary(&*self.link, backups, digest, &Limits::default())
            .await
        {
            Some(_) => Ok(EffectOutput::Nothing),
            None => Err(Failure::new(
                FailureKind::Permanent,
                format!(
                    "no host has the binary to roll back to ({error}); fetch it again with \
                     `aegis-updates roll VERSION --allow-downgrade --url URL`"
                ),
            )),
        }
    }

    /// Saves the current binary for a rollback, unless a backup of it exists. Fails if the current binary
    /// does not have this digest.
    pub(super) async fn back_up(
        &self,
        digest: &Digest,
        time_limit: Millis,
    ) -> Result<EffectOutput, Failure> {
        let (process, paths, digest) = (self.process.clone(), self.paths.clone(), *digest);
        let digests = self.digests.clone();
        let work = move |guard: PreparedGuard| async move {
            let _guard = guard;
            let backup_check = has_durable_backup(&paths.backups, &digest, &digests);
            if backup_check.await.map_err(binary_failure)? {
                return Ok(());
            }
            let running = match process.find_process().await.map_err(process_failure)? {
                Some(identity) => Running::Process(identity.pid),
                None => Running::Path(paths.install.program().to_owned()),
            };
            let backup = backup_current_binary(running, &paths.backups)
                .await
                .map_err(binary_failure)?;
            if backup.digest == digest {
                // Cache the copy's digest now, so that the next update need not hash it while the
                // node is drained.
                let backup_check = has_durable_backup(&paths.backups, &digest, &digests);
                return backup_check.await.map(drop).map_err(binary_failure);
            }
            let (actual, expected_digest) = (backup.digest.short(), digest.short());
            Err(Failure::new(
                FailureKind::Permanent,
                format!(
                    "failed to save the previous binary: expected {expected_digest}, found {actual}"
                ),
            ))
        };
        let operation = "saving the previous binary";
        self.with_file_lock(operation, time_limit, work).await
    }

    /// Writes the binary next to the install path, unless a verified copy is already there.
    pub(super) async fn prepare(
        &self,
        digest: &Digest,
        from: BinarySource,
        time_limit: Millis,
    ) -> Result<EffectOutput, Failure> {
        let (process, paths, digest) = (self.process.clone(), self.paths.clone(), *digest);
        let work = move |mut prepared_guard: PreparedGuard| async move {
            if let Some(prepared_file) = prepared_guard.as_ref()
                && prepared_file.digest() == digest
                && prepared_file.is_ready().await
            {
                return Ok(());
            }
            *prepared_guard = None;
            // Reuse an intact copy that a previous daemon process wrote. Otherwise write a new one.
            let existing = find_prepared(&paths.install, &digest).await;
            *prepared_guard = match existing.map_err(binary_failure)? {
                Some(existing) => Some(existing),
                None => {
                    let source = match from {
                        BinarySource::Staged | BinarySource::Backup => {
                            paths.stored_binary(digest, from).await
                        }
                        BinarySource::Running => running_executable(&*process).await?,
                    };
                    let written = prepare(&source, &paths.install, &digest).await;
                    Some(written.map_err(binary_failure)?)
                }
            };
            Ok(())
        };
        let operation = "writing the new binary next to the install path";
        self.with_file_lock(operation, time_limit, work).await
    }

    /// Deletes the copy that `prepare` has written next to the install path.
    pub(super) async fn remove_prepared(&self) -> Result<EffectOutput, Failure> {
        let install = self.paths.install.clone();
        let work = move |mut prepared_guard: PreparedGuard| async move {
            *prepared_guard = None;
            discard_prepared(&install).await.map_err(binary_failure)
        };
        let operation = "removing the staged binary next to the install path";
        self.with_file_lock(operation, REMOVE_TIMEOUT, work).await
    }

    /// Runs `work` under the lock on the prepared files, with a timeout. `operation` describes the
    /// work in the timeout message.
    ///
    /// File I/O cannot be interrupted inside a system call. After a timeout, the work continues in
    /// the background and keeps the lock, so nothing else touches those files until it finishes.
    async fn with_file_lock<W>(
        &self,
        operation: &str,
        time_limit: Millis,
        work: impl FnOnce(PreparedGuard) -> W,
    ) -> Result<EffectOutput, Failure>
    where
        W: Future<Output = Result<(), Failure>> + Send + 'static,
    {
        let locked_work = async {
            let prepared_guard = self.prepared_binary.clone().lock_owned().await;
            // A spawned task keeps running if this future is dropped. It does not inherit the low priority
            // of a background caller, so pass that priority on.
            let is_background = background::is_background_task();
            tokio::spawn(background::scope(is_background, work(prepared_guard))).await
        };
        match timeout(time_limit.as_duration(), locked_work).await {
            Ok(Ok(result)) => result.map(|()| EffectOutput::Nothing),
            Ok(Err(panicked)) => Err(Failure::new(FailureKind::Permanent, panicked.to_string())),
            Err(_) => Err(timed_out(operation, time_limit)),
        }
    }

    /// Renames the prepared binary over the install path. `locked` asks for the start lock: the binary is
    /// installed without execute permission, so that the process manager cannot start it too early. The
    /// start lock is also applied if data must be copied or restored before this binary starts.
    ///
    /// `not_after_ms` is the expiry of the restart permit, the leader's time-limited permission to
    /// restart this node. It is `None` for a revert, which abandons the update, reinstalls the old
    /// binary and needs no permit.
    ///
    /// A file that `prepare` has verified is not hashed again, because the permit could expire while a
    /// large binary is hashed.
    pub(super) async fn swap(
        &self,
        digest: &Digest,
        not_after_ms: Option<u64>,
        locked: bool,
    ) -> Result<EffectOutput, Failure> {
        let install = &self.paths.install;
        let mut prepared_guard = self.prepared_binary.lock().await;
        if prepared_guard.as_ref().map(Prepared::digest) != Some(*digest) {
            // This daemon process has not prepared the file. That happens if the daemon was restarted
            // during a revert, so the previous process may have prepared or even installed the file. A
            // revert has no permit that could expire, so there is time to hash both files.
            let installed = is_durably_installed(install, digest);
            if installed.await.map_err(binary_failure)? {
                return Ok(EffectOutput::Nothing);
            }
            *prepared_guard = find_prepared(install, digest)
                .await
                .map_err(binary_failure)?;
        }
        let Some(prepared_file) = prepared_guard.as_mut() else {
            return Err(Failure::new(
                FailureKind::Transient,
                format!(
                    "verified binary {} is not staged next to the install path",
                    digest.short()
                ),
            ));
        };
        // A swap without a permit is a revert. A revert keeps the current data, so its binary need not wait
        // for the restore of a data-directory copy.
        let has_permit = not_after_ms.is_some();
        let awaits_data = self.awaits_data(*digest, has_permit).await;
        prepared_file
            .set_locked(locked || awaits_data)
            .await
            .map_err(binary_failure)?;
        apply_before(prepared_file, not_after_ms)
            .await
            .map_err(binary_failure)?;
        prepared_file.cache_digest(&self.digests);
        *prepared_guard = None;
        Ok(EffectOutput::Nothing)
    }
}

/// Returns a path from which the running binary can be read, even if its file has been replaced.
async fn running_executable(process: &dyn ProcessManager) -> Result<PathBuf, Failure> {
    match process.find_process().await.map_err(process_failure)? {
        Some(identity) => Ok(PathBuf::from(format!("/proc/{}/exe", identity.pid))),
        None => Err(Failure::new(
            FailureKind::Transient,
            "cannot restore the binary from the running process: the database is not running",
        )),
    }
}

impl HostPaths {
    /// Returns the path of a stored binary, preferring the directory that `from` names. The other
    /// directory is equally valid, because files are identified by digest. For example, a rollback
    /// plan stages a binary that is among the backups.
    async fn stored_binary(&self, digest: Digest, from: BinarySource) -> PathBuf {
        let staged = self.artifacts.join(digest.to_string());
        let backup = self.backups.join(digest.to_string());
        let (preferred, fallback) = match from {
            BinarySource::Backup => (backup, staged),
            BinarySource::Staged | BinarySource::Running => (staged, backup),
        };
        let exists = tokio::fs::try_exists(&preferred).await;
        if exists.unwrap_or(false) {
            preferred
        } else {
            fallback
        }
    }
}

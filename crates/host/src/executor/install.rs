//! Replaces the file at the *install path*, from which the database starts. In the order of an update:
//!
//! - `prepare` writes a copy of the new binary next to the install path.
//! - `back_up` saves the current binary for a rollback.
//! - `swap` renames the prepared copy over the install path.

use std::path::PathBuf;

use aegis_updates_host_managers::ProcessManager;
use aegis_updates_host_os::background;
use aegis_updates_host_release::{
    Prepared, Running, apply_before, backup_current_binary, discard_prepared, find_prepared,
    has_durable_backup, is_durably_installed, prepare,
};
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::duration::Millis;
use aegis_updates_node::host_machine::{BinarySource, EffectOutput, Failure, FailureKind};
use tokio::sync::OwnedMutexGuard;
use tokio::time::timeout;

use super::failures::{binary_failure, process_failure, timed_out};
use super::{Executor, HostPaths};

/// The timeout for removing a prepared binary. It can be short, because a working disk needs far less
/// time, and the node can return to rotation even if the removal times out.
const REMOVE_TIMEOUT: Millis = Millis::seconds(10);

/// The lock on the files next to the install path. It guards the prepared binary, if there is one.
type PreparedGuard = OwnedMutexGuard<Option<Prepared>>;

impl Executor {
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
            if backup.digest != digest {
                let (expected, actual) = (digest.short(), backup.digest.short());
                return Err(Failure::new(
                    FailureKind::Permanent,
                    format!(
                        "failed to save the previous binary: expected {expected}, found {actual}"
                    ),
                ));
            }
            // This check caches the copy's digest, so that the next update need not hash it while the node
            // is drained.
            let backup_check = has_durable_backup(&paths.backups, &digest, &digests);
            backup_check.await.map(drop).map_err(binary_failure)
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
            // Reuse an intact copy that a previous daemon process wrote.
            let existing = find_prepared(&paths.install, &digest).await;
            if let Some(existing) = existing.map_err(binary_failure)? {
                *prepared_guard = Some(existing);
                return Ok(());
            }
            let source = match from {
                BinarySource::Staged | BinarySource::Backup => {
                    paths.stored_binary(digest, from).await
                }
                BinarySource::Running => running_executable(&*process).await?,
            };
            let written = prepare(&source, &paths.install, &digest).await;
            *prepared_guard = Some(written.map_err(binary_failure)?);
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

    /// Renames the prepared binary over the install path. The binary gets the start lock if `locked` is set,
    /// or if data must be copied or restored before it starts.
    ///
    /// `not_after_ms` is the expiry of the restart permit. It is `None` for a revert, which reinstalls the
    /// old binary and needs no permit.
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
        let is_revert = not_after_ms.is_none();
        let awaits_data = self.awaits_data(*digest, is_revert).await;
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

    /// Whether files will be copied or restored before `binary` starts. A revert keeps the current data, so
    /// it restores no whole copy of the data directory.
    async fn awaits_data(&self, binary: Digest, is_revert: bool) -> bool {
        let Some(protector) = &self.protector else {
            return false;
        };
        protector.delays_start_of(binary).await
            || (!is_revert && protector.has_whole_copy(binary).await)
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

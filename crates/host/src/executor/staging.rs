//! Stages an update or a rollback: does everything that is possible while the node still serves.
//!
//! Staging gets the binary onto this host, checks that the later actions can succeed, and writes the binary
//! next to the install path. A problem found here causes no outage.

use std::path::Path;

use aegis_updates_host_os::{Owner, files, proc, run_blocking};
use aegis_updates_host_release::{
    BinaryProbe, Limits, require_space, require_writable, stage_binary, verify_sha256,
};
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::duration::Millis;
use aegis_updates_model::base::ids::HookName;
use aegis_updates_model::plans::spec::Binary;
use aegis_updates_node::host_machine::{BinarySource, EffectOutput, Failure, FailureKind};
use tokio_util::sync::CancellationToken;

use super::Executor;
use super::failures::binary_failure;
use super::peer_fetch::{FetchTarget, fetch_previous_binary};

/// The number of files that one swap creates in a directory: the new file and a temporary one.
const INODES_NEEDED: u64 = 2;
/// How long `stage_rollback` waits for the old binary to be written next to the install path.
const EARLY_PREPARE_TIMEOUT: Millis = Millis::seconds(10);

impl Executor {
    /// Checks before the download that this host supports everything that the plan needs: the named
    /// `hooks`, passing the database's sessions to its next process (`hands_over_work`), and copying the
    /// data directory (`copy_data`).
    pub(super) async fn check_capabilities(
        &self,
        hooks: &[HookName],
        hands_over_work: bool,
        copy_data: bool,
    ) -> Result<(), Failure> {
        self.hook_runner.require_named(hooks).await?;
        if hands_over_work {
            let supported = self.adapter.can_delegate();
            supported.map_err(|error| Failure::new(FailureKind::Permanent, error.to_string()))?;
        }
        if copy_data {
            self.check_can_copy_data().await?;
        }
        Ok(())
    }

    /// Verifies, fetches and test-runs the binary `target`, and prepares it for the swap. `running` is the
    /// version that it would replace, if known.
    pub(super) async fn stage(
        &self,
        target: &Binary,
        running: Option<&str>,
        url: &str,
        timeout: Millis,
        cancel: &CancellationToken,
    ) -> Result<EffectOutput, Failure> {
        self.cancel_prefetch();
        let fetcher = self.fetcher();
        let signed = fetcher.verify_release(target, running).await?;
        let archive = self
            .archive_to_unpack(url, signed.as_ref())
            .await
            .map_err(|why| Failure::new(FailureKind::Permanent, format!("{why:#}")))?;
        let fetch_target = FetchTarget::select(target.digest, archive);
        // A download can take half an hour, so stop it as soon as its result is no longer needed. A later
        // attempt starts the download from the beginning.
        let download = fetcher.fetch(url, fetch_target, signed, timeout);
        let Some(fetched) = cancel.run_until_cancelled(download).await else {
            return Err(Failure::cancelled());
        };
        let fetched = fetched?;
        let binary_path = match archive {
            Some(_) => self.unpack(fetched.path, target.digest).await?,
            None => fetched.path,
        };
        let staged = stage_binary(&binary_path, &target.digest)
            .await
            .map_err(binary_failure)?;
        self.test_run(&staged.path).await?;
        self.check_space(staged.size).await?;
        if archive.is_none() {
            self.store_binary(binary_path, target.digest).await?;
        }
        self.prepare(&target.digest, BinarySource::Staged, timeout)
            .await
    }

    /// Runs the binary once, to find out whether it can execute on this host.
    async fn test_run(&self, binary: &Path) -> Result<(), Failure> {
        let probe = BinaryProbe {
            owner: self.test_run_user().await,
            environment: match &self.protector {
                Some(protector) => Box::pin(protector.settings.discover_environment()).await,
                None => Default::default(),
            },
            ..BinaryProbe::new(self.adapter.probe_arguments().to_vec())
        };
        probe
            .run(binary, Some(&self.lock))
            .await
            .map_err(binary_failure)?;
        Ok(())
    }

    /// Returns the user who must test-run a new binary, or `None` if the daemon's own user will do. If
    /// the daemon is root and the database is not, this is the database's user: a release must not run
    /// with more rights than it would have once it is installed.
    async fn test_run_user(&self) -> Option<Owner> {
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

    /// Checks for room for a binary of `size` bytes next to the install path, and for a backup of the old
    /// binary, which is assumed to be as large.
    async fn check_space(&self, size: u64) -> Result<(), Failure> {
        let paths = self.paths.clone();
        let check = run_blocking(move || {
            let install_dir = files::parent(paths.install.swap_path());
            require_writable(install_dir)?;
            require_space(install_dir, size, INODES_NEEDED)?;
            require_space(&paths.backups, size, INODES_NEEDED)
        });
        check.await.map_err(binary_failure)
    }

    /// Checks that a rollback to the binary `digest` is possible, and prepares that binary for the swap.
    /// `database_backup` names a backup that the rollback must restore too.
    pub(super) async fn stage_rollback(
        &self,
        digest: &Digest,
        database_backup: Option<&str>,
    ) -> Result<EffectOutput, Failure> {
        if let Some(backup) = database_backup {
            self.check_can_restore(backup).await?;
            self.check_restore_consent(*digest).await?;
        }
        // While all data is restored, the service must keep the database stopped. For any other rollback,
        // the start lock is enough, and this check could only block it.
        let restores_all_data = database_backup.is_some() || self.has_whole_copy(*digest).await;
        if restores_all_data {
            self.check_service().await?;
        }
        self.require_previous_binary(digest).await?;
        // A failure is ignored here. The rollback calls `prepare` again after the drain, and reports a
        // failure of that call.
        let _ = self
            .prepare(digest, BinarySource::Backup, EARLY_PREPARE_TIMEOUT)
            .await;
        Ok(EffectOutput::Nothing)
    }

    /// Checks that this host has an intact copy of the binary to roll back to. If not, fetches the binary
    /// from another member.
    async fn require_previous_binary(&self, digest: &Digest) -> Result<(), Failure> {
        // On a host with release directories, the old binary is in its release's directory.
        if self.paths.install.link().is_some() {
            return self.check_unpacked(digest).await;
        }
        let backups = &self.paths.backups;
        let path = backups.join(digest.to_string());
        let Err(error) = verify_sha256(&path, digest).await else {
            return Ok(());
        };
        match fetch_previous_binary(&*self.link, backups, digest, &Limits::default()).await {
            Some(_) => Ok(()),
            None => Err(Failure::new(
                FailureKind::Permanent,
                format!(
                    "no host has the binary to roll back to ({error}); fetch it again with \
                     `aegis-updates roll VERSION --allow-downgrade --url URL`"
                ),
            )),
        }
    }
}

//! The executor's actions on the database's data.
//!
//! It runs the data checks (`protection`), which detect records lost in a restart. While the
//! database is stopped, it also copies or restores the data directory, or restores one of the
//! database's own backups.

use aegis_updates_core::base::digest::Digest;
use aegis_updates_core::host_machine::{
    DataCopy, DataEffect, EffectOutput, Failure, FailureKind, LaunchConfig, Restore,
};
use tokio_util::sync::CancellationToken;

use super::Executor;
use super::failures::{binary_failure, data_failure, process_failure};
use crate::binary::install::start_lock;
use crate::files::run_blocking;
use crate::process::RunningProcess;

impl Executor {
    /// Runs one step of the data checks. Does nothing if they are disabled.
    pub(super) async fn run_data_effect(
        &self,
        effect: &DataEffect,
        cancel: &CancellationToken,
    ) -> Result<EffectOutput, Failure> {
        match &self.protector {
            Some(protector) => protector.run(effect, cancel).await.map(EffectOutput::Data),
            None => Ok(EffectOutput::Nothing),
        }
    }

    /// Checks that the data directory can be copied. Runs when the release is downloaded, while
    /// every node still serves.
    pub(super) async fn check_can_copy_data(&self) -> Result<(), Failure> {
        let Some(data) = self.paths.data.clone() else {
            return Err(Failure::new(
                FailureKind::Permanent,
                "this release changes the data format, but the data directory is not configured; set \
                 `database.data_dir` on this host and restart the daemon",
            ));
        };
        self.check_can_stay_down().await?;
        let space_check = run_blocking(move || data.check_disk_space()).await;
        space_check.map_err(|error| {
            let failure = binary_failure(error);
            let help = "if systemd sandboxes the daemon, run `systemctl edit aegis-updates` and add the directory to \
                        `ReadWritePaths=`";
            match failure.kind {
                FailureKind::DiskFull => failure,
                _ => Failure::new(FailureKind::Permanent, format!("{}; {help}", failure.detail)),
            }
        })
    }

    /// Whether the installed binary would start on data that a newer binary wrote. If so, the
    /// process manager must not start it until its data is restored.
    pub(super) async fn must_stay_down(&self) -> bool {
        match self.installed().await {
            Ok(Some(installed)) => self.has_data_copy_for(installed).await,
            _ => false,
        }
    }

    /// Whether data has to be restored before this binary may start.
    pub(super) async fn needs_data_restore(&self, binary: Digest) -> bool {
        match &self.protector {
            Some(protector) if protector.awaits_restore(binary).await => true,
            _ => self.has_data_copy_for(binary).await,
        }
    }

    /// Whether a data-directory copy must be restored before this binary starts.
    pub(super) async fn has_data_copy_for(&self, binary_digest: Digest) -> bool {
        let data = self.paths.data.clone();
        run_blocking(move || data.is_some_and(|data| data.needs_restore(&binary_digest))).await
    }

    /// Marks the data-directory copy of `good` as outdated if that binary is running. Called when
    /// `good` is saved as the last good binary. The current data is then valid for it, so the old
    /// copy must never be restored.
    pub(super) async fn retire_copy(&self, good: Digest) -> Result<(), Failure> {
        let Some(data) = self.paths.data.clone() else {
            return Ok(());
        };
        let running = RunningProcess::find(&*self.process, &self.digests).await;
        if running
            .map_err(process_failure)?
            .is_none_or(|running| running.digest != good)
        {
            return Ok(());
        }
        let retired = run_blocking(move || data.mark_outdated(&good)).await;
        retired.map_err(|error| data_failure(error.into()))
    }

    /// Checks that a database backup can be restored. Runs while every node still serves.
    pub(super) async fn check_can_restore(&self, backup: &str) -> Result<(), Failure> {
        self.hook_runner.restore_command(backup).await?;
        self.check_can_stay_down().await
    }

    async fn check_can_stay_down(&self) -> Result<(), Failure> {
        let result = self.process.check_can_stay_stopped().await;
        result.map_err(|error| Failure::new(FailureKind::Permanent, error.to_string()))
    }

    /// Restores a database backup with the restore hook. If the database is running, a previous
    /// daemon process already restored the backup and started it.
    pub(super) async fn restore(&self, restore: &Restore) -> Result<(), Failure> {
        if self
            .process
            .find_process()
            .await
            .map_err(process_failure)?
            .is_some()
        {
            return Ok(());
        }
        // Remove the binary's execute permission, so that nothing starts it during the restore.
        // Installing the binary normally does this, but a retry skips that step.
        let install = self.paths.install.clone();
        let locked = run_blocking(move || start_lock::lock(&install)).await;
        locked.map_err(|error| data_failure(error.into()))?;
        self.hook_runner.restore(restore, &self.lock).await
    }

    /// Copies or restores the data directory as needed before a start. Leaves the data alone if the
    /// database is already running.
    pub(super) async fn prepare_data(
        &self,
        digest: &Digest,
        launch_config: LaunchConfig,
        copy: Option<&DataCopy>,
    ) -> Result<(), Failure> {
        let is_running = self
            .process
            .find_process()
            .await
            .map_err(process_failure)?
            .is_some();
        if let Some(protector) = &self.protector {
            protector.before_start(*digest, is_running).await?;
        }
        let Some(data) = self.paths.data.clone().filter(|_| !is_running) else {
            return Ok(());
        };
        if let Some(copy) = copy {
            return data.copy(copy, &self.lock).await.map_err(data_failure);
        }
        let digest = *digest;
        // `Previous` means that this start is a rollback.
        if matches!(launch_config, LaunchConfig::Previous { .. }) {
            let restored = run_blocking(move || data.restore(&digest)).await;
            if restored.map_err(|error| data_failure(error.into()))? {
                tracing::warn!("restored the data directory from the copy made before the update");
            }
        }
        Ok(())
    }
}

//! Checks, restores and deletes the saved data that a plan can roll back to. There are two kinds:
//!
//! - A *whole copy* is the copy of the data directory that `--back-up-data` makes. It belongs to the binary
//!   that wrote its files.
//! - A *database backup* is written by the database itself, and restored by the operator's hook.
//!
//! The database must stay down while its files are copied or restored. The checks here run while every
//! node still serves, so that a host that cannot do that fails before any outage.

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::data::reasons::Objection;
use aegis_updates_node::host_machine::{DataCopy, Failure, FailureKind, LaunchConfig, Restore};

use super::Executor;
use super::failures::process_failure;
use crate::protection::reboot;

impl Executor {
    /// Checks that a whole copy can be made and restored.
    pub(super) async fn check_can_copy_data(&self) -> Result<(), Failure> {
        self.adapter.check_restorable("--back-up-data")?;
        let protector = self.protector.as_ref();
        let Some(protector) = protector.filter(|protector| protector.site.data_dir.is_some())
        else {
            return Err(Failure::new(
                FailureKind::Permanent,
                "this release changes the data format, but the data directory is not configured; set \
                 `database.data_dir` on this host and restart the daemon",
            ));
        };
        self.check_can_stay_down().await?;
        protector.check_whole_copy().await
    }

    /// Checks that a database backup can be restored.
    pub(super) async fn check_can_restore(&self, backup: &str) -> Result<(), Failure> {
        self.hook_runner.restore_command(backup).await?;
        self.check_can_stay_down().await
    }

    /// Checks a plan that will stop the database, restore a database backup and start the binary `target`.
    /// Fails if that would lose data whose loss the operator has not accepted. Other failures are ignored
    /// here, because the drain repeats the check and handles them.
    ///
    /// The check needs the daemon's login to Aegis, so a login that Aegis refused earlier gets another
    /// attempt.
    pub(super) async fn check_restore_consent(&self, target: Digest) -> Result<(), Failure> {
        let Some(protector) = &self.protector else {
            return Ok(());
        };
        if let Ok(aegis) = self.adapter.as_aegis() {
            aegis.retry_login();
        }
        match Box::pin(reboot::check_restore(protector, target)).await {
            Err(refusal @ Objection::WouldLose { .. }) => Err(refusal.into()),
            Ok(_) | Err(_) => Ok(()),
        }
    }

    /// Fails if the process manager cannot keep the database stopped during a copy or a restore.
    async fn check_can_stay_down(&self) -> Result<(), Failure> {
        let needs = self.service_needs().await?;
        // A short stop timeout would let systemd kill the database while it saves its data. If the plan
        // will extend that timeout, there is no need to check the unit as it is now.
        if needs.stop_guard.is_some_and(|it| it.extends_stop_timeout()) {
            return Ok(());
        }
        let result = self.process.check_can_stay_stopped().await;
        result.map_err(|error| Failure::new(FailureKind::Permanent, error.to_string()))
    }

    /// Whether a whole copy must be restored before this binary starts.
    pub(super) async fn has_whole_copy(&self, binary: Digest) -> bool {
        match &self.protector {
            Some(protector) => protector.has_whole_copy(binary).await,
            None => false,
        }
    }

    /// Copies or restores the data directory as needed before a start. Leaves the data alone if the
    /// database is already running.
    pub(super) async fn prepare_data(
        &self,
        digest: &Digest,
        launch_config: LaunchConfig,
        copy: Option<&DataCopy>,
    ) -> Result<(), Failure> {
        let running = self.process.find_process().await.map_err(process_failure)?;
        if running.is_some() {
            return Ok(());
        }
        let Some(protector) = &self.protector else {
            return Ok(());
        };
        let is_rollback = matches!(launch_config, LaunchConfig::Previous { .. });
        protector.before_start(*digest, copy, is_rollback).await
    }

    /// Restores a database backup with the operator's hook. It first takes the start lock, and cancels the
    /// data checks of the current restart, because the backup replaces the data that they counted.
    ///
    /// Does nothing if the database is running. In that case an earlier daemon process has already restored
    /// the backup and started the database.
    pub(super) async fn restore(&self, restore: &Restore) -> Result<(), Failure> {
        let running = self.process.find_process().await.map_err(process_failure)?;
        if running.is_some() {
            return Ok(());
        }
        self.lock_start().await?;
        if let Some(protector) = &self.protector {
            protector.abandon_restart().await?;
        }
        self.hook_runner.restore(restore, &self.lock).await
    }

    /// Deletes the whole copies that no rollback can use, now that the host has recorded the running binary
    /// `good` as healthy.
    pub(super) async fn retire_copies(&self, good: Digest) -> Result<(), Failure> {
        match &self.protector {
            Some(protector) => protector.retire_whole_copies(good).await,
            None => Ok(()),
        }
    }
}

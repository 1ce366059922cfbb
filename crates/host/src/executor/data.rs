//! Actions on the database's data: running the data checks, and copying or restoring the data
//! directory or a database backup while the database is stopped.

use aegis_updates_core::base::digest::Digest;
use aegis_updates_core::host_machine::{
    DataCopy, DataEffect, Failure, FailureKind, Gave, Restore, With,
};
use tokio_util::sync::CancellationToken;

use super::Executor;
use super::failures::{of_binary, of_data, of_process};
use crate::binary::install::start_lock;
use crate::files::off_runtime;
use crate::process::Running;

impl Executor {
    pub(super) async fn run_data_effect(
        &self,
        effect: &DataEffect,
        cancel: &CancellationToken,
    ) -> Result<Gave, Failure> {
        match &self.protector {
            Some(protector) => protector.run(effect, cancel).await.map(Gave::Data),
            None => Ok(Gave::Nothing),
        }
    }

    /// Checks that the data directory can be copied. Runs during staging, while every node still
    /// serves.
    pub(super) async fn could_copy_data(&self) -> Result<(), Failure> {
        let Some(data) = self.places.data.clone() else {
            return Err(Failure::new(
                FailureKind::Lasting,
                "this release changes the data format, but the data directory is not configured; set \
                 `database.data_dir` on this host and restart the daemon",
            ));
        };
        self.could_stay_down().await?;
        let room = off_runtime(move || data.has_room()).await;
        room.map_err(|error| {
            let failure = of_binary(error);
            let help = "if systemd sandboxes the daemon, run `systemctl edit aegis-updates` and add the directory to \
                        `ReadWritePaths=`";
            match failure.kind {
                FailureKind::DiskFull => failure,
                _ => Failure::new(FailureKind::Lasting, format!("{}; {help}", failure.detail)),
            }
        })
    }

    /// Whether the installed binary would start on data that a newer binary wrote. If so, the
    /// process manager must not start it until its data is restored.
    pub(super) async fn must_stay_down(&self) -> bool {
        match self.installed().await {
            Ok(Some(installed)) => self.keeps_data_of(installed).await,
            _ => false,
        }
    }

    /// Whether data has to be restored before this binary may start.
    pub(super) async fn awaits_data(&self, binary: Digest) -> bool {
        match &self.protector {
            Some(protector) if protector.awaits_restore(binary).await => true,
            _ => self.keeps_data_of(binary).await,
        }
    }

    /// Whether a data-directory copy must be restored before this binary starts.
    pub(super) async fn keeps_data_of(&self, program: Digest) -> bool {
        let data = self.places.data.clone();
        off_runtime(move || data.is_some_and(|data| data.is_kept_for(&program))).await
    }

    /// Called when `good` is saved as the last good binary. If it is running, the current data is
    /// valid for it, so its old data-directory copy must never be restored.
    pub(super) async fn retire_copy(&self, good: Digest) -> Result<(), Failure> {
        let Some(data) = self.places.data.clone() else {
            return Ok(());
        };
        let running = Running::find(&*self.process, &self.digests).await;
        if running
            .map_err(of_process)?
            .is_none_or(|running| running.digest != good)
        {
            return Ok(());
        }
        let retired = off_runtime(move || data.retire(&good)).await;
        retired.map_err(|error| of_data(error.into()))
    }

    /// Checks that a database backup can be restored. Runs while every node still serves.
    pub(super) async fn could_restore(&self, backup: &str) -> Result<(), Failure> {
        self.local.restorer(backup).await?;
        self.could_stay_down().await
    }

    async fn could_stay_down(&self) -> Result<(), Failure> {
        let keeps_down = self.process.keeps_down().await;
        keeps_down.map_err(|error| Failure::new(FailureKind::Lasting, error.to_string()))
    }

    /// Restores a database backup with the restore hook. If the database is running, a previous
    /// daemon process already restored the backup and started it.
    pub(super) async fn restore(&self, restore: &Restore) -> Result<(), Failure> {
        if self.process.running().await.map_err(of_process)?.is_some() {
            return Ok(());
        }
        // On a retry the binary is already installed, so no swap has set the start lock.
        let install = self.places.install.clone();
        let locked = off_runtime(move || start_lock::lock(&install)).await;
        locked.map_err(|error| of_data(error.into()))?;
        self.local.restore(restore, &self.lock).await
    }

    /// Copies or restores the data directory as needed before a start. Leaves the data alone if the
    /// database is already running.
    pub(super) async fn ready_data(
        &self,
        digest: &Digest,
        with: With,
        copy: Option<&DataCopy>,
    ) -> Result<(), Failure> {
        let is_running = self.process.running().await.map_err(of_process)?.is_some();
        if let Some(protector) = &self.protector {
            protector.before_start(*digest, is_running).await?;
        }
        let Some(data) = self.places.data.clone().filter(|_| !is_running) else {
            return Ok(());
        };
        if let Some(copy) = copy {
            return data.copy(copy, &self.lock).await.map_err(of_data);
        }
        let digest = *digest;
        if matches!(with, With::Before { .. }) {
            let put_back = off_runtime(move || data.put_back(&digest)).await;
            if put_back.map_err(|error| of_data(error.into()))? {
                tracing::warn!("restored the data directory from the copy made before the update");
            }
        }
        Ok(())
    }
}

//! The executor's actions on the database's data. Most of them call the `Protector`, which runs the data
//! checks. A host without a protector has those checks disabled. The checks have these main steps
//! (`DataEffect`):
//!
//! - `Rehearse` tries the new binary on a copy of the data, while the node still serves.
//! - `Protect` shuts clients out and counts the records before the stop. From then on, the host stores the
//!   writes that peer databases replicate to this node.
//! - `Compare` checks after the start that the database still has the counted records.
//! - `Replay` delivers the stored writes to the database, and lets clients in.
//!
//! A rollback can restore two kinds of saved data. A *whole copy* is the copy of the data directory that
//! `--back-up-data` makes. It belongs to the binary that wrote its files. A *database backup* is written by
//! the database itself, and restored by the operator's hook.
//!
//! The *start lock* removes the installed binary's execute permission. It keeps the process manager
//! from starting the database before its files are ready.

use aegis_updates_host_os::{Launch, run_blocking, start_lock, step_span};
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::data::reasons::Objection;
use aegis_updates_model::plans::data_policy::DataPolicy;
use aegis_updates_node::host_machine::{
    DataCopy, DataEffect, EffectOutput, Failure, FailureKind, LaunchConfig, Restore,
};
use tokio_util::sync::CancellationToken;

use super::Executor;
use super::failures::process_failure;
use crate::protection::{peers, reboot};

impl Executor {
    /// Checks whether an operator could drain this node without `--accept-loss`. Fails with the reason
    /// for which the host would refuse that drain.
    pub async fn preview_drain(&self) -> Result<(), Objection> {
        let Some(protector) = &self.protector else {
            return Ok(());
        };
        Box::pin(reboot::check_stop(protector, &DataPolicy::default()))
            .await
            .map(drop)
    }

    /// Returns the digest of the database's SQL files. A peer that was down compares it with the digest
    /// from before its outage: if they are equal, the peer has missed no write from this database. `launch`
    /// has the database's arguments, which locate the files.
    pub async fn sql_digest(&self, launch: &Launch) -> Option<Digest> {
        peers::own_sql_digest(&self.protector.as_ref()?.site, launch).await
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

    /// Runs one step of the data checks. Does nothing if they are disabled.
    pub(super) async fn run_data_effect(
        &self,
        effect: &DataEffect,
        cancel: &CancellationToken,
    ) -> Result<EffectOutput, Failure> {
        let Some(protector) = &self.protector else {
            return Ok(EffectOutput::Nothing);
        };
        self.reset_login(effect);
        let work = self.latest.borrow().work().cloned();
        let run = || Box::pin(protector.run(effect, work.as_ref(), cancel));
        let steps = async {
            // `Protect` shuts clients out. Services that depend on the database are stopped first,
            // while they can still finish their writes.
            if let DataEffect::Protect(task) = effect {
                self.stop_dependents(task.stop_timeout).await;
            }
            let was_hook_running = self.hook_runner.is_after_start_running();
            match (effect, run().await) {
                // The comparison failed only because the database refused to serve some data. The
                // operator's `after_start` hook was still running, and may unseal the vault, the
                // database's store of secrets. Wait for the hook, and compare again.
                (DataEffect::Compare, Err(_))
                    if was_hook_running && protector.fence.lacks_only_access().await =>
                {
                    self.await_hook().await?;
                    run().await
                }
                // The replay has let clients in. The process manager's commands that follow a start, such
                // as `ExecStartPost=`, can now reach the database, so wait for their result.
                (DataEffect::Replay, Ok(outcome)) => self.collect_start().await.map(|()| outcome),
                (_, result) => result,
            }
        };
        // The state machine cancels only `Rehearse` and `Compare`, so the other steps always run to
        // their end.
        let outcome = cancel.run_until_cancelled(steps).await;
        outcome
            .ok_or_else(Failure::cancelled)?
            .map(EffectOutput::Data)
    }

    /// Makes `Rehearse` and `Protect`, the steps before a stop, test the daemon's login to Aegis again.
    fn reset_login(&self, effect: &DataEffect) {
        let Ok(aegis) = self.adapter.as_aegis() else {
            return;
        };
        // A login that was refused earlier gets another attempt, because the password may have changed.
        if matches!(effect, DataEffect::Rehearse(_)) {
            aegis.retry_login();
        }
        // Force a new login before an update. The host rolls a release back if it refuses a login that
        // worked before the stop, so the host must know whether the login works now. An open session does
        // not show that, because it outlives a change of the password.
        if let DataEffect::Rehearse(task) | DataEffect::Protect(task) = effect
            && !task.is_rollback
        {
            aegis.forget_session();
        }
    }

    /// Checks that a whole copy can be made and restored. Runs when the release is downloaded, while
    /// every node still serves.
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

    /// Prepares for a stop: waits until the node's last writes have reached its peers, and takes the
    /// start lock if needed. Returns whether the database must stay down after the stop, because a
    /// whole copy will be restored.
    ///
    /// The lock is needed if files must be copied or restored before the installed binary starts. The
    /// swap of the binary has normally taken it, but a plain restart or a retry has no swap.
    pub(super) async fn hold_start(&self) -> Result<bool, Failure> {
        if let Some(protector) = &self.protector {
            step_span("outgoing_writes", protector.fence.before_stop()).await;
        }
        let (Some(protector), Ok(Some(installed))) = (&self.protector, self.installed().await)
        else {
            return Ok(false);
        };
        if protector.delays_start_of(installed).await {
            self.lock_start().await?;
        }
        Ok(protector.has_whole_copy(installed).await)
    }

    /// Whether a swap, which replaces the installed binary, must install `binary` with the start lock,
    /// because files will be copied or restored before it starts.
    ///
    /// `has_permit` is whether the leader has permitted a restart. A swap without a permit abandons an
    /// update, and reinstalls the binary that is still running. The node then keeps its current data, so no
    /// whole copy will be restored.
    pub(super) async fn awaits_data(&self, binary: Digest, has_permit: bool) -> bool {
        let Some(protector) = &self.protector else {
            return false;
        };
        protector.delays_start_of(binary).await
            || has_permit && protector.has_whole_copy(binary).await
    }

    /// Whether a whole copy must be restored before this binary starts.
    pub(super) async fn has_whole_copy(&self, binary: Digest) -> bool {
        match &self.protector {
            Some(protector) => protector.has_whole_copy(binary).await,
            None => false,
        }
    }

    /// Removes the installed binary's execute permission, until the next start restores it.
    async fn lock_start(&self) -> Result<(), Failure> {
        let install = self.paths.install.clone();
        let locked = run_blocking(move || start_lock::lock(&install)).await;
        locked.map_err(start_lock_failure)
    }

    /// Restores the installed binary's execute permission. The binary's cached digest is kept across
    /// the change of mode, so that the file is not hashed again.
    pub(super) async fn unlock_start(&self) -> Result<(), Failure> {
        let (install, digests) = (self.paths.install.clone(), self.digests.clone());
        let unlock =
            move || digests.keep_across(install.program(), || start_lock::unlock(&install));
        let unlocked = run_blocking(unlock).await;
        unlocked.map_err(start_lock_failure)
    }

    pub(super) async fn set_start_lock(&self, is_locked: bool) -> Result<EffectOutput, Failure> {
        match is_locked {
            true => self.lock_start().await?,
            false => self.unlock_start().await?,
        }
        Ok(EffectOutput::Nothing)
    }

    /// Deletes the whole copies that no rollback can use, now that the host has recorded the running binary
    /// `good` as healthy.
    pub(super) async fn retire_copies(&self, good: Digest) -> Result<(), Failure> {
        match &self.protector {
            Some(protector) => protector.retire_whole_copies(good).await,
            None => Ok(()),
        }
    }

    /// Checks that a database backup can be restored. Runs while every node still serves.
    pub(super) async fn check_can_restore(&self, backup: &str) -> Result<(), Failure> {
        self.hook_runner.restore_command(backup).await?;
        self.check_can_stay_down().await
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
        // Nothing may start the binary during the restore.
        self.lock_start().await?;
        if let Some(protector) = &self.protector {
            protector.abandon_restart().await?;
        }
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
        let running = self.process.find_process().await.map_err(process_failure)?;
        match self.protector.as_ref().filter(|_| running.is_none()) {
            Some(protector) => {
                // `Previous` means that this start is a rollback.
                let is_rollback = matches!(launch_config, LaunchConfig::Previous { .. });
                protector.before_start(*digest, copy, is_rollback).await
            }
            None => Ok(()),
        }
    }
}

fn start_lock_failure(error: aegis_updates_host_os::files::Error) -> Failure {
    process_failure(aegis_updates_host_managers::ManagerError::Io(error))
}

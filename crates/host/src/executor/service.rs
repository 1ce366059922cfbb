//! Changes the process manager's configuration of the database (its *service*) for a planned
//! restart, and undoes the changes after the plan. The root helper makes each change. There are
//! two:
//!
//! - A *move* (relocation) applies if several nodes of this host start one shared binary. It makes the
//!   service start the node's private copy instead, so that replacing the binary affects no other node.
//! - A *stop guard* is an addition to a systemd unit. Depending on the unit, it gives the database time to
//!   save its data as it stops, or keeps systemd from starting the database while the host needs it down.
//!
//! Staging only checks that these changes are possible, so that a plan that goes no further leaves the
//! service unchanged. The host makes the changes before the drain, while the node still serves. It repeats
//! them later in the restart if a `pm2 save` or a reboot has undone them.
//!
//! PM2 has two configurations: the running one, and the *saved list* from which it starts after a reboot. A
//! move can be in one and not yet in the other.

use std::sync::atomic::Ordering;

use aegis_updates_host_managers::{ServiceChange, ServiceNeeds, UNSAVED_START_WARNING};
use aegis_updates_host_os::run_blocking;
use aegis_updates_model::data::error::DataError;
use aegis_updates_node::host_machine::{Failure, FailureKind};
use serde::de::DeserializeOwned;

use super::Executor;
use super::failures::process_failure;
use super::shared_binary::SharedFile;
use crate::helper::Job;

impl Executor {
    /// Asks the process manager which changes the service still needs.
    pub(super) async fn service_needs(&self) -> Result<ServiceNeeds, Failure> {
        self.process.service_needs().await.map_err(process_failure)
    }

    /// Checks that the changes of `prepare_service` are possible, without making them.
    pub(super) async fn check_service(&self) -> Result<(), Failure> {
        let needs = self.service_needs().await?;
        let stays_down = false;
        let guard = self.needed_guard(&needs, stays_down).await;
        let relocation = needs.relocation.map(ServiceChange::Move);
        for change in relocation.into_iter().chain(guard) {
            self.run_job::<()>(Job::CheckService(change))
                .await
                .map_err(service_failure)?;
        }
        Ok(())
    }

    /// Makes the changes before a drain, when it is not yet known whether the database must stay down.
    pub(super) async fn prepare_service(&self) -> Result<(), Failure> {
        self.prepare_service_for_stop(false).await
    }

    /// Moves the service and adds the stop guard, if they are needed. `stays_down` is set if the plan needs
    /// the manager to keep the database stopped. A failure to add the guard is only logged, because the
    /// start lock still keeps the database down.
    pub(super) async fn prepare_service_for_stop(&self, stays_down: bool) -> Result<(), Failure> {
        self.relocate().await?;
        let _lock = self.service_lock.lock().await;
        let needs = self.service_needs().await?;
        if let Some(guard) = self.needed_guard(&needs, stays_down).await
            && let Err(why) = self.change_service(guard).await
        {
            tracing::warn!(%why, "cannot prepare the unit, so only the start lock keeps it down");
        }
        Ok(())
    }

    /// Returns the stop guard if the service lacks one (`needs.stop_guard` is set) and this restart needs it.
    async fn needed_guard(&self, needs: &ServiceNeeds, stays_down: bool) -> Option<ServiceChange> {
        // Only a host with a protector has a root helper to add the guard.
        if self.protector.is_none() || needs.stop_guard.is_none() {
            return None;
        }
        // The guard matters only if the unit itself may be stopped, and not just its process restarted.
        if stays_down || needs.stops_through_manager || self.may_check_data().await {
            return needs.stop_guard.clone();
        }
        None
    }

    /// Whether the data checks may run, and keep the database down to copy or restore its files. They run
    /// unless the database is known to have no API for counting its records.
    async fn may_check_data(&self) -> bool {
        self.adapter.as_aegis().is_ok() || self.adapter.is_countable().await != Some(false)
    }

    /// Makes the service start the node's private copy of the binary. Does nothing if the binary is not
    /// shared, or if the manager's saved configuration already names the copy.
    pub(super) async fn relocate(&self) -> Result<(), Failure> {
        if self.paths.install.shared().is_none() {
            return Ok(());
        }
        let _lock = self.service_lock.lock().await;
        let needs = self.service_needs().await?;
        let Some(change) = self.unsaved_move(&needs).await else {
            return Ok(());
        };
        match self.change_service(change).await {
            // The running manager already starts the private copy, so this restart will run the right
            // binary. Only the saved configuration lacks the move. Log that, because an error could block a
            // rollback.
            Err(why) if !needs.starts_shared => tracing::warn!(%why, "failed to save the move"),
            moved => moved.map_err(service_failure)?,
        }
        Ok(())
    }

    /// Returns the move, if one is needed and the manager's saved configuration lacks it.
    pub(super) async fn unsaved_move(&self, needs: &ServiceNeeds) -> Option<ServiceChange> {
        let relocation = needs.relocation.clone()?;
        let install = self.paths.install.clone();
        run_blocking(move || {
            (!relocation.is_saved(&install)).then_some(ServiceChange::Move(relocation))
        })
        .await
    }

    /// Marks the database as running in PM2's saved list. If an operator ran `pm2 save` while the plan kept
    /// the database stopped, PM2 would otherwise leave it down after every reboot.
    pub(super) async fn save_start_for_reboot(&self) {
        if let Some(change) = self.process.unsaved_start().await
            && let Err(why) = self.run_job::<()>(Job::ChangeService(change)).await
        {
            tracing::warn!(%why, "{UNSAVED_START_WARNING}");
        }
    }

    /// Removes what a plan has added to the service, once the plan has ended. Called every second.
    ///
    /// Also updates `has_saved_list_edit`, which the node's status reports.
    pub(super) async fn clean_up_service(&self) -> Result<(), DataError> {
        let has_undone_all = self.undo_plan_changes().await;
        if has_undone_all == Ok(true) {
            self.has_saved_list_edit.store(false, Ordering::Relaxed);
        } else if self.shared_file.is_some()
            && let Ok(needs) = self.process.service_needs().await
        {
            // The running PM2 still starts the shared binary, but its saved list has the move.
            let has_edit = needs.starts_shared && self.unsaved_move(&needs).await.is_none();
            self.has_saved_list_edit.store(has_edit, Ordering::Relaxed);
        }
        has_undone_all.map(drop)
    }

    /// Undoes a plan's changes to the service. Returns false if some must stay for now, because this host
    /// is busy or a plan is still active.
    async fn undo_plan_changes(&self) -> Result<bool, DataError> {
        let _lock = self.service_lock.lock().await;
        let is_idle = self.latest.borrow().is_idle() && self.link.active_plan().is_none();
        if !is_idle {
            return Ok(false);
        }
        if let Some(change) = self.process.pending_cleanup() {
            self.change_service(change).await?;
        }
        // The nodes that share this node's binary may belong to other clusters, whose plans may replace it
        // too. Until all such plans have ended, PM2's saved list must keep naming the private copy, or a
        // reboot could upgrade this node by accident. After them, a move that is only in that list is undone.
        let shared_file = self.shared_file.as_ref();
        let is_between_plans = shared_file.is_none_or(SharedFile::is_between_plans);
        if is_between_plans && let Some(change) = self.process.outdated_saved_entry().await {
            self.change_service(change).await?;
        }
        Ok(is_between_plans)
    }

    /// Has the root helper make the change, and drops the manager's cached status if the change affects it.
    pub(super) async fn change_service(&self, change: ServiceChange) -> Result<(), DataError> {
        let changes_status = change.changes_status();
        let result = self.run_job(Job::ChangeService(change)).await;
        if changes_status {
            self.process.invalidate_cache();
        }
        result
    }

    /// Runs a job in the root helper, the process that may change files outside the daemon's
    /// sandbox.
    pub(super) async fn run_job<T: DeserializeOwned>(&self, job: Job) -> Result<T, DataError> {
        match &self.protector {
            Some(protector) => protector.site.helper.run(job).await,
            None => Err(DataError::unavailable("this daemon has no root helper")),
        }
    }
}

/// Converts the error of a change to the service into a permanent failure. `is_own` attributes the failure
/// to this host, and not to the release.
fn service_failure(why: DataError) -> Failure {
    Failure {
        is_own: true,
        ..Failure::new(FailureKind::Permanent, why.to_string())
    }
}

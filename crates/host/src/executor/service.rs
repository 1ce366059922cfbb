//! Prepares the database's service for a planned restart: moves it off a shared binary, and lets
//! systemd stop it safely.
//!
//! Staging only checks these changes, so that a preview or a refused plan leaves the service alone.
//! They are made before the drain permit is requested, while the node still serves. The later
//! actions repeat what is missing, because a `pm2 save` or a reboot in between can undo them.

use std::sync::atomic::Ordering;

use aegis_updates_host_managers::{ServiceChange, ServiceNeeds, UNSAVED_START_WARNING};
use aegis_updates_host_os::run_blocking;
use aegis_updates_model::data::error::DataError;
use aegis_updates_node::host_machine::{Failure, FailureKind};
use serde::de::DeserializeOwned;

use super::Executor;
use super::failures::process_failure;
use super::shared_binary::Follower;
use crate::helper::Job;

impl Executor {
    /// Fails if `prepare_service` would.
    pub(super) async fn check_service(&self) -> Result<(), Failure> {
        let needs = self
            .process
            .service_needs()
            .await
            .map_err(process_failure)?;
        let guard = self.needed_guard(&needs, false).await;
        for change in needs
            .relocation
            .map(ServiceChange::Move)
            .into_iter()
            .chain(guard)
        {
            self.run_job::<()>(Job::CheckService(change))
                .await
                .map_err(refusal)?;
        }
        Ok(())
    }

    /// `stays_down` is set if the plan needs the manager to keep the database stopped.
    pub(super) async fn prepare_service(&self, stays_down: bool) -> Result<(), Failure> {
        self.relocate().await?;
        let _lock = self.service_lock.lock().await;
        let needs = self
            .process
            .service_needs()
            .await
            .map_err(process_failure)?;
        if let Some(guard) = self.needed_guard(&needs, stays_down).await
            && let Err(why) = self.change_service(guard).await
        {
            tracing::warn!(%why, "cannot prepare the unit, so only the start lock keeps it down");
        }
        Ok(())
    }

    /// Without data checks there is no start lock, so a signal and an automatic restart suffice.
    async fn needed_guard(&self, needs: &ServiceNeeds, stays_down: bool) -> Option<ServiceChange> {
        let guard = needs
            .stop_guard
            .clone()
            .filter(|_| self.protector.is_some())?;
        let is_needed = stays_down
            || needs.stops_through_manager
            || self.adapter.as_aegis().is_ok()
            || self.adapter.is_countable().await != Some(false);
        is_needed.then_some(guard)
    }

    /// Points the manager's saved configuration at the private copy, unless it names that already.
    pub(super) async fn relocate(&self) -> Result<(), Failure> {
        if self.paths.install.shared().is_none() {
            return Ok(());
        }
        let _lock = self.service_lock.lock().await;
        let needs = self
            .process
            .service_needs()
            .await
            .map_err(process_failure)?;
        let Some(change) = self.unsaved_move(&needs).await else {
            return Ok(());
        };
        match self.change_service(change).await {
            // This was only a repetition, which must not block a rollback.
            Err(why) if !needs.starts_shared => tracing::warn!(%why, "failed to save the move"),
            moved => moved.map_err(refusal)?,
        }
        Ok(())
    }

    pub(super) async fn unsaved_move(&self, needs: &ServiceNeeds) -> Option<ServiceChange> {
        let (relocation, install) = (needs.relocation.clone()?, self.paths.install.clone());
        run_blocking(move || {
            (!relocation.is_saved(&install)).then_some(ServiceChange::Move(relocation))
        })
        .await
    }

    /// Marks the database as running in PM2's saved list. Otherwise, a `pm2 save` while the plan
    /// kept it stopped would keep it down after every reboot.
    pub(super) async fn save_start(&self) {
        if let Some(change) = self.process.unsaved_start().await
            && let Err(why) = self.run_job::<()>(Job::ChangeService(change)).await
        {
            tracing::warn!(%why, "{UNSAVED_START_WARNING}");
        }
    }

    /// Removes what a plan has added to the service, once the plan has ended.
    pub(super) async fn clean_up_service(&self) -> Result<(), DataError> {
        let result = self.undo_plan_changes().await;
        if result == Ok(true) {
            self.has_saved_list_edit.store(false, Ordering::Relaxed);
        } else if self.follower.is_some()
            && let Ok(needs) = self.process.service_needs().await
        {
            let has_edit = needs.starts_shared && self.unsaved_move(&needs).await.is_none();
            self.has_saved_list_edit.store(has_edit, Ordering::Relaxed);
        }
        result.map(drop)
    }

    /// Returns false if a plan still needs some of them.
    async fn undo_plan_changes(&self) -> Result<bool, DataError> {
        let _lock = self.service_lock.lock().await;
        let is_idle = self.latest.borrow().is_idle() && self.link.active_plan().is_none();
        if !is_idle {
            return Ok(false);
        }
        if let Some(change) = self.process.pending_cleanup() {
            self.change_service(change).await?;
        }
        let follower = self.follower.as_ref();
        let is_between_plans = follower.is_none_or(Follower::is_between_plans);
        if is_between_plans && let Some(change) = self.process.outdated_saved_entry().await {
            self.change_service(change).await?;
        }
        Ok(is_between_plans)
    }

    pub(super) async fn change_service(&self, change: ServiceChange) -> Result<(), DataError> {
        let changes_status = change.changes_status();
        let result = self.run_job(Job::ChangeService(change)).await;
        if changes_status {
            self.process.invalidate_cache();
        }
        result
    }

    pub(super) async fn run_job<T: DeserializeOwned>(&self, job: Job) -> Result<T, DataError> {
        match &self.protector {
            Some(protector) => protector.site.helper.run(job).await,
            None => Err(DataError::unavailable("this daemon has no root helper")),
        }
    }
}

fn refusal(why: DataError) -> Failure {
    Failure {
        is_own: true,
        ..Failure::new(FailureKind::Permanent, why.to_string())
    }
}

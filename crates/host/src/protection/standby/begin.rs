//! Begins a *watch*, the period in which the daemon checks that this node receives its peers' writes.
//!
//! A watch begins without a listener, as soon as a plan is active (`join_plan`). `start` adds the listener
//! when the node is about to be restarted or drained. The watch's `Coverage` holds the listener's settings,
//! and the row counts that differed from the peers' before the watch.
//!
//! A listener reads its settings only at its start, so new settings need a new listener. The old one is
//! never killed, because it may have stored writes. It is only told to exit, and until it has, the watch
//! keeps the old coverage.

use std::time::Duration;

use aegis_updates_model::base::ids::PlanId;
use aegis_updates_model::data::error::DataError;
use aegis_updates_node::data::row_gaps::RowGaps;
use tokio::time::{Instant, sleep};

use super::record::RecordGuard;
use super::{Measurement, Standby};
use crate::helper::listener::{Control, ListenerSettings};
use crate::protection::listener_start::{POLL_INTERVAL, START_TIMEOUT, await_listener};
use crate::protection::peers::replicates;
use crate::protection::rows::compare_for_plan;
use crate::protection::state::{Coverage, State};
use crate::protection::state_file::StateGuard;

impl Standby {
    /// Begins the watch for `plan`, if peers replicate to the node. The rehearsal also begins the watch, but
    /// may come late or never. This is called repeatedly, and does nothing once `checked_plan` is `plan`.
    pub(super) async fn join_plan(&self, plan: PlanId) -> Result<(), DataError> {
        if !self.site.adapter.can_refuse_clients()
            || self.lock_record().await?.cache.checked_plan == Some(plan)
        {
            return Ok(());
        }
        if !self.needs_new_watch().await? {
            self.lock_record().await?.cache.checked_plan = Some(plan);
            return Ok(());
        }
        // If a data check has locked the state, the next call tries again.
        let Some(state_or_error) = self.state_file.try_lock().await.transpose() else {
            return Ok(());
        };
        // A failure is not retried here. The rehearsal and the restart each begin the watch too.
        self.lock_record().await?.cache.checked_plan = Some(plan);
        let mut state = state_or_error?;
        state.observe_process().await?;
        self.watch_for_outages(&mut state).await?;
        Ok(())
    }

    async fn needs_new_watch(&self) -> Result<bool, DataError> {
        if self.lock_record().await?.is_watching() {
            return Ok(false);
        }
        let state = State::load(&self.site.helper).await?;
        Ok(replicates(&self.site, state.replicates).await)
    }

    /// If peers replicate to the node, returns the listener's settings, and begins a watch. It begins none
    /// without an active plan, or during a planned restart (`restart_coverage` is set).
    /// It starts no listener.
    pub(in crate::protection) async fn watch_for_outages(
        &self,
        state: &mut StateGuard<'_>,
    ) -> Result<Option<ListenerSettings>, DataError> {
        let settings = self.discover_peers(state, Measurement::OncePerPlan).await?;
        let Some(settings) = settings.filter(|it| !it.peers.is_empty()) else {
            return Ok(None);
        };
        if self.site.link.active_plan().is_some() && state.restart_coverage.is_none() {
            let mut record = self.lock_record().await?;
            record.begin_watch(&settings).await?;
            record.save().await?;
        }
        Ok(Some(settings))
    }

    /// Begins the watch, ends any hold, and starts a listener if none runs. Returns the watch's coverage,
    /// which may still have an earlier listener's settings.
    pub(in crate::protection) async fn start(
        &self,
        state: &StateGuard<'_>,
        settings: &ListenerSettings,
    ) -> Result<Coverage, DataError> {
        // `restart_coverage` is set during a planned restart, whose hold must not be ended below. No restart
        // can begin after this check, because the caller has locked `state`.
        if let Some(coverage) = &state.restart_coverage {
            return Ok(coverage.clone());
        }
        let mut record = self.lock_record().await?;
        let control = self.site.control();
        let coverage = record.begin_watch(settings).await?;
        // Order the listener to replay what it has stored, and then to keep running.
        control.set_wanted(true)?;
        control.release()?;
        let is_running = |control: &Control| control.listener_id().is_some();
        await_listener(&self.site, &coverage.listener, START_TIMEOUT, is_running).await?;
        record.has_listener_run = true;
        record.observe().await;
        record.save().await?;
        Ok(coverage)
    }
}

impl RecordGuard<'_> {
    /// Begins or continues the watch, and returns its coverage.
    async fn begin_watch(&mut self, settings: &ListenerSettings) -> Result<Coverage, DataError> {
        self.site.helper.create_directory()?;
        let coverage = match self.coverage.clone() {
            Some(earlier) => self.updated_coverage(earlier, settings).await?,
            None => {
                self.dismiss_or_adopt_listener().await?;
                self.first_coverage(settings).await
            }
        };
        self.coverage = Some(coverage.clone());
        // `lock_record` copies the plan's consent to lose writes only during a watch, so a new watch must
        // copy it here.
        let plan = self.site.link.active_plan();
        self.accepts_loss |= plan.is_some_and(|plan| plan.accepts_loss);
        // Take a sample of whether the database or a listener receives the peers' writes.
        self.observe().await;
        Ok(coverage)
    }

    /// Deals with what an earlier watch has left behind.
    async fn dismiss_or_adopt_listener(&mut self) -> Result<(), DataError> {
        let control = self.site.control();
        match dismiss(&control, START_TIMEOUT).await? {
            // Any report of a replay belongs to the earlier watch, which has already read it.
            Dismissal::Exited => self.clear_report()?,
            // A listener still has writes, but the record of its watch was lost. The new watch adopts it,
            // so that its writes are replayed and its report is collected.
            Dismissal::Replaying => {
                // No planned restart is in progress, so nothing else would end a hold.
                control.release()?;
                self.has_listener_run = true;
            }
        }
        Ok(())
    }

    /// Returns a coverage with `settings`, or `earlier` if its listener should or must stay.
    async fn updated_coverage(
        &self,
        earlier: Coverage,
        settings: &ListenerSettings,
    ) -> Result<Coverage, DataError> {
        let control = self.site.control();
        // A listener is *finished* once it has replayed every write and lets clients in. Until then it must stay.
        if earlier.listener == *settings || !control.is_finished() {
            return Ok(earlier);
        }
        // Replacing a listener leaves a moment without one. Keep it if it already does all that `settings`
        // require, for example if one of several peers has only been removed.
        if control.is_running() && earlier.listener.covers(settings) {
            return Ok(earlier);
        }
        if dismiss(&control, START_TIMEOUT).await? == Dismissal::Replaying {
            return Ok(earlier);
        }
        // The old listener has exited. Its `row_gaps` apply only if the node had peers, and still has some.
        if earlier.listener.peers.is_empty() || settings.peers.is_empty() {
            return Ok(self.first_coverage(settings).await);
        }
        // Keep the differences from when the watch first had peers. Later ones may be missed rows.
        Ok(Coverage {
            listener: settings.clone(),
            row_gaps: earlier.row_gaps,
        })
    }

    /// Returns a coverage with the present differences from the peers' row counts. Tables can differ before
    /// any outage, and those differences must not count as missed rows.
    async fn first_coverage(&self, settings: &ListenerSettings) -> Coverage {
        let mut row_gaps = RowGaps::default();
        if !settings.peers.is_empty() {
            row_gaps = compare_for_plan(self.site, &RowGaps::default())
                .await
                .gaps();
        }
        Coverage {
            listener: settings.clone(),
            row_gaps,
        }
    }
}

/// What became of a listener that was told to exit.
#[derive(Debug, PartialEq, Eq)]
enum Dismissal {
    /// No listener is running.
    Exited,
    /// It has writes to deliver first, so it still runs with the settings that it started with.
    Replaying,
}

/// Tells any listener to exit. Fails if it still runs after `timeout` with nothing to deliver.
async fn dismiss(control: &Control, timeout: Duration) -> Result<Dismissal, DataError> {
    control.set_wanted(false)?;
    let deadline = Instant::now() + timeout;
    while !control.is_stopped() {
        if !control.is_finished() {
            return Ok(Dismissal::Replaying);
        }
        if Instant::now() >= deadline {
            return Err(DataError::failed("the old write listener did not exit"));
        }
        sleep(POLL_INTERVAL).await;
    }
    Ok(Dismissal::Exited)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn dismissal_never_takes_a_running_listener_for_exited() {
        let directory = tempfile::tempdir().unwrap();
        let control = Control::new(directory.path());
        let outcome = || dismiss(&control, Duration::ZERO);
        assert_eq!(outcome().await, Ok(Dismissal::Exited));
        let _running = control.lock().await.unwrap().unwrap();
        assert_eq!(outcome().await, Ok(Dismissal::Replaying));
        std::fs::write(directory.path().join("writes/open"), "").unwrap();
        assert!(outcome().await.is_err());
    }
}

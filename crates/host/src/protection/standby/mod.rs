//! Watches a node for the length of a plan, and keeps a listener running once the plan restarts the
//! node. The listener stores the writes that peers replicate while the database is down.
//!
//! Each pass over a watched node (`maintain`) tells the listener whether the plan wants it. It then
//! takes the first row that applies. `is_idle` means that there is no hold and no write to deliver.
//!
//! | `Listener` | `is_idle` | Plan | Action |
//! |---|---|---|---|
//! | `Exited` or `NeverRan` | Yes | None | End the watch, unless a step or a restart is in progress |
//! | `Exited` | No | Any | Start it again |
//! | `Exited` | Yes | Wants a listener | Start it again |
//! | Otherwise | | | Keep watching |
//!
//! This module never kills a listener or deletes a stored write. It only tells the listener that it
//! may exit after its replay, and keeps its settings until then. `losses` records the writes that
//! may have been missed, and `record` keeps those losses after the watch has ended.

mod losses;
mod record;

use std::time::Duration;

use aegis_updates_core::base::ids::PlanId;
use aegis_updates_core::data::host::DataHost;
use aegis_updates_core::data::replication::{ActivePlan, RowGaps};
use aegis_updates_core::data::status::LostData;
use aegis_updates_core::data::unknown::Unknown;
use tokio::time::{Instant, sleep};

pub(super) use self::record::Cache;
use self::record::Standby;
use super::Protector;
use super::replay::{POLL_INTERVAL, START_TIMEOUT};
use super::session::Session;
use super::state::{State, WriteHold};
use crate::helper::Job;
use crate::helper::listener::{Control, Settings};

/// The least time between two starts of a listener that keeps failing.
const RESTART_INTERVAL: Duration = Duration::from_secs(2);

/// The state of the listener's process during a watch.
enum Listener {
    /// The plan has not begun to restart this node. Only `start_standby` starts the first listener.
    NeverRan,
    Running,
    /// It was dismissed, failed or was killed.
    Exited,
}

impl Protector {
    /// Starts to watch the node, and waits until a listener runs. Returns its settings, which are the
    /// earlier ones if it has stored writes. The caller has the session, in which no hold is set.
    pub(super) async fn start_standby(&self, settings: &Settings) -> Result<WriteHold, Unknown> {
        let (mut standby, control) = (self.standby().await?, self.control());
        let watched = standby.begin_watch(settings).await?;
        control.set_standby(true)?;
        control.release()?;
        let is_running = |control: &Control| control.listener_id().is_some();
        self.await_listener(&watched.listener, START_TIMEOUT, is_running)
            .await?;
        standby.has_listener_run = true;
        standby.observe().await;
        standby.save().await?;
        Ok(watched)
    }

    /// Starts, keeps or ends the standby, and returns the losses to report now. Called at least once a
    /// second.
    pub async fn watch_replication(&self) -> Result<Vec<LostData>, Unknown> {
        let plan = self.link.active_plan();
        if let Some(plan) = plan
            && let Err(why) = self.join_plan(plan.id).await
        {
            tracing::warn!(%why, "cannot start the write listener");
        }
        let mut standby = self.standby().await?;
        // The plan may have changed during the wait. Without the cluster's state, it is unknown.
        let (plan, is_known) = (self.link.active_plan(), self.link.applied().is_some());
        standby.observe_until_over(is_known && plan.is_none()).await;
        let maintained = standby.maintain(plan).await;
        let saved = standby.save().await;
        let may_report = is_known && plan.is_none_or(|plan| !plan.defers_reports);
        if may_report && !standby.unreported.is_empty() {
            // A failure, such as a full disk, must not hide a loss. The next pass tries again.
            return Ok(standby.unreported.clone());
        }
        maintained.and(saved).map(|()| Vec::new())
    }

    /// Watches a replicating node before its rehearsal, which may come late or never.
    async fn join_plan(&self, plan: PlanId) -> Result<(), Unknown> {
        if !self.adapter.can_refuse_clients()
            || self.standby().await?.cache.checked_plan == Some(plan)
        {
            return Ok(());
        }
        let is_watched = self.standby().await?.watched.is_some();
        let needs_watch = !is_watched && {
            let state = State::load(&self.helper).await?;
            self.replicates(state.replicates).await
        };
        if !needs_watch {
            self.standby().await?.cache.checked_plan = Some(plan);
            return Ok(());
        }
        // If the session is in use, the next pass tries again.
        let Some(session) = Session::try_open(self).await else {
            return Ok(());
        };
        self.standby().await?.cache.checked_plan = Some(plan);
        let mut session = session?;
        session.process().await?;
        session.watch_for_outages().await.map(drop)
    }
}

impl Standby<'_> {
    /// Starts to watch the node, and ends a listener with other settings unless it has stored writes.
    pub(super) async fn begin_watch(&mut self, settings: &Settings) -> Result<WriteHold, Unknown> {
        let (protector, control) = (self.protector, self.protector.control());
        let watched = match self.watched.clone() {
            Some(watched) if watched.listener == *settings || !control.is_finished() => watched,
            Some(watched) if control.is_running() && watched.listener.covers(settings) => watched,
            earlier => self.replace_settings(earlier, settings).await?,
        };
        self.watched = Some(watched.clone());
        // Locking refreshes the consent only for an existing watch. A new one gets its first value here.
        let plan = protector.link.active_plan();
        self.accepts_loss |= plan.is_some_and(|plan| plan.accepts_loss);
        self.observe().await;
        Ok(watched)
    }

    /// Lets the `earlier` watch's listener exit, and returns a watch with the new settings.
    ///
    /// The wait also ends, without an error, if that listener stores a write or outlasts
    /// `START_TIMEOUT`. It then keeps its old settings, and the new ones apply to the next listener.
    async fn replace_settings(
        &self,
        earlier: Option<WriteHold>,
        settings: &Settings,
    ) -> Result<WriteHold, Unknown> {
        let (protector, control) = (self.protector, self.protector.control());
        protector.helper.create_directory()?;
        control.set_standby(false)?;
        let deadline = Instant::now() + START_TIMEOUT;
        while control.is_running() && control.is_finished() && Instant::now() < deadline {
            sleep(POLL_INTERVAL).await;
        }
        // Without a watch, a report is one that an earlier release has read and left behind.
        if earlier.is_none() {
            control.clear_report()?;
        }
        // Missed rows are measured against the gaps to the peers when the watch began.
        let row_gaps = match earlier.filter(|it| !it.listener.peers.is_empty()) {
            _ if settings.peers.is_empty() => RowGaps::default(),
            Some(earlier) => earlier.row_gaps,
            None => protector.row_gaps(&RowGaps::default()).await,
        };
        Ok(WriteHold {
            listener: settings.clone(),
            row_gaps,
        })
    }

    /// Takes a sample, up to and including the first one after the plan and the replay have ended. The
    /// listener then exits, and a later sample would report an operator's restart as the plan's loss.
    async fn observe_until_over(&mut self, has_plan_ended: bool) {
        let is_over = self.watched.is_some() && has_plan_ended && self.is_idle();
        let has_last_sample = is_over && self.cache.was_over;
        self.cache.was_over = is_over;
        if !has_last_sample {
            self.observe().await;
        }
    }

    /// Whether the listener is neither held nor has writes to deliver.
    fn is_idle(&self) -> bool {
        let control = self.protector.control();
        // A hold is the absence of the release file, which may also be absent before the first listener.
        // `is_finished` means that the queue is empty, and that nobody is diverted or shut out.
        let is_held = || !control.is_released() && self.has_listener_run;
        control.is_finished() && !is_held()
    }

    /// Applies the table at the top of this file.
    async fn maintain(&mut self, plan: Option<ActivePlan>) -> Result<(), Unknown> {
        let Some(watched) = self.watched.clone() else {
            return Ok(());
        };
        let (protector, control) = (self.protector, self.protector.control());
        let is_wanted = plan.is_some_and(|plan| plan.needs_listener(self.restarted_by));
        control.set_standby(is_wanted)?;
        let listener = match control.is_running() {
            true => Listener::Running,
            false if self.has_listener_run => Listener::Exited,
            false => Listener::NeverRan,
        };
        let is_idle = self.is_idle();
        if is_idle {
            self.collect_report().await?;
        }
        match listener {
            Listener::Exited | Listener::NeverRan if is_idle && plan.is_none() => {
                // Waiting for the session while the record is locked could deadlock.
                if let Some(session) = Session::try_open(protector).await
                    && session?.state.hold.is_none()
                {
                    self.end_watch();
                }
            }
            Listener::Exited if !is_idle || is_wanted => {
                let last_start = self.cache.restarted_at;
                if last_start.is_none_or(|at| at.elapsed() >= RESTART_INTERVAL) {
                    self.cache.restarted_at = Some(Instant::now());
                    let job = Job::Listen(watched.listener);
                    protector.helper.spawn(job).await?;
                }
            }
            Listener::Running | Listener::Exited | Listener::NeverRan => {}
        }
        Ok(())
    }
}

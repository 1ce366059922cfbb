//! Watches a node for missed replicated writes during a plan, and keeps a listener running once the plan
//! restarts or drains the node.
//!
//! Aegis's peers do not resend a write that a node has missed. The *listener* is a helper process that
//! stores those writes while the database is down, and *replays* them to it afterwards. Between restarts
//! it is on *standby*, ready for a crash of the database. The daemon steers it through files (`Control`).
//!
//! | Term | Meaning |
//! |---|---|
//! | Watch | The period in which the daemon looks for outages, with or without a listener |
//! | Record | The file that stores the watch and its losses. `RecordGuard` holds its lock |
//! | State | The stored state of the data checks (`State`), which has a separate lock |
//! | Sample | One check of whether the database or the listener receives the peers' writes |
//! | Outage | A time in which neither received them. It is a possible loss of writes |
//! | Review | A check of the peers' data after an outage, which can show that no write was missed |
//! | Coverage | The listener's settings, and the row counts that differed from the peers' before the watch |
//! | Planned restart | A restart by a plan, until its replay ends. `State::restart_coverage` is set meanwhile |
//! | Hold | The part of a planned restart in which the listener may not replay. `Control::release` ends it |
//! | Report | A file in which the listener tells the daemon the result of its replay |
//!
//! About once a second, `maintain` tells the listener whether the plan wants it, and then takes the first
//! row that applies (`next_action`). The listener is *idle* if it has no hold and no write to replay.
//!
//! | Listener | Idle | Plan | Action |
//! |---|---|---|---|
//! | Is running | Any | Any | Keep watching |
//! | Has exited, or never ran | Yes | None | End the watch, unless a data check, a restart or a review is in progress |
//! | Has exited | No | Any | Start it again |
//! | Has exited | Yes | Wants a listener | Start it again |
//! | Otherwise | | | Keep watching |
//!
//! `maintain` also renews the listener's 30 s lease. If the daemon dies, the lease expires, and the
//! listener replays and exits, even during a hold.
//!
//! This module never kills a listener or deletes a stored write. It only tells the listener that it may
//! exit after its replay. The submodule `losses` notes the writes that may have been missed, and `review`
//! carries out the reviews. The record keeps the losses after the watch has ended.

mod drain;
mod losses;
mod reboots;
pub(crate) mod record;
mod review;
pub(crate) mod sources;

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use aegis_updates_host_os::MutexExt as _;
use aegis_updates_model::base::ids::PlanId;
use aegis_updates_model::data::error::DataError;
use aegis_updates_model::data::status::LostData;
use aegis_updates_model::data::table_gaps::TableGaps;
use aegis_updates_node::data::replication::{ActivePlan, Note};
use aegis_updates_node::data::row_gaps::RowGaps;
use futures_util::future::join_all;
use tokio::time::{Instant, sleep, timeout};

pub(super) use self::record::stored_losses;
use self::record::{Cache, RecordGuard};
use self::sources::{Sources, resolve};
use super::listener_start::{POLL_INTERVAL, START_TIMEOUT, await_listener};
use super::peers::{local_settings, replicates, replication_targets};
use super::site::Site;
use super::state::{Coverage, State};
use super::state_file::{StateFile, StateGuard};
use crate::helper::Job;
use crate::helper::listener::{Control, ListenerSettings};

/// How long this host's Raft replica may need to apply the end of a plan, after the operator's command
/// has returned.
const REPLICA_LAG: Duration = Duration::from_millis(500);
/// The least time between two starts of a listener that keeps failing.
const RESTART_INTERVAL: Duration = Duration::from_secs(2);

/// Owns the record of the watch, and what is known about the peers' addresses.
pub struct Standby {
    site: Arc<Site>,
    state_file: Arc<StateFile>,
    record: tokio::sync::Mutex<Cache>,
    /// The record's unreported losses, readable without its lock.
    pending_losses: Mutex<Vec<LostData>>,
    /// The tables that lack rows after the latest loss, if they are known.
    pub(super) table_gaps: Mutex<TableGaps>,
    /// How long the latest health probe of the database waited, if it got no response.
    unanswered_ms: Mutex<Option<u64>>,
    sources: Mutex<Sources>,
}

/// How often to find out which source addresses the peers connect from. The listener recognizes a peer by
/// that address, which can differ from the one that the peer listens on.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Measurement {
    OncePerPlan,
    Fresh,
}

enum Listener {
    Running,
    Exited,
    NeverRan,
}

#[derive(Debug, PartialEq, Eq)]
enum Action {
    KeepWatching,
    EndWatch,
    Respawn,
}

/// Implements the table of actions at the top of this file. `is_wanted` is whether the plan wants a
/// listener, or `None` without a plan.
fn next_action(listener: &Listener, is_idle: bool, is_wanted: Option<bool>) -> Action {
    match listener {
        Listener::Exited | Listener::NeverRan if is_idle && is_wanted.is_none() => Action::EndWatch,
        Listener::Exited if !is_idle || is_wanted == Some(true) => Action::Respawn,
        // Only `Standby::start` starts a watch's first listener, once the node is about to be restarted.
        Listener::Running | Listener::Exited | Listener::NeverRan => Action::KeepWatching,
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

impl Standby {
    pub(super) fn new(site: Arc<Site>, state_file: Arc<StateFile>) -> Self {
        Self {
            site,
            state_file,
            record: tokio::sync::Mutex::default(),
            pending_losses: Mutex::default(),
            table_gaps: Mutex::default(),
            unanswered_ms: Mutex::default(),
            sources: Mutex::default(),
        }
    }

    pub(super) fn pending_losses(&self) -> Vec<LostData> {
        self.pending_losses.locked().clone()
    }

    /// Returns the addresses from which peers are known to connect.
    pub(crate) fn peer_sources(&self) -> BTreeSet<IpAddr> {
        self.sources.locked().addresses.clone()
    }

    /// Returns the peers that may be running, and whose source address is unknown.
    pub(super) fn unmeasured_peers(&self) -> Vec<String> {
        self.sources.locked().unmeasured.clone()
    }

    /// Stores whether peers replicate to the node, and finds their addresses. The peers are those in the
    /// database's `--peers` argument and the other cluster members. Returns the listener's settings, or
    /// `None` if a listener would neither shut clients out nor store writes.
    pub(super) async fn discover_peers(
        &self,
        state: &mut StateGuard<'_>,
        measurement: Measurement,
    ) -> Result<Option<ListenerSettings>, DataError> {
        let site = &self.site;
        if !site.adapter.can_refuse_clients() {
            return Ok(None);
        }
        state.replicates = replicates(site, state.replicates).await;
        state.records.leave_outages_to_plan();
        state.persist().await?;
        let mut settings = local_settings(&site.address, state.last_launch()).await?;
        let members = site.link.peers().into_iter().map(|peer| peer.address);
        let mut names = BTreeSet::from_iter(members.chain(replication_targets(state)));
        names.retain(|name| state.replicates && !name.is_empty());
        let resolved = join_all(names.iter().map(|name| resolve(name))).await;
        settings.peers = resolved.iter().flatten().map(SocketAddr::ip).collect();
        let has_peers = !settings.peers.is_empty();
        if !has_peers && !names.is_empty() {
            return Err(DataError::failed("no peer address resolves"));
        }
        // A peer that listens on any loopback address connects from 127.0.0.1 or ::1.
        if settings.peers.iter().any(IpAddr::is_loopback) {
            settings.peers.insert(Ipv4Addr::LOCALHOST.into());
            settings.peers.insert(Ipv6Addr::LOCALHOST.into());
        }
        if let Some(plan) = site.link.active_plan().filter(|_| has_peers) {
            let earlier = self.sources.locked().clone();
            if measurement == Measurement::Fresh || earlier.plan != Some(plan.id) {
                let measured = sources::measure(site, earlier, &settings, &names).await;
                *self.sources.locked() = measured;
            }
            settings.peers.extend(self.peer_sources());
        }
        settings.clients_wait = site.clients_wait;
        settings.balancers = site.readiness.agent_check_clients();
        Ok((settings.refuses_clients || has_peers).then_some(settings))
    }

    /// If peers replicate to the node, returns the listener's settings, and begins a watch. It begins none
    /// without an active plan, or during a planned restart. It starts no listener.
    pub(super) async fn watch_for_outages(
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
    /// which has an earlier listener's settings if `begin_watch` kept that listener. During a planned
    /// restart, it only returns that restart's coverage.
    pub(super) async fn start(
        &self,
        state: &StateGuard<'_>,
        settings: &ListenerSettings,
    ) -> Result<Coverage, DataError> {
        // Return early during a planned restart, because `control.release()` below would end its hold. No
        // restart can begin after this check, because the caller has locked `state`.
        if let Some(coverage) = &state.restart_coverage {
            return Ok(coverage.clone());
        }
        let mut record = self.lock_record().await?;
        let control = self.site.control();
        let coverage = record.begin_watch(settings).await?;
        control.set_wanted(true)?;
        control.release()?;
        let is_running = |control: &Control| control.listener_id().is_some();
        await_listener(&self.site, &coverage.listener, START_TIMEOUT, is_running).await?;
        record.has_listener_run = true;
        record.observe().await;
        record.save().await?;
        Ok(coverage)
    }

    /// Begins a watch if the active plan needs one. Then takes a sample, advances any review, and runs
    /// `maintain`. Returns the losses to report to the cluster now. Called at least once a second.
    #[cfg_attr(feature = "testing", visibility::make(pub))]
    pub(crate) async fn watch_replication(&self) -> Result<Vec<LostData>, DataError> {
        let plan = self.site.link.active_plan();
        if let Some(plan) = plan
            && let Err(why) = self.join_plan(plan.id).await
        {
            tracing::warn!(%why, "cannot start the write listener");
        }
        let mut record = self.lock_record().await?;
        // Read the plan again, because it may have changed during the wait for the lock. If the cluster's
        // state is unavailable (`is_known` is false), a plan may or may not be active:
        // - Samples continue as if a plan were active.
        // - `maintain` assumes no plan, so that a node that has left the cluster does not keep its
        //   listener.
        // - Losses are not reported yet, because the plan may have `defers_reports` set. A plan sets it
        //   because a reported loss pauses the plan, and a paused plan does not roll a failed node back.
        let plan = self.site.link.active_plan();
        let is_known = self.site.link.applied().is_some();
        record.observe_until_over(is_known && plan.is_none()).await;
        // An outage lost nothing if every peer was down too, as when the nodes share a host that rebooted.
        Box::pin(record.review_shared_reboot()).await;
        let reviewed = Box::pin(record.advance_review()).await;
        let is_under_review = record.is_review_open() || record.awaits_shared_reboot();
        let maintained = record.maintain(plan).await;
        let saved = record.save().await;
        let may_report = is_known && plan.is_none_or(|plan| !plan.defers_reports);
        if may_report && !is_under_review && !record.unreported.is_empty() {
            // A failure, such as a full disk, must not hide a loss. The next pass tries again.
            return Ok(record.unreported.clone());
        }
        reviewed.and(maintained).and(saved).map(|()| Vec::new())
    }

    /// Returns once this host's replica has no active plan for the node.
    pub(crate) async fn plan_end(&self) {
        let mut changes = self.site.link.changes();
        while self.site.link.active_plan().is_some() {
            if changes.changed().await.is_err() {
                std::future::pending::<()>().await;
            }
        }
    }

    /// Runs before the daemon exits, and stores that this exit was orderly and not a crash.
    ///
    /// If the plan has just ended, this also takes the watch's last sample. Without that sample, the next
    /// daemon would count a reboot that follows the plan as an outage during the plan.
    pub async fn finish_before_exit(&self) -> Result<(), DataError> {
        if self.lock_record().await?.coverage.is_some() {
            let _ = timeout(REPLICA_LAG, self.plan_end()).await;
        }
        let mut record = self.lock_record().await?;
        let link = &self.site.link;
        if link.applied().is_some() && link.active_plan().is_none() {
            record.observe_until_over(true).await;
        }
        record.save().await?;
        drop(record);
        self.state_file.record_daemon_stop(true).await
    }

    /// Begins the watch as soon as `plan` is active, if peers replicate to the node. The node's rehearsal
    /// (its test of the release) also begins the watch, but may come late or never.
    async fn join_plan(&self, plan: PlanId) -> Result<(), DataError> {
        if !self.site.adapter.can_refuse_clients()
            || self.lock_record().await?.cache.checked_plan == Some(plan)
        {
            return Ok(());
        }
        let is_watched = self.lock_record().await?.coverage.is_some();
        let needs_watch = !is_watched && {
            let state = State::load(&self.site.helper).await?;
            replicates(&self.site, state.replicates).await
        };
        if !needs_watch {
            self.lock_record().await?.cache.checked_plan = Some(plan);
            return Ok(());
        }
        // If a data check has locked the state, the next call tries again.
        let Some(state) = self.state_file.try_lock().await.transpose() else {
            return Ok(());
        };
        // A failure is not retried here. The rehearsal and the restart each begin the watch too.
        self.lock_record().await?.cache.checked_plan = Some(plan);
        let mut state = state?;
        state.observe_process().await?;
        self.watch_for_outages(&mut state).await.map(drop)
    }
}

impl RecordGuard<'_> {
    /// Starts or continues the watch, and returns the coverage that it records. It starts no listener.
    ///
    /// A listener reads its settings only at its start, so the watch keeps its earlier settings until the
    /// listener that uses them has exited.
    pub(super) async fn begin_watch(
        &mut self,
        settings: &ListenerSettings,
    ) -> Result<Coverage, DataError> {
        let (site, control) = (self.site, self.site.control());
        site.helper.create_directory()?;
        let coverage = match self.coverage.clone() {
            Some(earlier) if earlier.listener == *settings => earlier,
            // Keep the earlier listener and its coverage if it still has writes to replay, or if it is
            // running with settings that include everything that the new ones ask for.
            Some(earlier) if !control.is_finished() => earlier,
            Some(earlier) if control.is_running() && earlier.listener.covers(settings) => earlier,
            Some(earlier) => match dismiss(&control, START_TIMEOUT).await? {
                Dismissal::Exited => self.new_coverage(Some(earlier), settings).await,
                Dismissal::Replaying => earlier,
            },
            None => {
                match dismiss(&control, START_TIMEOUT).await? {
                    // No watch is in progress, so a report on disk belongs to an earlier watch, which has
                    // already read it.
                    Dismissal::Exited => self.clear_report()?,
                    // A listener still has writes, but the record of its watch was lost. The new watch
                    // adopts it, so that its writes are replayed and its report is collected.
                    Dismissal::Replaying => {
                        // No planned restart is in progress, so nothing else would end a hold.
                        control.release()?;
                        self.has_listener_run = true;
                    }
                }
                self.new_coverage(None, settings).await
            }
        };
        self.coverage = Some(coverage.clone());
        // `accepts_loss` is the plan's consent to lose replicated writes. `lock_record` copies it from the
        // plan only while a watch exists, so a new watch must copy it here.
        let plan = site.link.active_plan();
        self.accepts_loss |= plan.is_some_and(|plan| plan.accepts_loss);
        self.observe().await;
        Ok(coverage)
    }

    /// Returns the coverage for `settings`. `earlier` is the coverage of the watch in progress, if any.
    async fn new_coverage(
        &self,
        earlier: Option<Coverage>,
        settings: &ListenerSettings,
    ) -> Coverage {
        // Tables can differ from the peers' before any outage. Keep the differences from when the watch
        // first had peers, so that only later ones count as missed rows.
        let row_gaps = match earlier.filter(|it| !it.listener.peers.is_empty()) {
            _ if settings.peers.is_empty() => RowGaps::default(),
            Some(earlier) => earlier.row_gaps,
            None => super::rows::compare_for_plan(self.site, &RowGaps::default())
                .await
                .gaps(),
        };
        Coverage {
            listener: settings.clone(),
            row_gaps,
        }
    }

    /// Takes a sample, unless the watch has taken its last one. The last sample is the first one after both
    /// the plan and the replay have ended. The listener then exits, so further samples would count any
    /// later restart by an operator as an outage during the plan.
    ///
    /// The caller must read `has_plan_ended` before this call. That proves, without comparing clocks, that
    /// the last sample was taken after the plan's end.
    async fn observe_until_over(&mut self, has_plan_ended: bool) {
        if self.has_last_sample {
            return;
        }
        let is_over = self.coverage.is_some() && has_plan_ended && self.is_idle();
        self.observe().await;
        // An operator may stop the database of a drained node, and has a grace period after the drain in
        // which to start it again (`awaits_start`). Keep sampling during that period, and during a review.
        if self.awaits_start() || self.is_review_open() {
            return;
        }
        // If the drained node's database is still down after the grace period, it will miss writes once the
        // listener exits. Note that loss.
        if is_over && self.is_left_down() {
            self.note_unless_unreplicated(vec![Note::Down]).await;
        }
        self.has_last_sample = is_over;
    }

    /// Whether the listener is neither held nor has writes to deliver.
    fn is_idle(&self) -> bool {
        let control = self.site.control();
        // A hold is the absence of the file that `Control::release` writes. That file may also be absent
        // before the first listener has run. `is_finished` means that every stored write is replayed, and
        // that peers and clients reach the database directly.
        let is_held = || !control.is_released() && self.has_listener_run;
        control.is_finished() && !is_held()
    }

    /// Tells the listener whether it is wanted, collects its report if it is idle, and carries out
    /// `next_action`.
    ///
    /// `plan` is also `None` if the cluster state lacks this node, and the watch then ends as after a plan.
    /// A node that has left the cluster would otherwise keep its listener forever. Ending the watch loses
    /// nothing: it ends only once every stored write is replayed, and the record keeps the unreported
    /// losses.
    async fn maintain(&mut self, plan: Option<ActivePlan>) -> Result<(), DataError> {
        let Some(coverage) = self.coverage.clone() else {
            return Ok(());
        };
        let (site, control) = (self.site, self.site.control());
        let is_wanted = plan.map(|plan| plan.needs_listener(self.restarted_by));
        let is_wanted = is_wanted.or(self.awaits_start().then_some(true));
        // This also renews the lease, so it must run even if the value is unchanged.
        control.set_wanted(is_wanted == Some(true))?;
        let listener = match control.is_running() {
            true => Listener::Running,
            false if self.has_listener_run => Listener::Exited,
            false => Listener::NeverRan,
        };
        let is_idle = self.is_idle();
        if is_idle {
            self.collect_report().await?;
        }
        let last_start = self.cache.listener_respawned_at;
        match next_action(&listener, is_idle, is_wanted) {
            Action::EndWatch if self.is_review_open() => {}
            Action::EndWatch => {
                // Other callers lock the state before the record, so waiting for it here could deadlock.
                if let Some(state) = self.standby.state_file.try_lock().await?
                    && state.restart_coverage.is_none()
                {
                    self.end_watch();
                }
            }
            Action::Respawn if last_start.is_none_or(|at| at.elapsed() >= RESTART_INTERVAL) => {
                self.cache.listener_respawned_at = Some(Instant::now());
                let job = Job::Listen(coverage.listener);
                site.helper.spawn(job).await?;
            }
            Action::Respawn | Action::KeepWatching => {}
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_exited_listener_with_work_is_respawned() {
        let rows = [
            (Listener::Running, true, None, Action::KeepWatching),
            (Listener::Running, false, Some(true), Action::KeepWatching),
            (Listener::Exited, true, None, Action::EndWatch),
            (Listener::Exited, true, Some(false), Action::KeepWatching),
            (Listener::Exited, true, Some(true), Action::Respawn),
            (Listener::Exited, false, None, Action::Respawn),
            (Listener::Exited, false, Some(false), Action::Respawn),
            (Listener::NeverRan, true, None, Action::EndWatch),
            (Listener::NeverRan, true, Some(true), Action::KeepWatching),
            (Listener::NeverRan, false, None, Action::KeepWatching),
        ];
        for (row, (listener, is_idle, is_wanted, expected)) in rows.into_iter().enumerate() {
            let action = next_action(&listener, is_idle, is_wanted);
            assert_eq!(action, expected, "row {row}");
        }
    }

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

//! Watches a node for missed replicated writes during a plan, and keeps a listener running once the plan
//! restarts or drains the node.
//!
//! Aegis's peers do not resend a write that a node has missed. The listener stores those writes while the
//! database is down, and replays them afterwards. Between restarts it is on *standby*, ready for a crash of
//! the database.
//!
//! A *watch* lasts about as long as a plan. About once a second it takes a *sample*, which checks whether
//! the database or the listener receives the peers' writes. A time in which neither did is an *outage*, and
//! is reported as a possible loss, unless a *review* of the peers' data shows that no peer wrote meanwhile.
//!
//! This file has that periodic pass, and decides which sample is the last. The rest is in these modules:
//!
//! | Module | Job |
//! |---|---|
//! | `record` | Stores the watch and its losses, behind the lock `RecordGuard` |
//! | `discovery`, `sources` | Find the peers' addresses, and from them the listener's settings |
//! | `begin` | Begins the watch, and starts its first listener |
//! | `listener_upkeep` | Keeps the listener running, and ends the watch |
//! | `losses` | Takes the samples, and notes the writes that may have been missed |
//! | `review`, `reboots` | Withdraw the possible loss of an outage in which no peer wrote |
//! | `drain` | Watches a node that an operator has drained |

mod begin;
mod discovery;
mod drain;
mod listener_upkeep;
mod losses;
mod reboots;
pub(crate) mod record;
mod review;
pub(crate) mod sources;

use std::sync::{Arc, Mutex};
use std::time::Duration;

use aegis_updates_host_os::MutexExt as _;
use aegis_updates_model::data::error::DataError;
use aegis_updates_model::data::status::LostData;
use aegis_updates_model::data::table_gaps::TableGaps;
use aegis_updates_node::data::replication::Note;
use tokio::time::timeout;

pub(super) use self::discovery::Measurement;
pub(super) use self::record::stored_losses;
use self::record::{Cache, RecordGuard};
use self::sources::Sources;
use super::site::Site;
use super::state_file::StateFile;

/// How long this host's Raft replica may need to apply the end of a plan, after the operator's command
/// has returned.
const REPLICA_LAG: Duration = Duration::from_millis(500);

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

    /// Runs one pass of the watch, and returns the losses to report to the cluster now. Called at least
    /// once a second.
    #[cfg_attr(feature = "testing", visibility::make(pub))]
    pub(crate) async fn watch_replication(&self) -> Result<Vec<LostData>, DataError> {
        // Begin a watch if a plan is active and has none yet.
        let plan = self.site.link.active_plan();
        if let Some(plan) = plan
            && let Err(why) = self.join_plan(plan.id).await
        {
            tracing::warn!(%why, "cannot start the write listener");
        }
        let mut record = self.lock_record().await?;
        // Read the plan again, because it may have changed during the wait for the lock. It is also `None`
        // while the cluster state is unavailable, although a plan may then be active.
        let plan = self.site.link.active_plan();
        let is_cluster_known = self.site.link.applied().is_some();
        let has_plan_ended = is_cluster_known && plan.is_none();
        record.observe_until_over(has_plan_ended).await;

        // Try to rule out a possible loss before it is reported. If the peers run on this host and went down
        // in the same reboot (a *shared reboot*), they cannot have written.
        Box::pin(record.review_shared_reboot()).await;
        let reviewed = Box::pin(record.advance_review()).await;
        let is_under_review = record.is_review_open() || record.awaits_shared_reboot();
        let maintained = record.maintain_listener(plan).await;
        let saved = record.save().await;

        // A plan can defer the reports, because a reported loss pauses it, and a paused plan does not roll
        // a failed node back.
        let may_report = is_cluster_known && plan.is_none_or(|plan| !plan.defers_reports);
        if may_report && !is_under_review && !record.unreported.is_empty() {
            // A failure above, such as a full disk, must not hide a loss. The next pass tries again.
            return Ok(record.unreported.clone());
        }
        reviewed.and(maintained).and(saved)?;
        Ok(Vec::new())
    }

    /// Returns once this host's replica has no active plan for the node.
    pub(crate) async fn plan_end(&self) {
        let mut changes = self.site.link.changes();
        while self.site.link.active_plan().is_some() {
            // If the replica has shut down, the plan's end can never be seen.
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
        if self.lock_record().await?.is_watching() {
            let _ = timeout(REPLICA_LAG, self.plan_end()).await;
        }
        let mut record = self.lock_record().await?;
        let link = &self.site.link;
        let has_plan_ended = link.applied().is_some() && link.active_plan().is_none();
        if has_plan_ended {
            record.observe_until_over(has_plan_ended).await;
        }
        record.save().await?;
        drop(record);
        self.state_file.record_daemon_stop(true).await
    }
}

impl RecordGuard<'_> {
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
        let is_over = self.is_watching() && has_plan_ended && self.is_listener_idle();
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
}

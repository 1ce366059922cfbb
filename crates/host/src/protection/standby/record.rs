//! Loads, locks and saves the record of the watch. It writes only `standby.json`.
//!
//! | The file | The loaded record |
//! |---|---|
//! | Is readable | Its content |
//! | Is missing | Empty |
//! | Is damaged | Empty, with a possible loss if peers replicate to the node |
//!
//! The record has its own file and lock, because a rehearsal can keep the `StateGuard` for minutes. A
//! caller that needs both takes that guard first.

use std::ops::{Deref, DerefMut};

use aegis_updates_host_os::{MutexExt as _, files, json_file, run_blocking};
use aegis_updates_model::base::ids::PlanId;
use aegis_updates_model::data::error::DataError;
use aegis_updates_model::data::status::LostData;
use aegis_updates_model::plans::findings::{FindingKind, NodeFinding};
use aegis_updates_node::data::missed_writes::SqlDigests;
use aegis_updates_node::data::outage::Outage;
use aegis_updates_node::data::replication::{Note, Report, Watch};
use serde::{Deserialize, Serialize};
use tokio::sync::MutexGuard;
use tokio::time::Instant;

use super::Standby;
use super::review::{Review, Waits};
use crate::protection::launcher::Helper;
use crate::protection::site::Site;
use crate::protection::state::{Coverage, State};

const FILE: &str = "standby.json";

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Record {
    /// Set while the node is watched.
    #[serde(rename = "watched")]
    pub(super) coverage: Option<Coverage>,
    /// A listener has run during this watch, so one that is missing is started again.
    #[serde(rename = "can_listen")]
    pub(super) has_listener_run: bool,
    /// The last plan that stopped the database.
    pub restarted_by: Option<PlanId>,
    /// The plan has consent to lose replicated writes. During a watch it follows the active plan. It
    /// keeps its last value after the plan, for losses that are found later, until `end_watch`.
    pub(super) accepts_loss: bool,
    /// Compares successive samples, to find periods in which nothing received the peers' writes.
    #[serde(rename = "watch")]
    pub(super) outage_detector: Watch,
    /// The findings for the node's next `Replay`, in the two lists of `NodeFinding::split`.
    notes: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    note_kinds: Vec<FindingKind>,
    /// The possible losses that have not reached the ledger.
    pub unreported: Vec<LostData>,
    /// The last plan that was active during this watch.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) plan: Option<PlanId>,
    /// That plan is a drain.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_drain: bool,
    /// A sample was taken after that plan had ended, so no later outage is a gap in it.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) has_last_sample: bool,
    /// The first outage behind an unreported loss, and its plan, as long as nothing else has caused one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) outage: Option<(PlanId, Outage)>,
    /// The digests of the peers' SQL at a time when the node had all of their writes.
    #[serde(skip_serializing_if = "SqlDigests::is_empty")]
    pub(super) peer_digests: SqlDigests,
    /// Set from an outage until it is over and judged.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) review: Option<Review>,
}

/// Returns the possible losses in the record on disk, for a caller that runs no `Standby`.
pub(in crate::protection) async fn stored_losses(helper: &Helper) -> Vec<LostData> {
    let path = helper.directory.join(FILE);
    let record = run_blocking(move || json_file::read::<Record>(&path)).await;
    record.ok().flatten().unwrap_or_default().unreported
}

impl Record {
    pub(crate) fn findings(&self) -> Vec<NodeFinding> {
        NodeFinding::join(&self.notes, &self.note_kinds)
    }

    /// Replaces the findings, and returns the previous ones.
    pub(crate) fn replace_findings(&mut self, findings: Vec<NodeFinding>) -> Vec<NodeFinding> {
        let previous = self.findings();
        (self.notes, self.note_kinds) = NodeFinding::split(findings);
        previous
    }
}

/// The record in memory, which stays usable on a full disk.
#[derive(Default)]
pub(crate) struct Cache {
    record: Record,
    /// The file's content. `None` until it has been read.
    stored: Option<serde_json::Value>,
    /// The last plan for which this daemon has checked whether peers replicate to the node.
    pub(super) checked_plan: Option<PlanId>,
    /// When this daemon last saw an active plan during a watch.
    pub(super) plan_seen_at: Option<Instant>,
    /// When a missing listener was last started again.
    pub(super) listener_respawned_at: Option<Instant>,
    /// When the last sample was taken, and when an earlier daemon took its last one.
    pub(super) sample_unix_ms: Option<u64>,
    pub(super) earlier_sample_unix_ms: Option<u64>,
    /// After a reboot, a peer may have served while the database was down.
    pub(super) was_peer_alone: bool,
    /// The listener's report as it was last added to the record, until that report is cleared.
    ///
    /// It is not stored, because after a crash a stale value would hide the next report's losses. A daemon
    /// that is killed before it clears a report therefore counts that report again.
    pub(super) collected: Report,
    pub(super) waits: Waits,
}

/// Exclusive access to the record. Dropping it publishes the unreported losses, but does not save.
pub(crate) struct RecordGuard<'a> {
    pub(super) standby: &'a Standby,
    pub(super) site: &'a Site,
    pub(super) cache: MutexGuard<'a, Cache>,
}

impl Standby {
    /// Locks the record, and loads it on first use. During a watch, it also refreshes `accepts_loss`,
    /// so that each loss is recorded under the plan's current consent.
    pub(in crate::protection) async fn lock_record(&self) -> Result<RecordGuard<'_>, DataError> {
        let mut cache = self.record.lock().await;
        if cache.stored.is_none() {
            self.site.helper.clean_up().await?;
            *cache = self.load_record().await?;
        }
        if let Some(plan) = self.site.link.active_plan()
            && cache.record.coverage.is_some()
        {
            cache.record.accepts_loss = plan.accepts_loss;
            cache.record.has_last_sample &= cache.record.plan == Some(plan.id);
            cache.record.plan = Some(plan.id);
            cache.record.is_drain = plan.is_drain;
            cache.plan_seen_at = Some(Instant::now());
        }
        Ok(RecordGuard {
            standby: self,
            site: &self.site,
            cache,
        })
    }

    async fn load_record(&self) -> Result<Cache, DataError> {
        let path = self.site.helper.directory.join(FILE);
        let read = run_blocking(move || json_file::read::<Record>(&path)).await;
        let state = State::load(&self.site.helper).await?;
        // A damaged record must not keep the node from returning to rotation.
        let read =
            read.inspect_err(|error| tracing::warn!(%error, "ignoring the standby's record"));
        let may_hide_loss = read.is_err() && state.replicates;
        let mut record = read.ok().flatten().unwrap_or_default();
        let stored = Some(serde_json::json!(record));
        if may_hide_loss {
            record.unreported.extend(Note::Interrupted.loss(false));
        }
        // Each pass renews the lease. An outage in a planned restart is always the plan's.
        let renewed = self.site.control().last_renewal_unix_ms();
        let sample_unix_ms = renewed.filter(|_| state.restart_coverage.is_none());
        // A planned restart implies a watch and a listener, so its coverage overrides the record's. The
        // record may be damaged or missing.
        if state.restart_coverage.is_some() {
            (record.coverage, record.has_listener_run) = (state.restart_coverage, true);
        }
        Ok(Cache {
            record,
            stored,
            sample_unix_ms,
            earlier_sample_unix_ms: sample_unix_ms,
            ..Cache::default()
        })
    }
}

impl RecordGuard<'_> {
    /// Ends the watch, and keeps only the unreported losses.
    pub(super) fn end_watch(&mut self) {
        let ended = std::mem::take(&mut self.cache.record);
        self.unreported = ended.unreported;
        self.outage = ended.outage;
        self.cache.waits = Waits::default();
    }

    /// Writes the record if it has changed. An empty record has no file.
    pub(crate) async fn save(&mut self) -> Result<(), DataError> {
        let content = Some(serde_json::json!(self.cache.record));
        if content != self.cache.stored {
            let path = self.site.helper.directory.join(FILE);
            let record = self.cache.record.clone();
            let saved = run_blocking(move || match record == Record::default() {
                true => files::remove_durably(&path),
                false => json_file::write(&path, &record),
            });
            saved.await?;
            self.cache.stored = content;
        }
        Ok(())
    }
}

impl Drop for RecordGuard<'_> {
    fn drop(&mut self) {
        *self.standby.pending_losses.locked() = self.unreported.clone();
    }
}

impl Deref for RecordGuard<'_> {
    type Target = Record;

    fn deref(&self) -> &Record {
        &self.cache.record
    }
}

impl DerefMut for RecordGuard<'_> {
    fn deref_mut(&mut self) -> &mut Record {
        &mut self.cache.record
    }
}

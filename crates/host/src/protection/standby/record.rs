//! Loads, locks and saves `standby.json`, in which the host records whether its node has missed writes.
//!
//! A *watch* lasts about as long as a plan. It takes regular *samples* of whether the database or the
//! listener receives the peers' writes. A time in which neither did is an *outage*. It is reported as a
//! possible loss, unless a comparison with the peers (`review`) proves that no write was missed.
//!
//! The rest of the host's state about its data is in `State`, which has its own file and lock
//! (`StateGuard`). The record is kept apart because a rehearsal can hold that lock for minutes. A caller
//! that needs both locks takes the `StateGuard` first.

use std::ops::{Deref, DerefMut};

use aegis_updates_host_os::{MutexExt as _, files, json_file, run_blocking};
use aegis_updates_model::base::ids::PlanId;
use aegis_updates_model::data::error::DataError;
use aegis_updates_model::data::status::LostData;
use aegis_updates_model::plans::findings::{FindingKind, NodeFinding};
use aegis_updates_node::data::missed_writes::SqlDigests;
use aegis_updates_node::data::outage::Outage;
use aegis_updates_node::data::replication::{ActivePlan, Report, Watch, possible_loss};
use serde::{Deserialize, Serialize};
use tokio::sync::MutexGuard;
use tokio::time::Instant;

use super::Standby;
use super::review::{Review, Waits};
use crate::protection::launcher::Helper;
use crate::protection::site::Site;
use crate::protection::state::{Coverage, State};

const FILE: &str = "standby.json";

/// The content of `standby.json`.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Record {
    /// The listener's settings, and by how many rows each table differed from the peers' when the watch
    /// began. Only a later change in those differences shows missed writes. `None` unless a watch is in
    /// progress.
    #[serde(rename = "watched")]
    pub(super) coverage: Option<Coverage>,
    /// A listener has run during this watch, so it is started again if it exits.
    #[serde(rename = "can_listen")]
    pub(super) has_listener_run: bool,
    /// The last plan that stopped the database.
    pub restarted_by: Option<PlanId>,
    /// The operator has accepted the loss of replicated writes. During a watch, this is copied from the
    /// active plan. It keeps its value after the plan has ended, until `end_watch`, because a loss may be
    /// found only then.
    pub(super) accepts_loss: bool,
    /// Compares successive samples, to find outages.
    #[serde(rename = "watch")]
    pub(super) outage_detector: Watch,
    /// The texts of the *findings*, the messages that the operator is shown after the next replay.
    /// `note_kinds` has the kind of each one, and `findings` joins the two lists.
    notes: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    note_kinds: Vec<FindingKind>,
    /// The possible losses that have not reached the ledger.
    pub unreported: Vec<LostData>,
    /// The last plan that was active during this watch.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) plan: Option<PlanId>,
    /// `plan` is an operator's drain of a node, and not an update.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_drain: bool,
    /// A sample was taken after `plan` had ended, so no later outage is attributed to that plan.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) has_last_sample: bool,
    /// The outage that caused the loss in `unreported`, and its plan. It lets `reboots` withdraw that loss
    /// if every peer was down too, so it is cleared as soon as the loss gains another cause.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) outage: Option<(PlanId, Outage)>,
    /// The digests of the peers' SQL data, from a time when this node had all of the peers' writes.
    #[serde(skip_serializing_if = "SqlDigests::is_empty")]
    pub(super) peer_digests: SqlDigests,
    /// The state of the review, from the start of an outage until it is over and has a verdict.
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
    pub(super) const fn is_watching(&self) -> bool {
        self.coverage.is_some()
    }

    /// Attributes the watch to `plan`. A new plan resumes the samples.
    fn follow(&mut self, plan: ActivePlan) {
        if self.plan != Some(plan.id) {
            self.has_last_sample = false;
        }
        self.plan = Some(plan.id);
        self.is_drain = plan.is_drain;
        self.accepts_loss = plan.accepts_loss;
    }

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

/// The record in memory, with the state of the watch that is not stored. Changes are made here first, so
/// the watch continues even if a full disk prevents saving them.
#[derive(Default)]
pub(crate) struct Cache {
    record: Record,
    /// The file's content, with which `save` detects a change. `None` until the file has been read.
    stored: Option<serde_json::Value>,
    /// The last plan for which this daemon has checked whether peers replicate to the node.
    pub(super) checked_plan: Option<PlanId>,
    /// When this daemon last saw an active plan during a watch.
    pub(super) plan_seen_at: Option<Instant>,
    /// When a missing listener was last started again.
    pub(super) listener_respawned_at: Option<Instant>,
    /// When the last sample was taken.
    pub(super) sample_unix_ms: Option<u64>,
    /// When the previous daemon process took its last sample. A later boot time shows that the host has
    /// rebooted since the sample.
    pub(super) earlier_sample_unix_ms: Option<u64>,
    /// An outage that a reboot causes is harmless if every peer was down too, because no peer could then
    /// send a write. This flag rules that case out: a peer may have served while this database was down.
    pub(super) was_peer_alone: bool,
    /// The listener's report of a replay, as `collect_report` last added it to the record. If the report's
    /// file cannot be cleared, the next attempt adds only what is new.
    ///
    /// It is not saved: after a crash, a stale value would hide new losses, which is worse than counting
    /// one report twice.
    pub(super) collected: Report,
    /// The timers of the review.
    pub(super) waits: Waits,
}

/// Exclusive access to the record. Dropping the guard copies the unreported losses to
/// `Standby::pending_losses`, where they can be read without the lock. It does not save the record.
pub(crate) struct RecordGuard<'a> {
    pub(super) standby: &'a Standby,
    pub(super) site: &'a Site,
    pub(super) cache: MutexGuard<'a, Cache>,
}

impl Standby {
    /// Locks the record, and loads it on first use. During a watch, it also updates `plan`, `is_drain` and
    /// `accepts_loss` from the active plan, so that the caller knows whether the operator has accepted a
    /// loss.
    pub(in crate::protection) async fn lock_record(&self) -> Result<RecordGuard<'_>, DataError> {
        let mut cache = self.record.lock().await;
        if cache.stored.is_none() {
            self.site.helper.clean_up().await?;
            *cache = self.load_record().await?;
        }
        if let Some(plan) = self.site.link.active_plan()
            && cache.record.is_watching()
        {
            cache.record.follow(plan);
            cache.plan_seen_at = Some(Instant::now());
        }
        Ok(RecordGuard {
            standby: self,
            site: &self.site,
            cache,
        })
    }

    /// Reads the record from disk. A missing or damaged file counts as empty, so that it does not keep the
    /// node from returning to rotation.
    async fn load_record(&self) -> Result<Cache, DataError> {
        let path = self.site.helper.directory.join(FILE);
        let read = run_blocking(move || json_file::read::<Record>(&path)).await;
        let state = State::load(&self.site.helper).await?;
        if let Err(error) = &read {
            tracing::warn!(%error, "ignoring the standby's record");
        }
        // If peers replicate to this node, a damaged file may have listed a loss.
        let may_hide_loss = read.is_err() && state.replicates;
        let mut record = read.ok().flatten().unwrap_or_default();
        let stored = Some(serde_json::json!(record));
        if may_hide_loss {
            record.unreported.push(possible_loss());
        }
        // With each sample, the daemon renews a lease that tells the listener that it is alive. The last
        // renewal is therefore the time of the previous daemon process's last sample.
        let mut sample_unix_ms = self.site.control().last_renewal_unix_ms();
        if let Some(coverage) = state.restart_coverage {
            // A plan is restarting the database, so a watch is in progress and a listener has run, even
            // if the file has lost those facts.
            record.coverage = Some(coverage);
            record.has_listener_run = true;
            // Every outage is then attributed to the plan, and not to a reboot.
            sample_unix_ms = None;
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
    /// Ends the watch, and keeps only the unreported losses and the outage that caused them.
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
            if record == Record::default() {
                run_blocking(move || files::remove_durably(&path)).await?;
            } else {
                run_blocking(move || json_file::write(&path, &record)).await?;
            }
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

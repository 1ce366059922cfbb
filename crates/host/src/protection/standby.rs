//! Watches a node for the length of a plan, keeps a listener running once the plan restarts the node,
//! and collects the possible losses of replicated writes until they can be reported.
//! `data::replication` in the core makes the decisions.
//!
//! The record has its own file and lock, because a rehearsal can keep the `Session` for minutes. A
//! caller that needs both takes the session first.

use std::ops::{Deref, DerefMut};
use std::path::PathBuf;
use std::time::Duration;

use aegis_updates_core::base::ids::PlanId;
use aegis_updates_core::data::host::DataHost;
use aegis_updates_core::data::replication::{
    ActivePlan, Note, Receivers, Report, RowGaps, Sample, Watch,
};
use aegis_updates_core::data::status::LostData;
use aegis_updates_core::data::unknown::Unknown;
use aegis_updates_core::host_machine::HealthProbe;
use serde::{Deserialize, Serialize};
use tokio::sync::MutexGuard;
use tokio::time::{Instant, sleep};

use super::Protector;
use super::replay::{POLL_INTERVAL, START_TIMEOUT};
use super::session::Session;
use super::state::{State, WriteHold};
use crate::helper::Job;
use crate::helper::listener::{Control, Settings};
use crate::process::tcp::{self, StateFlags};
use crate::storage::files::{self, io_failure, run_blocking};
use crate::storage::json_file;
use crate::system::boot_clock;

/// The least time between two starts of a listener that keeps failing.
const RESTART_INTERVAL: Duration = Duration::from_secs(2);
const NOTES_MAX: usize = 16;

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Record {
    /// Set while the node is watched.
    watched: Option<WriteHold>,
    /// A listener has run, so one that is missing is started again.
    can_listen: bool,
    /// The last plan that stopped the database.
    pub restarted_by: Option<PlanId>,
    accepts_loss: bool,
    watch: Watch,
    /// The findings for the node's next `Replay`.
    pub notes: Vec<String>,
    pub unreported: Vec<LostData>,
}

/// The record in memory, which stays usable on a full disk.
#[derive(Default)]
pub struct Cache {
    record: Record,
    /// The file's content. `None` until it has been read.
    stored: Option<serde_json::Value>,
    /// The last plan for which this daemon has checked whether peers replicate to the node.
    checked_plan: Option<PlanId>,
    restarted_at: Option<Instant>,
    /// The last pass found that the plan had ended, and that every stored write was delivered.
    was_over: bool,
}

/// Exclusive access to the record.
pub struct Standby<'a> {
    protector: &'a Protector,
    cache: MutexGuard<'a, Cache>,
}

impl Protector {
    fn standby_path(&self) -> PathBuf {
        self.helper.directory.join("standby.json")
    }

    pub(super) async fn standby(&self) -> Result<Standby<'_>, Unknown> {
        let mut cache = self.memory.standby.lock().await;
        if cache.stored.is_none() {
            self.helper.clean_up().await?;
            let path = self.standby_path();
            let record = run_blocking(move || json_file::read::<Record>(&path)).await;
            let State {
                hold, replicates, ..
            } = State::load(&self.helper).await?;
            // A damaged record must not keep the node from returning to rotation.
            let record =
                record.inspect_err(|error| tracing::warn!(%error, "ignoring the standby's record"));
            // It may have held a loss.
            let lost = Note::Interrupted
                .loss(false)
                .filter(|_| replicates && record.is_err());
            cache.record = record.ok().flatten().unwrap_or_default();
            cache.stored = Some(serde_json::json!(cache.record));
            cache.record.unreported.extend(lost);
            // An earlier release keeps no record for its listener.
            if hold.is_some() {
                (cache.record.watched, cache.record.can_listen) = (hold, true);
            }
        }
        if let Some(plan) = self
            .link
            .active_plan()
            .filter(|_| cache.record.watched.is_some())
        {
            cache.record.accepts_loss = plan.accepts_loss;
        }
        Ok(Standby {
            protector: self,
            cache,
        })
    }

    /// Starts to watch the node, and waits until a listener runs. Returns its settings, which are the
    /// earlier ones if it has stored writes. The caller has the session, in which no hold is set.
    pub(super) async fn start_standby(&self, settings: &Settings) -> Result<WriteHold, Unknown> {
        let (mut standby, control) = (self.standby().await?, self.control());
        let watched = standby.begin_watch(settings).await?;
        control
            .set_standby(true)
            .and_then(|()| control.release())
            .map_err(Unknown::failed)?;
        let is_running = |control: &Control| control.listener_id().is_some();
        self.await_listener(&watched.listener, START_TIMEOUT, is_running)
            .await?;
        standby.can_listen = true;
        standby.observe().await;
        standby.save().await?;
        Ok(watched)
    }

    pub fn note_probe(&self, probe: &HealthProbe) {
        let unanswered_ms = (!probe.has_response).then_some(probe.waited_ms);
        self.memory.unanswered_ms.send_replace(unanswered_ms);
    }

    /// Notes that this daemon did not run for a while during a plan. A listener reports its own pause.
    pub async fn note_pause(&self) -> Result<(), Unknown> {
        let is_listening = self.control().is_running();
        let mut standby = self.standby().await?;
        let has_peers = standby
            .watched
            .as_ref()
            .is_some_and(|it| !it.listener.peers.is_empty());
        if has_peers && !is_listening {
            standby.note_unless_unreplicated(vec![Note::Paused]).await;
        }
        Ok(())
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
        // The first sample after the plan covers its end. The listener then exits, and a later sample
        // would report an operator's restart as the plan's loss.
        let is_over = standby.watched.is_some() && plan.is_none() && is_known && standby.is_idle();
        if !(std::mem::replace(&mut standby.cache.was_over, is_over) && is_over) {
            standby.observe().await;
        }
        let maintained = standby.maintain(plan).await;
        let result = maintained.and(standby.save().await);
        if standby.unreported.is_empty()
            || !is_known
            || plan.is_some_and(|plan| plan.defers_reports)
        {
            return result.map(|()| Vec::new());
        }
        Ok(standby.unreported.clone())
    }

    /// Forgets the losses that have reached the ledger.
    pub async fn confirm_losses_reported(&self, losses: &[LostData]) -> Result<(), Unknown> {
        let mut standby = self.standby().await?;
        standby.unreported.retain(|loss| !losses.contains(loss));
        standby.save().await
    }

    /// Watches a replicating node before its rehearsal, which may come late or never.
    async fn join_plan(&self, plan: PlanId) -> Result<(), Unknown> {
        if !self.adapter.can_refuse_clients()
            || self.standby().await?.cache.checked_plan == Some(plan)
        {
            return Ok(());
        }
        let is_watched = self.standby().await?.watched.is_some();
        let is_needed = !is_watched
            && self
                .replicates(State::load(&self.helper).await?.replicates)
                .await;
        let session = match is_needed {
            true => Session::try_open(self).await,
            false => None,
        };
        if !is_needed || session.is_some() {
            self.standby().await?.cache.checked_plan = Some(plan);
        }
        let Some(mut session) = session.transpose()? else {
            return Ok(());
        };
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
            earlier => {
                protector.helper.create_directory().map_err(io_failure)?;
                control.set_standby(false).map_err(Unknown::failed)?;
                let deadline = Instant::now() + START_TIMEOUT;
                while control.is_running() && control.is_finished() && Instant::now() < deadline {
                    sleep(POLL_INTERVAL).await;
                }
                // An earlier release leaves the report that it has read.
                if earlier.is_none() {
                    control.clear_report().map_err(Unknown::failed)?;
                }
                let row_gaps = match earlier.filter(|it| !it.listener.peers.is_empty()) {
                    _ if settings.peers.is_empty() => RowGaps::default(),
                    Some(earlier) => earlier.row_gaps,
                    None => protector.row_gaps(&RowGaps::default()).await,
                };
                WriteHold {
                    listener: settings.clone(),
                    row_gaps,
                }
            }
        };
        self.watched = Some(watched.clone());
        self.accepts_loss |= protector
            .link
            .active_plan()
            .is_some_and(|plan| plan.accepts_loss);
        self.observe().await;
        Ok(watched)
    }

    /// Takes a sample of a node that peers replicate to.
    pub(super) async fn observe(&mut self) {
        let Some(WriteHold { listener, .. }) = self
            .watched
            .as_ref()
            .filter(|it| !it.listener.peers.is_empty())
        else {
            return;
        };
        let Ok(sockets) = run_blocking(|| tcp::sockets(StateFlags::LISTEN)).await else {
            return;
        };
        let sockets = sockets
            .iter()
            .filter(|it| it.is_at(listener.bind, listener.database.port()));
        let control = self.protector.control();
        let sample = Sample {
            at_ms: boot_clock::now_ms(),
            receivers: Receivers {
                database: sockets.map(tcp::Socket::inode).min(),
                listener: control.listener_id(),
            },
            is_diverted: control.is_intercepting_writes(),
            unanswered_ms: *self.protector.memory.unanswered_ms.borrow(),
        };
        let note = self.watch.observe(sample);
        self.note_unless_unreplicated(Vec::from_iter(note)).await;
    }

    /// Records `notes`, unless they only describe an outage and no node replicates its writes.
    async fn note_unless_unreplicated(&mut self, notes: Vec<Note>) {
        let is_outage = |it: &Note| matches!(it, Note::Down | Note::Hung { .. } | Note::Paused);
        let may_withdraw = !notes.is_empty() && notes.iter().all(is_outage);
        let (note_count, loss_count) = (self.notes.len(), self.unreported.len());
        // They are recorded first, so that they remain if the caller is cancelled.
        self.note(notes);
        if may_withdraw && self.protector.is_unreplicated().await {
            tracing::info!("no node replicates its writes, so none is missing");
            self.notes.truncate(note_count);
            self.unreported.truncate(loss_count);
        }
    }

    pub(super) fn note(&mut self, notes: impl IntoIterator<Item = Note>) {
        for note in notes {
            tracing::info!("{note}");
            if self.notes.len() < NOTES_MAX {
                self.notes.push(note.to_string());
            }
            let loss = note.loss(self.accepts_loss);
            let loss = loss.filter(|it| it.records.is_some() || !self.unreported.contains(it));
            self.unreported.extend(loss);
        }
    }

    /// Moves the report of a finished replay into the record.
    pub(super) async fn collect_report(&mut self) -> Result<(), Unknown> {
        let control = self.protector.control();
        let report = control.report().map_err(Unknown::failed)?;
        if report == Report::default() {
            return Ok(());
        }
        let notes = report.notes(&control.skipped_directory().to_string_lossy());
        self.note_unless_unreplicated(notes).await;
        // On a full disk, the losses are still reported from memory.
        if !self.unreported.is_empty() {
            let _ = self.save().await;
        }
        // The listener may have added to the report meanwhile.
        if control.report() == Ok(report) {
            control.clear_report().map_err(Unknown::failed)?;
        }
        Ok(())
    }

    /// Whether the listener is neither held nor has writes to deliver.
    fn is_idle(&self) -> bool {
        let control = self.protector.control();
        control.is_finished() && (control.is_released() || !self.can_listen)
    }

    /// Restarts a listener that was killed, and ends the watch once nothing needs one.
    async fn maintain(&mut self, plan: Option<ActivePlan>) -> Result<(), Unknown> {
        let Some(watched) = self.watched.clone() else {
            return Ok(());
        };
        let (protector, control) = (self.protector, self.protector.control());
        let is_wanted = plan.is_some_and(|plan| plan.needs_listener(self.restarted_by));
        control.set_standby(is_wanted).map_err(Unknown::failed)?;
        let is_running = control.is_running();
        let is_idle = self.is_idle();
        if is_idle {
            self.collect_report().await?;
        }
        if is_running {
            return Ok(());
        }
        if is_idle && plan.is_none() {
            if let Some(session) = Session::try_open(protector).await
                && session?.state.hold.is_none()
            {
                let unreported = std::mem::take(&mut self.unreported);
                **self = Record {
                    unreported,
                    ..Record::default()
                };
            }
        } else if self.can_listen
            && (is_wanted || !is_idle)
            && self
                .cache
                .restarted_at
                .is_none_or(|at| at.elapsed() >= RESTART_INTERVAL)
        {
            self.cache.restarted_at = Some(Instant::now());
            protector
                .helper
                .spawn(Job::Listen(watched.listener))
                .await?;
        }
        Ok(())
    }

    /// Writes the record if it has changed. An empty record has no file.
    pub(super) async fn save(&mut self) -> Result<(), Unknown> {
        let content = Some(serde_json::json!(self.cache.record));
        if content != self.cache.stored {
            let (path, record) = (self.protector.standby_path(), self.cache.record.clone());
            let saved = run_blocking(move || match record == Record::default() {
                true => files::remove_durably(&path),
                false => json_file::write(&path, &record),
            });
            saved.await.map_err(io_failure)?;
            self.cache.stored = content;
        }
        Ok(())
    }
}

impl Drop for Standby<'_> {
    fn drop(&mut self) {
        let published = &self.protector.memory.pending_losses;
        published.send_replace(self.unreported.clone());
    }
}

impl Deref for Standby<'_> {
    type Target = Record;

    fn deref(&self) -> &Record {
        &self.cache.record
    }
}

impl DerefMut for Standby<'_> {
    fn deref_mut(&mut self) -> &mut Record {
        &mut self.cache.record
    }
}

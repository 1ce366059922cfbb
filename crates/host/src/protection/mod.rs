//! The host's side of the data checks, which protect the database's data during a restart. See
//! `docs/data-safety.md`.
//!
//! The `node` crate's `data::procedure` makes every decision. `session` gives it the facts and operations of
//! this host, and `state` persists its records. `replay` shuts clients out and delivers the writes
//! that peers replicated meanwhile, `standby` protects such writes for the rest of the plan, and `peers`
//! observes the other databases. `preview` and `catalog` serve an operator's requests. `counting`
//! counts the live database, and `carry` keeps what a restart forgets. `reboot` does so for an
//! operator's drain, and `stop_export` for a shutdown. `volatile` tracks what a crash would lose,
//! and `crashes` checks the files after one.
//! `fence` and `rehearsal` keep the fence from causing an outage.
//!
//! Work that needs more privileges than the daemon's sandbox grants runs in `crate::helper`, which
//! `launcher` starts.

mod carried;
mod carry;
pub mod catalog;
mod copy_notes;
mod counting;
mod crashes;
mod fence;
pub mod launcher;
pub(crate) mod peers;
pub mod preview;
mod reboot;
mod rehearsal;
mod replay;
pub mod secret_names;
mod session;
pub(crate) mod settings;
pub mod sources;
mod standby;
mod state;
pub mod stop_export;
pub mod stop_unit;
mod trial_jobs;
pub(crate) mod volatile;

use std::path::PathBuf;
use std::sync::Arc;

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::data::carry::Carry;
use aegis_updates_model::data::copy::CopyId;
use aegis_updates_model::data::reasons::{Finding, Objection};
use aegis_updates_model::data::routine::CHECKED;
use aegis_updates_model::data::shut_out::FenceCause;
use aegis_updates_model::data::status::{DataStatus, LostData};
use aegis_updates_model::data::task::DataTask;
use aegis_updates_model::data::unknown::Unknown;
use aegis_updates_model::fleet::observation::{Notice, Report};
use aegis_updates_model::forecast::STRANDED_WRITES;
use aegis_updates_model::plans::data_policy::REPLICATED_WRITES;
use aegis_updates_model::plans::version::is_below;
use aegis_updates_node::data::host::DataHost;
use aegis_updates_node::data::procedure::{self, Prepared, Purpose};
use aegis_updates_node::host_machine::{
    DataCopy, DataEffect, DataOutcome, Failure, FailureKind, Ledger, Protection, Work,
};
use tokio::sync::{Mutex, watch};
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;

pub use self::carry::{remaining_export, unimported_export};
pub use self::fence::find_obstacle;
use aegis_updates_host_database::adapter::Adapter;
use aegis_updates_host_database::adapter::aegis::vault::VAULT_MODEL;

use self::launcher::Helper;
use self::session::Session;
use crate::availability::moved_clients::strands_writes;
use crate::availability::readiness::ReadinessSwitch;
use crate::cluster_link::ClusterLink;
pub use crate::helper::listener::fence_marker;
use aegis_updates_host_managers::ProcessManager;
use aegis_updates_host_os::installation::install::Install;
use aegis_updates_host_os::process::launch::Launch;
use aegis_updates_host_os::storage::digests::DigestCache;
use aegis_updates_host_os::system::wall_clock::unix_ms;

/// Reads how the built-in supervisor would start the database now. Returns `None` under any other
/// process manager. Blocking.
pub type ConfiguredLaunch = Arc<dyn Fn() -> Option<Launch> + Send + Sync>;

/// Runs the data checks of one host.
pub struct Protector {
    pub adapter: Arc<Adapter>,
    pub process: Arc<dyn ProcessManager>,
    pub link: Arc<dyn ClusterLink>,
    pub helper: Helper,
    pub install: Install,
    /// Directories that hold binaries by digest.
    pub binaries: Vec<PathBuf>,
    /// `host:port` of the database.
    pub address: String,
    /// The configured data directory. For Aegis, a `--data-dir` argument takes precedence.
    pub data_dir: Option<PathBuf>,
    pub configured_launch: ConfiguredLaunch,
    /// Whether secrets may be written to this host's disk for a restart.
    pub carries_secrets: bool,
    /// Set if they may also be written when systemd stops the database.
    pub stop_unit: Option<stop_unit::StopUnit>,
    /// Whether clients that are shut out wait before they are refused.
    pub clients_wait: bool,
    pub readiness: ReadinessSwitch,
    pub memory: Memory,
}

/// What a protector keeps only while the daemon runs.
#[derive(Default)]
pub struct Memory {
    /// Held while the state is read and changed.
    lock: Mutex<()>,
    pub(crate) digests: Arc<DigestCache>,
    watch: Mutex<volatile::Watch>,
    /// When this daemon shut clients out for the current restart.
    held_since: watch::Sender<Option<Instant>>,
    standby: Mutex<standby::Cache>,
    sources: watch::Sender<sources::Sources>,
    /// The standby's unreported losses, readable without its lock.
    pending_losses: watch::Sender<Vec<LostData>>,
    /// How long the latest health probe waited, if it got no response.
    unanswered_ms: watch::Sender<Option<u64>>,
    /// When the next copy expires. It is 0 until the state has been read, and `u64::MAX` if none does.
    next_expiry: watch::Sender<u64>,
    /// The data directory, from the time that the helper finds no copies of it until one is made.
    without_copies: watch::Sender<Option<PathBuf>>,
    is_store_checked: watch::Sender<bool>,
    last_rehearsal: watch::Sender<Option<String>>,
    /// The forecast of the last rehearsal, if it has timed a restart.
    restart_ms: watch::Sender<Option<u64>>,
    is_uncountable: watch::Sender<bool>,
    status: watch::Sender<DataStatus>,
    settings: watch::Sender<Option<settings::Staged>>,
    /// `None` until the state has been read, and during a planned restart.
    carry: watch::Sender<Option<Carry>>,
    graph_count: watch::Sender<Option<counting::GraphCount>>,
    crashes: crashes::Crashes,
    /// The export came from a stop, and the cluster's state has not been known since.
    is_export_from_stop: watch::Sender<bool>,
    import_refusal: watch::Sender<Option<Unknown>>,
    /// `None` until the driver has run.
    is_progressing: watch::Sender<Option<bool>>,
    /// The result of the last review, and since when it applies.
    fence_cause: watch::Sender<Option<(FenceCause, u64)>>,
}

impl Protector {
    /// Runs one step of the data checks, and logs its notes for the operator.
    pub async fn run(
        &self,
        effect: &DataEffect,
        work: Option<&Work>,
        cancel: &CancellationToken,
    ) -> Result<DataOutcome, Failure> {
        if let DataEffect::Rehearse(task) | DataEffect::Protect(task) = effect
            && task.policy.restore_copy.is_some()
        {
            self.adapter.check_restorable("--restore-copy")?;
        }
        let mut session = Session::open(self).await.map_err(Objection::Failed)?;
        session.is_rehearsal = matches!(effect, DataEffect::Rehearse(_));
        session.is_comparison = *effect == DataEffect::Compare;
        if session.is_comparison
            && let Some(lead) = work.and_then(Work::comparison_lead)
        {
            session.count_not_before = Some(Instant::now() + lead.as_duration());
        }
        let intent = work.map(|it| &it.intent);
        let mut settings_notes = Vec::new();
        if let DataEffect::Rehearse(task) | DataEffect::Protect(task) = effect {
            if task.is_rollback && !session.state.records.is_checked() {
                let usable = session.check_whole_copy_is_usable(task.target).await;
                usable.map_err(Objection::Failed)?;
            } else if let Some(intent) = intent.filter(|_| !task.is_rollback) {
                settings_notes = Box::pin(session.stage_settings(task, intent)).await?;
            }
        }
        let mut outcome = match effect {
            DataEffect::Rehearse(task) => {
                let rehearsed = self.rehearse(&mut session, task);
                let prepared = cancel.run_until_cancelled(rehearsed).await;
                let prepared = prepared.ok_or_else(Failure::cancelled)?;
                let mut prepared =
                    prepared.map_err(|objection| session.explain(task, objection))?;
                let deadlines = intent.map(|it| it.deadlines.clone()).unwrap_or_default();
                prepared
                    .findings
                    .extend(session.forecast_wait(task, &deadlines));
                let mut outcome = DataOutcome::from_rehearsal(&prepared.findings, &task.policy);
                if prepared.is_checked {
                    let tried = Box::pin(session.try_settings(task)).await;
                    settings_notes
                        .extend(tried.map_err(|objection| session.explain(task, objection))?);
                    if let (Ok(_), Some(version)) = (self.adapter.as_aegis(), &task.version) {
                        outcome.notes.extend(untested_note(version));
                    }
                    if !task.is_rollback {
                        let notes = session.store_notes().await;
                        outcome.notes.extend(notes.iter().map(ToString::to_string));
                    }
                }
                outcome.notes.extend(self.balancer_note().await);
                outcome
            }
            DataEffect::Protect(task) => {
                if session.state.restart_coverage.is_none() {
                    self.memory.held_since.send_replace(Some(Instant::now()));
                }
                let prepared = procedure::protect(&mut session, task).await;
                let prepared = prepared.map_err(|objection| session.explain(task, objection))?;
                DataOutcome {
                    protection: Protection {
                        comparison_due: prepared.is_checked,
                        // Otherwise the start lock alone keeps the database down.
                        stays_down: prepared.is_checked
                            && self.process.check_can_stay_stopped().await.is_ok(),
                        holds_writes: session.state.restart_coverage.is_some(),
                        may_step_aside: session.state.records.may_step_aside(),
                    },
                    ..DataOutcome::from_findings(&prepared.findings)
                }
            }
            DataEffect::Compare => {
                session.adopt_first_administrator().await;
                let has_started = session.state.records.has_started();
                let findings = procedure::verify(&mut session).await?;
                let is_vault_loss =
                    |it: &Finding| matches!(it, Finding::Lost(it) if it.model == VAULT_MODEL);
                if findings.iter().any(is_vault_loss) {
                    Box::pin(self.record_secrets_lost()).await;
                }
                let mut outcome = DataOutcome::from_findings(&findings);
                let is_skipped = findings
                    .iter()
                    .any(|it| matches!(it, Finding::NotCompared(_) | Finding::UnsavedExit));
                if has_started && !is_skipped && session.state.records.last_reading().is_some() {
                    outcome.notes.push(CHECKED.to_owned());
                }
                let removed = session.take_removed().await;
                outcome.notes.extend(removed.map(|it| it.to_string()));
                outcome
            }
            DataEffect::Replay => session
                .replay()
                .await
                .map_err(|why| Failure::new(FailureKind::Transient, why.to_string()))?,
        };
        outcome.notes.append(&mut settings_notes);
        for note in &outcome.notes {
            tracing::info!(effect = effect.name(), note);
        }
        Ok(outcome)
    }

    async fn balancer_note(&self) -> Option<String> {
        let has_other_nodes = !self.link.peers().is_empty();
        (has_other_nodes && strands_writes(&self.adapter, &self.readiness).await)
            .then(|| STRANDED_WRITES.to_owned())
    }

    /// Runs the rehearsal, and records its result for display.
    async fn rehearse(
        &self,
        session: &mut Session<'_>,
        task: &DataTask,
    ) -> Result<Prepared, Objection> {
        let record = |result: &str| {
            let text = format!("{result} for binary {}", task.target.short());
            let text = Some(text).filter(|_| !task.is_rollback);
            self.memory.last_rehearsal.send_replace(text);
        };
        record("not run");
        self.memory.restart_ms.send_replace(None);
        let result = procedure::rehearse(session, task).await.and_then(|it| {
            session.check_trial_login(task, &it.findings)?;
            Ok(it)
        });
        match &result {
            Ok(_) if session.state.records.survivors(task.target).is_some() => record("passed"),
            Err(
                Objection::RefusesLogin
                | Objection::WouldLose { .. }
                | Objection::DoesNotStart { .. }
                | Objection::WrongVersion { .. },
            ) => record("failed"),
            _ => {}
        }
        result
    }

    /// The result of the last update's rehearsal.
    pub fn last_rehearsal(&self) -> Option<String> {
        self.memory.last_rehearsal.borrow().clone()
    }

    pub fn status(&self) -> DataStatus {
        DataStatus {
            pending_losses: self.memory.pending_losses.borrow().clone(),
            ..self.memory.status.borrow().clone()
        }
    }

    /// Like `status`, with the losses of replicated writes that the ledger has yet to deliver.
    pub fn status_with(&self, ledger: &Ledger) -> DataStatus {
        let mut status = self.status();
        for observation in &ledger.outbox {
            if let Report::Noticed(Notice::DataLost(loss)) = &observation.report
                && loss.model == REPLICATED_WRITES
                && !status.pending_losses.contains(loss)
            {
                status.pending_losses.push(loss.clone());
            }
        }
        status
    }

    /// Whether this binary must be installed without execute permission (the start lock), because
    /// files have to be copied or restored first. If that is unknown, it must.
    pub async fn delays_start_of(&self, binary: Digest) -> bool {
        let state = state::State::load(&self.helper).await;
        state.map_or(true, |it| it.records.delays_start_of(binary))
    }

    /// Copies and restores data while the database is down. `copy` is the copy that `--back-up-data`
    /// requests, and `is_rollback` restores such a copy of this binary. Safe to repeat.
    pub async fn before_start(
        &self,
        binary: Digest,
        copy: Option<&DataCopy>,
        is_rollback: bool,
    ) -> Result<(), Failure> {
        self.end_admission().await;
        let mut session = Session::open(self).await.map_err(Objection::Failed)?;
        let Some(copy) = copy else {
            let purpose = if is_rollback {
                Purpose::Rollback
            } else {
                Purpose::Other
            };
            return Ok(procedure::before_start(&mut session, binary, purpose).await?);
        };
        let id = CopyId::whole_directory(copy.plan, copy.binary);
        let purpose = Purpose::BackedUpUpdate(&id, copy.binary);
        let prepare = procedure::before_start(&mut session, binary, purpose);
        let limit = copy.timeout;
        let why = format!("copying the data directory timed out after {limit}");
        let prepared = timeout(limit.as_duration(), prepare).await;
        Ok(prepared.map_err(|_| Objection::Failed(Unknown::failed(why)))??)
    }

    /// Checks that a `--back-up-data` copy fits, and also the files that its restore would replace.
    pub async fn check_whole_copy(&self) -> Result<(), Failure> {
        let mut session = Session::open(self).await.map_err(Objection::Failed)?;
        session.process().await.map_err(Objection::Failed)?;
        let checked = procedure::check_room(&mut session, 2).await;
        checked.map_err(|why| Objection::Failed(why).into())
    }

    /// Whether such a copy must be restored before this binary starts. If that is unknown, it must.
    pub async fn has_whole_copy(&self, binary: Digest) -> bool {
        let copy =
            async { procedure::whole_copy_of(&mut Session::open(self).await?, binary).await };
        // `--back-up-data` requires a configured directory.
        self.data_dir.is_some() && !matches!(copy.await, Ok(None))
    }

    pub async fn retire_whole_copies(&self, good: Digest) -> Result<(), Failure> {
        if self.data_dir.is_none() {
            return Ok(());
        }
        let retire =
            async { procedure::retire_whole_copies(&mut Session::open(self).await?, good).await };
        retire.await.map_err(|why| Objection::Failed(why).into())
    }

    /// Drops the restart in progress, because a database backup is about to replace all data.
    pub async fn abandon_restart(&self) -> Result<(), Failure> {
        let abandon = async { procedure::abandon(&mut Session::open(self).await?).await };
        abandon.await.map_err(|why| Objection::Failed(why).into())
    }

    /// Called every second. Deletes the copies that have expired.
    pub async fn maintain(&self) {
        let is_store_checked = *self.memory.is_store_checked.borrow();
        if !is_store_checked && let Some(Ok(session)) = Session::try_open(self).await {
            self.memory.is_store_checked.send_replace(true);
            session.move_store().await;
        }
        let now_ms = unix_ms();
        if now_ms < *self.memory.next_expiry.borrow() {
            return;
        }
        let Some(session) = Session::try_open(self).await else {
            return;
        };
        let expire = async { procedure::expire_by_age(&mut session?).await };
        if let Err(why) = expire.await {
            tracing::warn!(%why, "cannot delete the expired copies of the data");
            let retry_ms = now_ms.saturating_add(EXPIRY_RETRY_MS);
            self.memory.next_expiry.send_replace(retry_ms);
        }
    }
}

const EXPIRY_RETRY_MS: u64 = 600_000;
/// The newest real Aegis that the tests run. No check depends on it.
const NEWEST_TESTED_AEGIS: &str = "0.3.0";

fn untested_note(version: &str) -> Option<String> {
    is_below(NEWEST_TESTED_AEGIS, version).then(|| {
        format!(
            "Aegis {version} is newer than any version that aegis-updates was tested with \
             ({NEWEST_TESTED_AEGIS}); see docs/reference/aegis-versions.md"
        )
    })
}

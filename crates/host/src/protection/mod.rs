//! The host's side of the data checks, which protect the database's data during a restart. See
//! `docs/data-safety.md`.
//!
//! A restart has four *steps*, each a `DataEffect`:
//!
//! 1. `Rehearse` tries the new binary on a copy of the data, while the node still serves.
//! 2. `Protect` shuts clients out (the *fence*), counts the records and decides what to restore.
//! 3. `Compare` counts the records after the start, and compares the two counts.
//! 4. `Replay` delivers the writes that peers have replicated meanwhile, and lets clients in.
//!
//! Records are counted by *model*, a kind of data such as SQL. A *whole copy* is the copy of the entire
//! data directory that `roll --back-up-data` makes, and that a rollback restores.
//!
//! The `node` crate's `data::procedure` makes every decision. It keeps its progress and results in the
//! *stored state* (`state.records`, which holds none of the database's records). A `Session` gives the
//! procedure the facts and operations of this host for one step. A `Protector` runs the steps, and consists
//! of these parts:
//!
//! | Part | Owns | Uses |
//! |---|---|---|
//! | `StateFile` | The stored state, and the lock that lets only one step run at a time | |
//! | `Secrets` | The export of the secrets, which Aegis forgets at a restart | `StateFile` |
//! | `StartSettings` | An operator's change of the database's settings, which a plan applies | `StateFile` |
//! | `Standby` | The tracking of replicated writes that the node may have missed | `StateFile` |
//! | `FenceControl` | The fence | `StateFile`, `Standby` |
//!
//! Between steps, a `RunMonitor` follows the starts and exits of the database. `preview` and `catalog`
//! serve an operator's requests.
//!
//! Work that needs more privileges than the daemon's sandbox grants runs in `crate::helper`, which
//! `launcher` starts.

pub(crate) mod catalog;
mod copy_notes;
mod copy_upkeep;
mod counting;
mod exit_files;
mod fence;
pub(crate) mod launcher;
mod listener_start;
mod live_files;
mod machine_load;
pub(crate) mod peers;
pub(crate) mod preview;
pub(crate) mod reboot;
mod rehearsal;
mod rollback_forecast;
pub(crate) mod rows;
mod run_monitor;
mod runs;
pub(crate) mod secrets;
mod session;
pub(crate) mod settings;
mod silence;
mod site;
pub(crate) mod standby;
pub(crate) mod state;
mod state_file;
mod statement_expiry;
mod trial_jobs;

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use aegis_updates_host_database::aegis::VAULT_MODEL;
use aegis_updates_host_os::MutexExt as _;
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::data::copy::CopyId;
use aegis_updates_model::data::error::DataError;
use aegis_updates_model::data::reasons::{Finding, Objection};
use aegis_updates_model::data::status::{DataStatus, LostData};
use aegis_updates_model::fleet::observation::{Notice, Report};
use aegis_updates_model::plans::data_policy::REPLICATED_WRITES;
use aegis_updates_model::plans::findings::NodeFinding;
use aegis_updates_model::plans::version::is_below;
use aegis_updates_node::data::carry_step::PlanActivity;
use aegis_updates_node::data::procedure::{self, Purpose};
use aegis_updates_node::host_machine::{
    DataCopy, DataEffect, DataOutcome, Failure, FailureKind, LastExit, Ledger, Protection, Work,
};
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;

use self::copy_upkeep::CopyUpkeep;
use self::counting::GraphCount;
use self::exit_files::FilesAtExit;
use self::fence::FenceControl;
pub use self::fence::find_obstacle;
use self::rehearsal::{Forecasts, LastRehearsal};
use self::run_monitor::ProbedBinaries;
pub(crate) use self::run_monitor::RunMonitor;
use self::secrets::Secrets;
use self::secrets::stop_unit::StopUnit;
use self::session::Session;
use self::settings::StartSettings;
use self::silence::SilenceTracker;
pub use self::site::Site;
pub use self::standby::Standby;
use self::state_file::StateFile;

/// Returns the data losses that are in the stored state, and have not yet been passed to the ledger.
pub async fn stored_losses(helper: &launcher::Helper) -> Vec<LostData> {
    let state = state::State::load(helper).await.unwrap_or_default();
    let delivery = state.records.delivery(true);
    let mut losses = DataOutcome::from_findings(&delivery.findings).lost;
    losses.extend(delivery.losses);
    losses.extend(standby::stored_losses(helper).await);
    losses
}

/// Runs the data checks of one host.
pub struct Protector {
    /// What all parts need from this host, such as the database's adapter and the root helper.
    pub site: Arc<Site>,
    pub secrets: Secrets,
    pub settings: StartSettings,
    pub standby: Arc<Standby>,
    pub fence: FenceControl,
    pub last_rehearsal: LastRehearsal,
    pub probed_binaries: ProbedBinaries,
    pub(crate) silence: SilenceTracker,
    state_file: Arc<StateFile>,
    copy_upkeep: CopyUpkeep,
    graph_count: GraphCount,
    files_at_exit: FilesAtExit,
    /// How the database's last process ended, according to the ledger.
    last_exit: Mutex<LastExit>,
    /// The node is unhealthy or awaits its rollback. True until the driver first calls `note_failing`.
    is_failing: AtomicBool,
    /// The ledger has a loss of replicated writes that no operator has acknowledged. True until the driver
    /// first calls `note_losses`.
    has_lost_writes: AtomicBool,
}

impl Protector {
    /// `stop_unit` is the systemd unit that exports the secrets when systemd stops the database. It is
    /// `None` if this host makes no such export.
    pub fn new(site: Site, stop_unit: Option<StopUnit>) -> Self {
        let site = Arc::new(site);
        let state_file = Arc::new(StateFile::new(site.clone()));
        let standby = Arc::new(Standby::new(site.clone(), state_file.clone()));
        Self {
            secrets: Secrets::new(site.clone(), state_file.clone(), stop_unit),
            settings: StartSettings::new(site.clone(), state_file.clone()),
            fence: FenceControl::new(site.clone(), state_file.clone(), standby.clone()),
            last_rehearsal: LastRehearsal::default(),
            probed_binaries: ProbedBinaries::default(),
            silence: SilenceTracker::default(),
            copy_upkeep: CopyUpkeep::default(),
            graph_count: GraphCount::default(),
            files_at_exit: FilesAtExit::default(),
            last_exit: Mutex::default(),
            is_failing: AtomicBool::new(true),
            has_lost_writes: AtomicBool::new(true),
            site,
            state_file,
            standby,
        }
    }

    pub(crate) fn note_failing(&self, is_failing: bool) {
        self.is_failing.store(is_failing, Ordering::Relaxed);
    }

    /// Updates `has_lost_writes` and `last_exit` from the ledger.
    pub(crate) fn note_losses(&self, ledger: &Ledger) {
        let mut losses = ledger.unacknowledged_losses();
        let has_lost = losses.any(|it| it.model == REPLICATED_WRITES);
        self.has_lost_writes.store(has_lost, Ordering::Relaxed);
        *self.last_exit.locked() = ledger.last_exit();
    }

    /// Whether a loss of replicated writes is unacknowledged, or has yet to reach the ledger.
    fn has_lost_writes(&self) -> bool {
        !self.standby.pending_losses().is_empty() || self.has_lost_writes.load(Ordering::Relaxed)
    }

    /// Returns whether a plan is active and concerns this node, according to the local replica.
    fn plan_activity(&self) -> PlanActivity {
        let Some(applied) = self.site.link.applied() else {
            return PlanActivity::Unknown;
        };
        PlanActivity::of(applied.is_plan_active, applied.intent.as_ref())
    }

    fn is_failing(&self) -> bool {
        self.is_failing.load(Ordering::Relaxed)
    }

    /// Runs one step of the data checks, and logs its notes for the operator. `work` is the update or
    /// rollback to which the step belongs.
    #[cfg_attr(feature = "testing", visibility::make(pub))]
    pub(crate) async fn run(
        &self,
        effect: &DataEffect,
        work: Option<&Work>,
        cancel: &CancellationToken,
    ) -> Result<DataOutcome, Failure> {
        if let DataEffect::Rehearse(task) | DataEffect::Protect(task) = effect
            && task.policy.restore_copy.is_some()
        {
            self.site.adapter.check_restorable("--restore-copy")?;
        }
        let mut session = Session::begin(self).await.map_err(Objection::Failed)?;
        session.is_rehearsal = matches!(effect, DataEffect::Rehearse(_));
        session.is_comparison = *effect == DataEffect::Compare;
        // `Compare` normally starts when the database needs one more healthy probe. It may start `lead`
        // earlier, to list the data files in advance. Delay its count by `lead`, so that the records are
        // still counted at the usual time.
        if session.is_comparison
            && let Some(lead) = work.and_then(Work::comparison_lead)
        {
            session.count_not_before = Some(Instant::now() + lead.as_duration());
        }
        let intent = work.map(|it| &it.intent);
        let mut settings_notes = Vec::new();
        if let DataEffect::Rehearse(task) | DataEffect::Protect(task) = effect {
            // If this node's records cannot be counted, its rollback relies on the whole copy, and nothing
            // would detect a loss afterwards. Check in advance that the copy is usable. For an update,
            // record the settings with which the new binary will start.
            if task.is_rollback && !session.state.records.is_checked() {
                let usable = session.check_whole_copy_is_usable(task.target).await;
                usable.map_err(Objection::Failed)?;
            } else if let Some(intent) = intent.filter(|_| !task.is_rollback) {
                let is_rehearsal = session.is_rehearsal;
                let staged = self
                    .settings
                    .stage(&mut session.state, task, intent, is_rehearsal);
                settings_notes = Box::pin(staged).await?;
            }
        }
        let mut outcome = match effect {
            DataEffect::Rehearse(task) => {
                let rehearsed = session.rehearse(task);
                let prepared = cancel.run_until_cancelled(rehearsed).await;
                let prepared = prepared.ok_or_else(Failure::cancelled)?;
                let mut prepared =
                    prepared.map_err(|objection| session.explain(task, objection))?;
                // Estimate the restart's duration, and warn if clients will wait long.
                let deadlines = intent.map(|it| it.deadlines.clone()).unwrap_or_default();
                let long_wait = session
                    .record_forecast(task, &deadlines, &prepared.findings)
                    .await;
                prepared.findings.extend(long_wait);
                let will_fail_requests = session.observations.will_fail_requests;
                let mut outcome =
                    DataOutcome::from_rehearsal(&prepared.findings, will_fail_requests);
                // If the data checks apply to this node, also test any settings that the operator has
                // changed. Warn about an untested Aegis version, and about any problem with the directory
                // that stores the copies.
                if prepared.is_checked {
                    let tried = Box::pin(session.try_settings(task)).await;
                    settings_notes
                        .extend(tried.map_err(|objection| session.explain(task, objection))?);
                    if let (Ok(_), Some(version)) = (self.site.adapter.as_aegis(), &task.version) {
                        outcome
                            .notes
                            .extend(untested_note(version).map(NodeFinding::notice));
                    }
                    if !task.is_rollback {
                        let notes = session.store_notes().await;
                        outcome.notes.extend(notes.iter().map(NodeFinding::notice));
                    }
                }
                // Warn if the drain will send clients to another node, because their unreplicated writes
                // would be missing here when they return.
                if self.site.strands_writes().await {
                    outcome.notes.push(NodeFinding::strands_writes());
                }
                outcome
            }
            DataEffect::Protect(task) => {
                *self.last_rehearsal.restart_began.locked() = Some(Instant::now());
                // Record when clients begin to wait. If `restart_coverage` is set, an earlier attempt at
                // this restart has already shut them out, and the earlier time stays.
                if session.state.restart_coverage.is_none() {
                    session.state.held_since = fence::boot_time();
                }
                let prepared = procedure::protect(&mut session, task).await;
                let prepared = prepared.map_err(|objection| session.explain(task, objection))?;
                DataOutcome {
                    protection: Protection {
                        comparison_due: prepared.is_checked,
                        // Whether the process manager is to keep the database stopped while files are
                        // copied or restored. If the manager cannot do that, the start lock alone keeps the
                        // database down.
                        stays_down: prepared.is_checked
                            && self.site.process.check_can_stay_stopped().await.is_ok(),
                        holds_writes: session.state.restart_coverage.is_some(),
                        // If a rollback to the last verified binary fails to start, the fence's firewall
                        // rules may be the cause. This flag permits another attempt without them.
                        may_step_aside: session.state.records.may_step_aside(),
                    },
                    ..DataOutcome::from_findings(&prepared.findings)
                }
            }
            DataEffect::Compare => {
                // If this restart has created the database's first user, the count must log in as that
                // user.
                session.adopt_first_administrator().await;
                let has_started = session.state.records.has_started();
                let copy = session.state.records.restart_copy().cloned();
                let findings = procedure::verify(&mut session).await?;
                session.record_restart_time().await;
                let is_vault_loss =
                    |it: &Finding| matches!(it, Finding::Lost(it) if it.model == VAULT_MODEL);
                // Save the names of the lost secrets for the operator.
                if findings.iter().any(is_vault_loss) {
                    Box::pin(secrets::names::record_lost(&self.site)).await;
                }
                let mut outcome = DataOutcome::from_findings(&findings);
                let is_skipped = findings.iter().any(|it| {
                    matches!(
                        it,
                        Finding::NotCompared(_) | Finding::UnsavedExit | Finding::InMemory
                    )
                });
                // Report the data as checked only if the database was restarted and its counts were
                // compared.
                if has_started && !is_skipped && session.state.records.last_reading().is_some() {
                    outcome.notes.push(NodeFinding::checked());
                }
                if let Some(copy) = copy {
                    outcome.notes.extend(session.describe_copy(copy).await);
                }
                // Tell the operator which files a restore has deleted.
                let removed = session.take_removed().await;
                outcome.notes.extend(removed.map(NodeFinding::notice));
                outcome
            }
            DataEffect::Replay => {
                let replay = async {
                    // The ledger has stored the losses that `Compare` found, so remove them from the stored
                    // state.
                    procedure::confirm_reported(&mut session).await?;
                    self.fence.replay(&mut session.state).await
                };
                let replayed = replay.await;
                replayed.map_err(|why| Failure::new(FailureKind::Transient, why.to_string()))?
            }
        };
        outcome
            .notes
            .extend(settings_notes.iter().map(NodeFinding::notice));
        for note in &outcome.notes {
            tracing::info!(effect = effect.name(), note = note.text);
        }
        Ok(outcome)
    }

    /// Returns the estimated times of this node's restart and rollback.
    pub(crate) fn forecasts(&self) -> Forecasts {
        let state = self.state_file.published();
        state.map(|it| it.forecasts).unwrap_or_default()
    }

    /// Returns the state of the data checks that this host reports to the cluster.
    #[cfg_attr(feature = "testing", visibility::make(pub))]
    pub(crate) fn status(&self) -> DataStatus {
        // A background task examines which binaries can read the data, and puts each result in the stored
        // state. Read its list of examined binaries before the state. In the other order, the status could
        // list a binary as examined and lack its result.
        let examined = self.probed_binaries.examined();
        let state = self.state_file.published();
        let mut status = state.map(|it| it.records.status()).unwrap_or_default();
        status.examined_binaries = examined.filter(|_| self.site.adapter.surveys_files());
        status.pending_losses.extend(self.standby.pending_losses());
        // Table gaps show which tables lack replicated writes. The stored state has the gaps found outside
        // a plan, and `Standby` has those found during one. Each plan clears the former, so if they exist,
        // they are the newer ones. Gaps are shown only until an operator acknowledges the loss.
        if status.table_gaps.is_empty() {
            status.table_gaps = self.standby.table_gaps.locked().clone();
        }
        if !self.has_lost_writes() {
            status.table_gaps.0.clear();
        }
        self.secrets.add_status(&mut status);
        status
    }

    /// Like `status`, but adds the losses of replicated writes that are in the ledger and have not yet been
    /// reported to the cluster.
    pub(crate) fn status_with(&self, ledger: &Ledger) -> DataStatus {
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

    /// Whether this binary must be installed without execute permission, because files have to be copied
    /// or restored before it starts. Returns true if the state cannot be read.
    pub(crate) async fn delays_start_of(&self, binary: Digest) -> bool {
        let state = state::State::load(&self.site.helper).await;
        state.map_or(true, |it| it.records.delays_start_of(binary))
    }

    /// Copies and restores data while the database is down, before `binary` starts. If `copy` is set, this
    /// makes a whole copy. Otherwise, if `is_rollback` is set and a whole copy of `binary`'s files exists,
    /// this restores it. Safe to repeat.
    pub(crate) async fn before_start(
        &self,
        binary: Digest,
        copy: Option<&DataCopy>,
        is_rollback: bool,
    ) -> Result<(), Failure> {
        // The host may have opened the fence for the process manager's stop command, which can need to
        // connect to the database. The database has stopped, so close the fence again.
        self.fence.end_admission().await;
        let mut session = Session::begin(self).await.map_err(Objection::Failed)?;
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
        Ok(prepared.map_err(|_| Objection::Failed(DataError::failed(why)))??)
    }

    /// Checks that the disk has room for two copies of the data: the whole copy, and the copy in which a
    /// rollback saves the current files before it restores the whole copy.
    pub(crate) async fn check_whole_copy(&self) -> Result<(), Failure> {
        let mut session = Session::begin(self).await.map_err(Objection::Failed)?;
        session
            .state
            .observe_process()
            .await
            .map_err(Objection::Failed)?;
        let checked = procedure::check_room(&mut session, 2).await;
        checked.map_err(|why| Objection::Failed(why).into())
    }

    /// Whether a whole copy of this binary's files exists, which a rollback must restore before the binary
    /// starts. Returns true if the copies cannot be listed.
    #[cfg_attr(feature = "testing", visibility::make(pub))]
    pub(crate) async fn has_whole_copy(&self, binary: Digest) -> bool {
        let copy = async {
            let mut session = Session::new(self, self.state_file.lock().await?);
            procedure::whole_copy_of(&mut session, binary).await
        };
        // `--back-up-data` requires a configured data directory, so a node without one has no whole copy.
        self.site.data_dir.is_some() && !matches!(copy.await, Ok(None))
    }

    /// Deletes the whole copies that no rollback can use while the binary `good` is running.
    pub(crate) async fn retire_whole_copies(&self, good: Digest) -> Result<(), Failure> {
        if self.site.data_dir.is_none() {
            return Ok(());
        }
        let retire =
            async { procedure::retire_whole_copies(&mut Session::begin(self).await?, good).await };
        retire.await.map_err(|why| Objection::Failed(why).into())
    }

    /// Makes the data checks forget the restart in progress, because a database backup is about to replace
    /// all data.
    pub(crate) async fn abandon_restart(&self) -> Result<(), Failure> {
        let mut session = Session::begin(self).await.map_err(Objection::Failed)?;
        let abandoned = procedure::abandon(&mut session).await;
        abandoned.map_err(Objection::Failed)?;
        // Record the exit of the database's process now. The host reads the vault's files to learn whether
        // that process held secrets that are now lost, and the backup may replace those files.
        if let Err(why) = Box::pin(procedure::catch_up(&mut session, true)).await {
            tracing::warn!(%why, "cannot record the database's exit before the restore");
        }
        Ok(())
    }

    /// Deletes the expired copies, and the expired SQL statements that a replay could not deliver. Called
    /// every second.
    pub(crate) async fn maintain(&self) {
        self.copy_upkeep.run_pass(self).await;
    }
}

/// The newest real Aegis that the tests run. A newer version only gets a warning.
const NEWEST_TESTED_AEGIS: &str = "0.3.0";

/// Returns a warning if `version` is newer than `NEWEST_TESTED_AEGIS`.
fn untested_note(version: &str) -> Option<String> {
    is_below(NEWEST_TESTED_AEGIS, version).then(|| {
        format!(
            "Aegis {version} is newer than any version that aegis-updates was tested with \
             ({NEWEST_TESTED_AEGIS}); see docs/reference/aegis-versions.md"
        )
    })
}

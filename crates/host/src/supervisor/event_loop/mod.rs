//! The supervisor's event loop, which starts or stops the database to match the desired state.
//!
//! This file reacts to process exits and timers. `requests` handles the daemon's requests, and `start`
//! starts the database. A start is either *requested* by the daemon, or *automatic*, as after a crash.

mod requests;
mod start;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use aegis_updates_host_os::files::Error;
use aegis_updates_host_os::{DigestCache, Launch, ProcessIdentity, files, run_blocking};
use aegis_updates_model::base::digest::Digest;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, MissedTickBehavior};

use self::start::Start;
use super::backoff::Backoff;
use super::child::DatabaseProcess;
use super::leader_guard::{AdapterLoader, LeaderGuard};
use super::protocol::{ConfigComparison, DesiredState, Outcome, ProcessExit, Reply};
use super::settings::SupervisorSettings;
use super::socket::Command;
use super::state::SupervisorState;
use super::state_file::StateFile;
use super::{data_guard, log};

/// How often the database's log is checked for rotation. The log can exceed its size limit by whatever
/// the database writes in this interval.
const LOG_ROTATION_INTERVAL: Duration = Duration::from_secs(5);

/// Reloads the supervisor's settings from the host's configuration file. Blocking.
pub type SettingsLoader = Arc<dyn Fn() -> anyhow::Result<SupervisorSettings> + Send + Sync>;

/// The state of the supervisor's event loop.
pub(crate) struct SupervisorLoop {
    settings: SupervisorSettings,
    load_settings: SettingsLoader,
    /// The persistent state, from which the next supervisor resumes.
    state: SupervisorState,
    state_file: StateFile,
    digests: Arc<DigestCache>,
    database: Option<DatabaseProcess>,
    /// The digest in the last start request. That binary may run even if the allowlist does not
    /// include it.
    expected_digest: Option<Digest>,
    backoff: Backoff,
    /// *Holds* (delays) the start of a database that exited as its group's primary. It would start as the
    /// primary again with stale data, and its replicas would copy that data.
    leader_guard: LeaderGuard,
    /// When the database is next started automatically.
    start_at: Option<Instant>,
    /// How many automatic starts have followed an exit. The repeated attempts while `leader_guard` holds
    /// a start do not count.
    restarts: u64,
    last_exit: Option<ProcessExit>,
    /// Why the last start failed, was held, or fell back to a saved binary.
    problem: Option<String>,
    /// The last log rotation error, kept so that it is logged only once.
    log_problem: Option<String>,
    /// The cached comparison with the configuration, and when it was made.
    config_comparison: Option<(Instant, ConfigComparison)>,
    /// Stop requests that are waiting for the database to exit, with their deadlines.
    pending_stops: Vec<(Instant, oneshot::Sender<Reply>)>,
    /// A newer aegis-updates binary to re-execute. Setting it ends the loop.
    reexec_path: Option<PathBuf>,
}

impl SupervisorLoop {
    /// Resumes from the previous supervisor's state and adopts a running database. Fails if it
    /// cannot determine whether a database is running.
    pub(crate) async fn resume(
        settings: SupervisorSettings,
        load_settings: SettingsLoader,
        load_adapter: AdapterLoader,
    ) -> Result<Self, Error> {
        let settings_copy = settings.clone();
        let mut state = run_blocking(move || SupervisorState::load(&settings_copy)).await?;
        let database = state
            .database
            .and_then(|identity| DatabaseProcess::adopt(identity).ok());
        let identity = database.as_ref().map(|database| database.identity);
        state.set_database(identity);
        // If no supervisor started the running process, read its `Launch` from /proc, so that it can be
        // restarted the same way.
        if let Some(identity) = identity
            && state.started != Some(identity)
            && let Some(launch) = Launch::from_pid(identity.pid)
        {
            // Its digest is unknown, and no plan started it.
            state.record_launch(None, launch, None);
        }
        // Reuse the stored digest of the installed file, because hashing it would delay the start.
        let digests = Arc::new(DigestCache::default());
        if let Some(installed) = state.installed {
            digests.insert(installed);
        }
        // If no database is running, schedule an automatic start. If the daemon had stopped the database
        // on purpose, delay that start by `auto_start_after`, to give the daemon time to request one. The
        // start still happens after that delay, so that a dead daemon cannot leave the database down.
        let start_delay = match state.desired {
            DesiredState::Up => Duration::ZERO,
            DesiredState::Down => settings.auto_start_after,
        };
        let start_at = database.is_none().then(|| Instant::now() + start_delay);
        Ok(Self {
            leader_guard: LeaderGuard::new(&settings.data_dir, load_adapter),
            state_file: StateFile::open(&settings.data_dir, state.clone()),
            settings,
            load_settings,
            state,
            digests,
            database,
            expected_digest: None,
            backoff: Backoff::default(),
            start_at,
            restarts: 0,
            last_exit: None,
            problem: None,
            log_problem: None,
            config_comparison: None,
            pending_stops: Vec::new(),
            reexec_path: None,
        })
    }

    /// Runs the loop. Failures are logged and retried, so it ends in only two ways:
    ///
    /// - `shutdown` completes. The database is stopped first, but the desired state is unchanged,
    ///   so the next supervisor starts it immediately.
    /// - A newer aegis-updates binary is found. Its path is returned.
    pub(crate) async fn run(
        mut self,
        mut inbox: mpsc::Receiver<Command>,
        shutdown: impl Future<Output = ()>,
    ) -> Option<PathBuf> {
        let mut shutdown = std::pin::pin!(shutdown);
        let mut rotation_timer = tokio::time::interval(LOG_ROTATION_INTERVAL);
        rotation_timer.set_missed_tick_behavior(MissedTickBehavior::Delay);
        while self.reexec_path.is_none() {
            let deadline = self.next_deadline();
            tokio::select! {
                () = &mut shutdown => {
                    self.shut_down().await;
                    break;
                }
                Some((request, reply)) = inbox.recv() => self.handle(request, reply).await,
                exit = wait_for_exit(&mut self.database) => self.on_exit(exit).await,
                () = sleep_until_deadline(deadline) => {
                    let now = Instant::now();
                    self.expire_stops(now);
                    self.start_if_due(now).await;
                }
                _ = rotation_timer.tick() => {
                    self.rotate_log().await;
                    self.record_data_location().await;
                }
            }
        }
        self.reexec_path
    }

    /// Records where the running database's data is. A later start can then notice that the disk is not
    /// mounted, instead of starting on an empty directory.
    async fn record_data_location(&self) {
        if self.database.is_some() {
            let settings = self.settings.clone();
            run_blocking(move || data_guard::record(&settings)).await;
        }
    }

    /// Reloads the stop signal, because it may have been configured after the database started.
    async fn reload_stop_signal(&mut self) {
        let load_settings = Arc::clone(&self.load_settings);
        if let Ok(settings) = run_blocking(move || load_settings()).await {
            self.settings.stop_signal = settings.stop_signal;
        }
    }

    async fn shut_down(&mut self) {
        self.reload_stop_signal().await;
        if let Some(database) = &mut self.database {
            if let Err(error) = database.terminate(self.settings.stop_signal) {
                tracing::error!(%error, "failed to signal the database");
            }
            let exit = database.wait().await;
            tracing::info!(?exit, "database exited");
            self.set_database(None).await;
        }
    }

    async fn set_desired(&mut self, desired: DesiredState) {
        self.state.desired = desired;
        self.state_file.write(self.state.clone()).await;
    }

    async fn set_database(&mut self, identity: Option<ProcessIdentity>) {
        self.state.set_database(identity);
        self.state_file.write(self.state.clone()).await;
    }

    /// Completes the pending stop requests and schedules the next start.
    async fn on_exit(&mut self, exit: ProcessExit) {
        tracing::info!(?exit, "database exited");
        self.database = None;
        self.set_database(None).await;
        let uptime = Duration::from_millis(exit.uptime_ms);
        let requested = exit.stop_requested;
        // A database that stopped cleanly on request has saved its data, so `LeaderGuard` need not hold
        // its next start.
        if requested && exit.signal.is_none() {
            self.leader_guard.release().await;
        }
        self.last_exit = Some(exit);
        for (_, reply) in std::mem::take(&mut self.pending_stops) {
            self.send_reply(reply, Outcome::Done);
        }
        let now = Instant::now();
        let delay = match self.state.desired {
            DesiredState::Down => self.settings.auto_start_after,
            // The exit was requested, and a start request has arrived since. This is not a crash.
            DesiredState::Up if requested => Duration::ZERO,
            DesiredState::Up => self.backoff.record_failure(now, uptime),
        };
        self.start_at = Some(now + delay);
    }

    /// Fails the stop requests that have timed out, and kills the database if the settings ask for that.
    fn expire_stops(&mut self, now: Instant) {
        let is_expired = |(deadline, _): &mut (Instant, _)| *deadline <= now;
        let expired = Vec::from_iter(self.pending_stops.extract_if(.., is_expired));
        let must_kill = !expired.is_empty() && self.settings.kill_after_stop_timeout;
        if must_kill
            && let Some(database) = &self.database
            && let Err(error) = database.kill()
        {
            tracing::error!(%error, "failed to kill the database");
        }
        for (_, reply) in expired {
            self.send_reply(reply, Outcome::StillStopping);
        }
    }

    async fn start_if_due(&mut self, now: Instant) {
        let is_due = self.start_at.is_some_and(|start| start <= now);
        if !is_due || self.database.is_some() {
            return;
        }
        if self.last_exit.is_some() && !self.leader_guard.is_held() {
            self.restarts += 1;
        }
        if self.state.desired == DesiredState::Down {
            tracing::warn!(
                "no start request arrived after the database was stopped; starting it automatically"
            );
            self.set_desired(DesiredState::Up).await;
        }
        self.start(Start::Automatic).await;
    }

    async fn rotate_log(&mut self) {
        let SupervisorSettings {
            log,
            log_size_max,
            logs_kept,
            ..
        } = self.settings.clone();
        let rotated = run_blocking(move || log::rotate(&log, log_size_max, logs_kept)).await;
        let problem = rotated.err().map(files::describe);
        if problem != self.log_problem
            && let Some(problem) = &problem
        {
            tracing::warn!(problem, "failed to rotate the database log");
        }
        self.log_problem = problem;
    }

    fn database_identity(&self) -> Option<ProcessIdentity> {
        self.database.as_ref().map(|database| database.identity)
    }

    fn next_deadline(&self) -> Option<Instant> {
        let stops = self.pending_stops.iter().map(|(deadline, _)| *deadline);
        stops.chain(self.start_at).min()
    }
}

async fn wait_for_exit(database: &mut Option<DatabaseProcess>) -> ProcessExit {
    match database {
        Some(database) => database.wait().await,
        None => std::future::pending().await,
    }
}

async fn sleep_until_deadline(deadline: Option<Instant>) {
    match deadline {
        Some(deadline) => tokio::time::sleep_until(deadline).await,
        None => std::future::pending().await,
    }
}

//! The event loop of the supervisor, the separate process that keeps the database running. It
//! handles the daemon's requests, process exits and timers, and starts or stops the database to
//! match the desired state.
//!
//! A start is either *requested* by the daemon, or *automatic*, as after a crash. A requested start runs
//! only the binary that the request names. For automatic starts, the daemon writes an *allowlist* of
//! binary digests, because a binary installed outside a plan may be unable to read the data. If the
//! installed file is not allowed, the supervisor *falls back* to a saved copy of the binary that last
//! opened the data.
//!
//! A `Launch` holds the settings of one start: the arguments, environment, user and limits. The
//! `LeaderGuard` concerns databases that elect a leader of their own. If this database crashed as that
//! leader, the guard *holds* (delays) its start for as long as the start would overwrite newer data on
//! its followers.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use aegis_updates_host_os::files::Error;
use aegis_updates_host_os::{
    DigestCache, Launch, ProcessIdentity, files, proc, run_blocking, start_lock,
};
use aegis_updates_model::base::digest::Digest;
use aegis_updates_node::host_machine::LaunchConfig;
use anyhow::bail;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, MissedTickBehavior};

use super::backoff::Backoff;
use super::child::DatabaseProcess;
use super::leader_guard::{AdapterLoader, LeaderGuard};
use super::protocol::{
    ConfigComparison, DesiredState, Outcome, ProcessExit, Reply, Request, Status,
};
use super::selection::{self, AllowedBinary};
use super::settings::SupervisorSettings;
use super::socket::Command;
use super::state::SupervisorState;
use super::state_file::StateFile;
use super::{data_guard, log, reexec};

/// How often the database's log is checked for rotation. The log can exceed its size limit by whatever
/// the database writes in this interval.
const LOG_ROTATION_INTERVAL: Duration = Duration::from_secs(5);

/// The status reports whether the running database's `Launch` matches the configuration file. That
/// comparison is cached for this long, because the daemon requests the status several times a second.
const COMPARISON_CACHE_TTL: Duration = Duration::from_secs(1);

/// How often a start that `LeaderGuard` holds is tried again.
const HOLD_CHECK_INTERVAL: Duration = Duration::from_secs(3);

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
    leader_guard: LeaderGuard,
    /// When the database is next started automatically.
    start_at: Option<Instant>,
    /// How many automatic starts have followed an exit. The repeated attempts of a held start do not
    /// count.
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
        let adopted = identity.filter(|identity| state.started != Some(*identity));
        if let Some(launch) = adopted.and_then(|identity| Launch::from_pid(identity.pid)) {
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
                () = sleep_until_deadline(deadline) => self.on_deadline().await,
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

    async fn handle(&mut self, request: Request, reply: oneshot::Sender<Reply>) {
        match request {
            Request::Status => {
                self.refresh_comparison().await;
                self.send_reply(reply, Outcome::Done);
            }
            // The daemon asks the supervisor to re-execute itself if aegis-updates was upgraded. That
            // is refused during a stop, because the new program would not know that the signal was
            // sent.
            Request::Reexec => {
                let is_stopping = |database: &DatabaseProcess| database.stopping;
                let outcome = if self.database.as_ref().is_some_and(is_stopping) {
                    Outcome::StillStopping
                } else {
                    self.reexec_path = run_blocking(reexec::replaced_executable).await;
                    Outcome::Done
                };
                self.send_reply(reply, outcome);
            }
            // The supervisor signals a database only once, because a second signal could interrupt its
            // final save. The daemon sends this request if the database has ignored that signal. Allow
            // another one, unless a stop request is still waiting for the exit.
            Request::ForgetStop => {
                if self.pending_stops.is_empty()
                    && let Some(database) = &mut self.database
                {
                    database.stopping = false;
                }
                self.send_reply(reply, Outcome::Done);
            }
            Request::Stop { timeout_ms } => {
                self.set_desired(DesiredState::Down).await;
                self.reload_stop_signal().await;
                self.stop(timeout_ms, reply);
            }
            Request::Start {
                expected,
                launch_config,
                installed,
            } => {
                if let Some(installed) = installed {
                    self.digests.insert(installed);
                }
                self.set_desired(DesiredState::Up).await;
                self.expected_digest = Some(expected);
                self.backoff.reset();
                let outcome = match &self.database {
                    Some(database) if database.stopping => Outcome::StillStopping,
                    Some(_) => Outcome::Done,
                    None => self.start(Some(launch_config)).await,
                };
                self.send_reply(reply, outcome);
            }
        }
    }

    /// Compares the running process's launch settings with the configuration file, unless the
    /// cached result is still fresh.
    async fn refresh_comparison(&mut self) {
        let cached = self.config_comparison.as_ref();
        if cached.is_some_and(|(at, _)| at.elapsed() < COMPARISON_CACHE_TTL) {
            return;
        }
        let load_settings = Arc::clone(&self.load_settings);
        let identity = self.database.as_ref().map(|database| database.identity);
        let comparison_task = run_blocking(move || {
            let settings = load_settings()?;
            let running = identity.and_then(|identity| Launch::from_pid(identity.pid));
            anyhow::Ok(running.and_then(|running| running.describe_difference(&settings.launch())))
        });
        let comparison = match comparison_task.await {
            Ok(None) => ConfigComparison::Matches,
            Ok(Some(difference)) => ConfigComparison::Differs { difference },
            Err(why) => ConfigComparison::Unreadable {
                why: format!("{why:#}"),
            },
        };
        self.config_comparison = Some((Instant::now(), comparison));
    }

    async fn set_desired(&mut self, desired: DesiredState) {
        self.state.desired = desired;
        self.state_file.write(self.state.clone()).await;
    }

    async fn set_database(&mut self, identity: Option<ProcessIdentity>) {
        self.state.set_database(identity);
        self.state_file.write(self.state.clone()).await;
    }

    /// Signals the database to stop. The reply is sent when the database exits or the timeout expires. If
    /// no database runs, this replies at once, and schedules the automatic start for `auto_start_after`
    /// from now.
    fn stop(&mut self, timeout_ms: u64, reply: oneshot::Sender<Reply>) {
        self.problem = None;
        let Some(database) = &mut self.database else {
            self.start_at = Some(Instant::now() + self.settings.auto_start_after);
            return self.send_reply(reply, Outcome::Done);
        };
        self.start_at = None;
        if let Err(error) = database.terminate(self.settings.stop_signal) {
            tracing::error!(%error, "failed to signal the database");
        }
        let timeout = Duration::from_millis(timeout_ms);
        // If the deadline would overflow, use one year as "no timeout".
        let deadline = Instant::now().checked_add(timeout);
        let deadline =
            deadline.unwrap_or_else(|| Instant::now() + Duration::from_secs(365 * 86_400));
        self.pending_stops.push((deadline, reply));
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

    /// Fails the stop requests that have timed out. If there are any and `kill_after_stop_timeout` is
    /// set, it kills the database. Also starts the database if its automatic start is due.
    async fn on_deadline(&mut self) {
        let now = Instant::now();
        let (expired, waiting) = std::mem::take(&mut self.pending_stops)
            .into_iter()
            .partition::<Vec<_>, _>(|(deadline, _)| *deadline <= now);
        self.pending_stops = waiting;
        if !expired.is_empty()
            && self.settings.kill_after_stop_timeout
            && let Some(database) = &self.database
            && let Err(error) = database.kill()
        {
            tracing::error!(%error, "failed to kill the database");
        }
        for (_, reply) in expired {
            self.send_reply(reply, Outcome::StillStopping);
        }
        if self.start_at.is_some_and(|start| start <= now) && self.database.is_none() {
            self.restarts += u64::from(self.last_exit.is_some() && !self.leader_guard.is_held());
            if self.state.desired == DesiredState::Down {
                tracing::warn!(
                    "no start request arrived after the database was stopped; starting it automatically"
                );
                self.set_desired(DesiredState::Up).await;
            }
            self.start(None).await;
        }
    }

    /// Starts an allowed binary, and schedules a retry on failure. `launch_config` is `Some` if the
    /// daemon requested the start, and `None` for an automatic one.
    async fn start(&mut self, launch_config: Option<LaunchConfig>) -> Outcome {
        self.start_at = None;
        // If `LeaderGuard` holds the start, try again later. Log its reason only when it changes.
        if let Some(why) = self.leader_guard.check().await {
            if self.problem.replace(why.clone()).as_ref() != Some(&why) {
                tracing::error!("{why}");
            }
            self.start_at = Some(Instant::now() + HOLD_CHECK_INTERVAL);
            return Outcome::NotAllowed { why };
        }
        self.rotate_log().await;
        let outcome = match self.select_binary(launch_config.is_some()).await {
            Err(why) => Outcome::NotAllowed {
                why: format!("{why:#}"),
            },
            Ok(program) => match self.spawn_database(&program, launch_config).await {
                Ok(()) => {
                    self.problem = program.fallback_reason;
                    Outcome::Done
                }
                Err(why) => Outcome::StartFailed {
                    why: format!("{why:#}"),
                },
            },
        };
        if let Outcome::NotAllowed { why } | Outcome::StartFailed { why } = &outcome {
            tracing::error!(%why, "failed to start the database");
            self.problem = Some(why.clone());
            let now = Instant::now();
            self.start_at = Some(now + self.backoff.record_failure(now, Duration::ZERO));
        }
        let identity = self.database.as_ref().map(|database| database.identity);
        self.set_database(identity).await;
        outcome
    }

    async fn select_binary(&self, is_requested: bool) -> anyhow::Result<AllowedBinary> {
        let (digests, settings) = (Arc::clone(&self.digests), self.settings.clone());
        let (expected, last) = (self.expected_digest, self.state.last_binary);
        run_blocking(move || selection::select(&settings, &digests, expected, is_requested, last))
            .await
    }

    /// Chooses the `Launch` for the binary with this digest. A plan's update (`LaunchConfig::Configured`)
    /// reloads the configuration file into `self.settings`. A rollback (`LaunchConfig::Previous`) or an
    /// automatic start (`None`) reuses the `Launch` that this binary had before, and reloads the file
    /// only if none is recorded.
    async fn select_launch(
        &mut self,
        digest: &Digest,
        launch_config: Option<LaunchConfig>,
    ) -> Launch {
        let previous = match launch_config {
            Some(LaunchConfig::Configured { .. }) => None,
            Some(LaunchConfig::Previous { plan }) => self.state.launch_of(digest, plan),
            None => self.state.launch_of(digest, None),
        };
        if let Some(previous) = previous {
            return previous.clone();
        }
        let load_settings = Arc::clone(&self.load_settings);
        match run_blocking(move || load_settings()).await {
            Ok(settings) => self.settings = settings,
            Err(why) => {
                tracing::error!(why = %format!("{why:#}"), "failed to reload the configuration; using the previous settings")
            }
        }
        let mut launch = self.settings.launch();
        // Never lower the open file limit below that of the previous process.
        let previous = self.state.newest_launch();
        let previous = previous.and_then(|previous| previous.limits.open_files);
        launch.limits.open_files = launch.limits.open_files.max(previous);
        launch
    }

    /// Starts the process, verifies that it runs the chosen binary, and records how it was
    /// launched.
    async fn spawn_database(
        &mut self,
        program: &AllowedBinary,
        launch_config: Option<LaunchConfig>,
    ) -> anyhow::Result<()> {
        let launch = self.select_launch(&program.digest, launch_config).await;
        // Store the binary's digest before the binary opens the data. Otherwise, after a power loss, the
        // supervisor could fall back to an older binary that cannot read what this one wrote. Skip the
        // write if the daemon has made the binary non-executable (the start lock), because this start
        // will fail and open no data.
        let earlier = self.state.last_binary.replace(program.digest);
        if earlier != Some(program.digest) && !start_lock::is_locked(&self.settings.install()) {
            self.state_file.write(self.state.clone()).await;
        }
        // A saved binary is in the daemon's private directory, which the database's user cannot enter, so
        // `DatabaseProcess::start` must open the file for that user. The exception is a release of
        // several files (`release_link` is set), which is saved elsewhere.
        let is_private = program.fallback_reason.is_some() && self.settings.release_link.is_none();
        let log = &self.settings.log;
        let database = DatabaseProcess::start(&program.path, is_private, &launch, log).await;
        let database = database.inspect_err(|_| self.state.last_binary = earlier)?;
        let (digests, pid) = (Arc::clone(&self.digests), database.identity.pid);
        let running_digest = run_blocking(move || {
            proc::open_executable(pid).and_then(|file| digests.hash_file(&file))
        });
        // If the file was replaced after `select_binary` hashed it, an unverified binary is running.
        if let Ok(running_digest) = running_digest.await
            && running_digest != program.digest
        {
            let _ = database.kill();
            bail!("the binary was replaced with {running_digest} while the database was starting");
        }
        let digest = program.digest;
        match &program.fallback_reason {
            None => tracing::info!(pid, %digest, "database started"),
            Some(why) => tracing::error!(pid, %digest, "{why}"),
        }
        self.state.started = Some(database.identity);
        let plan = match launch_config {
            Some(LaunchConfig::Configured { plan }) => Some(plan),
            Some(LaunchConfig::Previous { .. }) | None => None,
        };
        self.state.record_launch(Some(digest), launch, plan);
        self.state.installed = self.digests.cached_at(&program.path, &digest);
        self.database = Some(database);
        Ok(())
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
        if let Some(problem) = problem.as_ref().filter(|_| problem != self.log_problem) {
            tracing::warn!(problem, "failed to rotate the database log");
        }
        self.log_problem = problem;
    }

    fn next_deadline(&self) -> Option<Instant> {
        let stops = self.pending_stops.iter().map(|(deadline, _)| *deadline);
        stops.chain(self.start_at).min()
    }

    fn send_reply(&self, reply: oneshot::Sender<Reply>, outcome: Outcome) {
        // The client may have disconnected. The request has taken effect regardless.
        let _ = reply.send(Reply {
            outcome,
            status: self.status(),
        });
    }

    fn status(&self) -> Status {
        Status {
            supervisor_pid: std::process::id(),
            desired: self.state.desired,
            database: self.database.as_ref().map(|database| database.identity),
            stopping: self
                .database
                .as_ref()
                .is_some_and(|database| database.stopping),
            restarts: self.restarts,
            last_exit: self.last_exit.clone(),
            crash_loop: self.backoff.is_crash_loop(Instant::now()),
            problem: self.problem.clone(),
            started_by_supervisor: self.state.started == self.state.database,
            config_comparison: self
                .config_comparison
                .as_ref()
                .map(|(_, comparison)| comparison.clone()),
        }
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

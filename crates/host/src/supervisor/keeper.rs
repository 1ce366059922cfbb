//! The supervisor's event loop. It handles the daemon's requests, process exits and timers, and
//! starts or stops the database to match the desired state.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use aegis_updates_core::base::digest::Digest;
use aegis_updates_core::host_machine::With;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, MissedTickBehavior};

use super::backoff::Backoff;
use super::child::Database;
use super::note::{self, Note};
use super::notebook::Notebook;
use super::settings::Settings;
use super::socket::Command;
use super::wire::{Configured, Desired, Exit, Outcome, Reply, Request, Status};
use super::{log, renewal};
use crate::binary::Digests;
use crate::files;
use crate::files::Error;
use crate::process::launch::Launch;
use crate::process::{Life, proc};

/// The log can exceed its size limit by whatever the database writes in this interval.
const LOG_LOOK_INTERVAL: Duration = Duration::from_secs(5);

/// How long to cache the comparison with the configuration. The daemon requests the status several
/// times a second.
const COMPARED_FOR: Duration = Duration::from_secs(1);

/// Reloads the supervisor's settings from the host's configuration file. Blocking.
pub type Read = Arc<dyn Fn() -> Result<Settings, String> + Send + Sync>;

/// A binary that may be started.
struct Program {
    path: PathBuf,
    digest: Digest,
    /// Set if this is a fallback to the last good binary. Explains why the installed one was not
    /// used.
    instead: Option<String>,
}

/// The state of the supervisor's event loop.
pub struct Keeper {
    settings: Settings,
    read: Read,
    /// The persistent state, from which the next supervisor resumes.
    note: Note,
    notebook: Notebook,
    digests: Arc<Digests>,
    database: Option<Database>,
    /// The digest in the last start request. That binary may run even if the allowlist does not
    /// include it.
    expected: Option<Digest>,
    backoff: Backoff,
    start_at: Option<Instant>,
    restarts: u64,
    last_exit: Option<Exit>,
    problem: Option<String>,
    /// The last log rotation error, kept so that it is logged only once.
    log_problem: Option<String>,
    /// The cached comparison with the configuration, and when it was made.
    configured: Option<(Instant, Configured)>,
    /// Stop requests that are waiting for the database to exit, with their deadlines.
    stops: Vec<(Instant, oneshot::Sender<Reply>)>,
    /// A newer aegis-updates binary to re-execute. Setting it ends the loop.
    newer: Option<PathBuf>,
}

impl Keeper {
    /// Resumes from the previous supervisor's state and adopts a running database. Fails if it
    /// cannot determine whether a database is running.
    pub async fn begin(settings: Settings, read: Read) -> Result<Self, Error> {
        let asked = settings.clone();
        let mut note = files::off_runtime(move || Note::recall(&asked)).await?;
        let database = note.database.and_then(|life| Database::watch(life).ok());
        let life = database.as_ref().map(|database| database.life);
        note.set_database(life);
        // Record how an adopted process was started, so that it can be restarted the same way.
        let found = life.filter(|life| note.started != Some(*life));
        if let Some(launch) = found.and_then(|life| Launch::of(life.pid)) {
            note.launched(None, launch, None);
        }
        let digests = Arc::new(Digests::default());
        if let Some(installed) = note.installed {
            digests.trust(installed);
        }
        let patience = match note.desired {
            Desired::Up => Duration::ZERO,
            Desired::Down => settings.back_after,
        };
        let start_at = database.is_none().then(|| Instant::now() + patience);
        Ok(Self {
            notebook: Notebook::open(&settings.data_dir, note.clone()),
            settings,
            read,
            note,
            digests,
            database,
            expected: None,
            backoff: Backoff::default(),
            start_at,
            restarts: 0,
            last_exit: None,
            problem: None,
            log_problem: None,
            configured: None,
            stops: Vec::new(),
            newer: None,
        })
    }

    /// Runs the loop. Failures are logged and retried, so it ends in only two ways:
    ///
    /// - `shutdown` completes. The database is stopped first, but the desired state is unchanged,
    ///   so the next supervisor starts it immediately.
    /// - A newer aegis-updates binary is found. Its path is returned.
    pub async fn run(
        mut self,
        mut inbox: mpsc::Receiver<Command>,
        told: impl Future<Output = ()>,
    ) -> Option<PathBuf> {
        let mut told = std::pin::pin!(told);
        let mut look = tokio::time::interval(LOG_LOOK_INTERVAL);
        look.set_missed_tick_behavior(MissedTickBehavior::Delay);
        while self.newer.is_none() {
            let next = self.next_deadline();
            tokio::select! {
                () = &mut told => {
                    self.end().await;
                    break;
                }
                Some((request, reply)) = inbox.recv() => self.handle(request, reply).await,
                exit = ended(&mut self.database) => self.database_ended(exit).await,
                () = at_deadline(next) => self.on_time().await,
                _ = look.tick() => self.rotate_log().await,
            }
        }
        self.newer
    }

    async fn end(&mut self) {
        if let Some(database) = &mut self.database {
            if let Err(error) = database.terminate() {
                tracing::error!(%error, "failed to send SIGTERM to the database");
            }
            let exit = database.ended().await;
            tracing::info!(?exit, "database exited");
            self.set_database(None).await;
        }
    }

    async fn handle(&mut self, request: Request, reply: oneshot::Sender<Reply>) {
        match request {
            Request::Status => {
                self.compare().await;
                self.answer(reply, Outcome::Done);
            }
            Request::Renew => {
                let stops = |database: &Database| database.stopping;
                let outcome = if self.database.as_ref().is_some_and(stops) {
                    Outcome::StillStopping
                } else {
                    self.newer = files::off_runtime(renewal::installed_since).await;
                    Outcome::Done
                };
                self.answer(reply, outcome);
            }
            Request::Stop { timeout_ms } => {
                self.desire(Desired::Down).await;
                self.stop(timeout_ms, reply);
            }
            Request::Start {
                expected,
                with,
                installed,
            } => {
                if let Some(installed) = installed {
                    self.digests.trust(installed);
                }
                self.desire(Desired::Up).await;
                self.expected = Some(expected);
                self.backoff.begin_anew();
                let outcome = match &self.database {
                    Some(database) if database.stopping => Outcome::StillStopping,
                    Some(_) => Outcome::Done,
                    None => self.start(Some(with)).await,
                };
                self.answer(reply, outcome);
            }
        }
    }

    async fn compare(&mut self) {
        let known = self.configured.as_ref();
        if known.is_some_and(|(at, _)| at.elapsed() < COMPARED_FOR) {
            return;
        }
        let read = Arc::clone(&self.read);
        let life = self.database.as_ref().map(|database| database.life);
        let compared = files::off_runtime(move || {
            let settings = read()?;
            let runs = life.and_then(|life| Launch::of(life.pid));
            Ok::<_, String>(runs.and_then(|runs| runs.differs_from(&settings.launch())))
        });
        let configured = match compared.await {
            Ok(None) => Configured::AsItRuns,
            Ok(Some(how)) => Configured::Otherwise { how },
            Err(why) => Configured::Unreadable { why },
        };
        self.configured = Some((Instant::now(), configured));
    }

    async fn desire(&mut self, desired: Desired) {
        self.note.desired = desired;
        self.notebook.write(self.note.clone()).await;
    }

    async fn set_database(&mut self, life: Option<Life>) {
        self.note.set_database(life);
        self.notebook.write(self.note.clone()).await;
    }

    fn stop(&mut self, timeout_ms: u64, reply: oneshot::Sender<Reply>) {
        self.problem = None;
        let Some(database) = &mut self.database else {
            self.start_at = Some(Instant::now() + self.settings.back_after);
            return self.answer(reply, Outcome::Done);
        };
        self.start_at = None;
        if let Err(error) = database.terminate() {
            tracing::error!(%error, "failed to send SIGTERM to the database");
        }
        let timeout = Duration::from_millis(timeout_ms);
        // If the deadline would overflow, use one year as "no timeout".
        let end = Instant::now().checked_add(timeout);
        let end = end.unwrap_or_else(|| Instant::now() + Duration::from_secs(365 * 86_400));
        self.stops.push((end, reply));
    }

    async fn database_ended(&mut self, exit: Exit) {
        tracing::info!(?exit, "database exited");
        self.database = None;
        self.set_database(None).await;
        let lived = Duration::from_millis(exit.lived_ms);
        let asked = exit.asked;
        self.last_exit = Some(exit);
        for (_, reply) in std::mem::take(&mut self.stops) {
            self.answer(reply, Outcome::Done);
        }
        let now = Instant::now();
        let delay = match self.note.desired {
            Desired::Down => self.settings.back_after,
            // The exit was requested, and a start request has arrived since. This is not a crash.
            Desired::Up if asked => Duration::ZERO,
            Desired::Up => self.backoff.failed(now, lived),
        };
        self.start_at = Some(now + delay);
    }

    /// Fails the stop requests that have timed out, and starts the database if its restart is due.
    async fn on_time(&mut self) {
        let now = Instant::now();
        let (late, waiting) = std::mem::take(&mut self.stops)
            .into_iter()
            .partition::<Vec<_>, _>(|(end, _)| *end <= now);
        self.stops = waiting;
        if !late.is_empty()
            && self.settings.kill_after_stop_timeout
            && let Some(database) = &self.database
            && let Err(error) = database.kill()
        {
            tracing::error!(%error, "failed to kill the database");
        }
        for (_, reply) in late {
            self.answer(reply, Outcome::StillStopping);
        }
        if self.start_at.is_some_and(|start| start <= now) && self.database.is_none() {
            self.restarts += u64::from(self.last_exit.is_some());
            if self.note.desired == Desired::Down {
                tracing::warn!(
                    "no start request arrived after the database was stopped; starting it automatically"
                );
                self.desire(Desired::Up).await;
            }
            self.start(None).await;
        }
    }

    /// Starts an allowed binary, and schedules a retry on failure. `with` is `Some` if the daemon
    /// requested the start, and `None` for an automatic one.
    async fn start(&mut self, with: Option<With>) -> Outcome {
        self.start_at = None;
        self.rotate_log().await;
        let outcome = match self.permitted(with.is_some()).await {
            Err(why) => Outcome::NotAllowed { why },
            Ok(program) => match self.start_permitted(&program, with).await {
                Ok(()) => {
                    self.problem = program.instead;
                    Outcome::Done
                }
                Err(why) => Outcome::StartFailed { why },
            },
        };
        if let Outcome::NotAllowed { why } | Outcome::StartFailed { why } = &outcome {
            tracing::error!(%why, "failed to start the database");
            self.problem = Some(why.clone());
            let now = Instant::now();
            self.start_at = Some(now + self.backoff.failed(now, Duration::ZERO));
        }
        let life = self.database.as_ref().map(|database| database.life);
        self.set_database(life).await;
        outcome
    }

    /// Chooses the binary to start.
    ///
    /// A start that the daemon requested uses exactly the expected binary. An automatic start also
    /// accepts any binary on the allowlist. If a different one has been installed, for example by a
    /// package upgrade, it falls back to the last good binary among the backups.
    async fn permitted(&self, asked: bool) -> Result<Program, String> {
        let (digests, settings) = (Arc::clone(&self.digests), self.settings.clone());
        let expected = self.expected;
        let looked = files::off_runtime(move || {
            let allowed = note::allowed(&settings.data_dir).map_err(|error| {
                format!(
                    "{error}: {}; start the daemon to recreate the file",
                    error.source
                )
            })?;
            let path = settings.install_path.clone();
            let why = match digests.of_path(&path) {
                Err(error) => format!("{error}: {}", error.source),
                Ok(found) => {
                    let may_run = match (asked, &allowed) {
                        (true, _) if expected.is_some_and(|expected| expected != found) => false,
                        (_, None) => true,
                        (_, Some(allowed)) => expected == Some(found) || allowed.contains(&found),
                    };
                    if may_run {
                        return Ok(Program {
                            path,
                            digest: found,
                            instead: None,
                        });
                    }
                    format!(
                        "{} (SHA-256 {found}) was not installed by a plan",
                        path.display()
                    )
                }
            };
            let kept = allowed.into_iter().flatten().filter(|_| !asked);
            let mut kept = kept.map(|digest| (settings.kept(&digest), digest));
            let good = kept.find(|(path, digest)| digests.of_path(path).ok() == Some(*digest));
            match good {
                Some((path, digest)) => Ok(Program {
                    path,
                    digest,
                    instead: Some(format!(
                        "{why}; running the last good binary ({}) instead. To accept the installed binary, run \
                         `aegis-updates node accept NODE`",
                        digest.short()
                    )),
                }),
                None => Err(format!(
                    "{why}; install the correct binary, or accept this one with `aegis-updates node accept NODE`"
                )),
            }
        });
        looked.await
    }

    /// Chooses the launch settings. A plan's start reloads the configuration. A rollback or an
    /// automatic restart reuses the binary's earlier settings, if they are known.
    async fn launch(&mut self, digest: &Digest, with: Option<With>) -> Launch {
        let before = match with {
            Some(With::Configured { .. }) => None,
            Some(With::Before { plan }) => self.note.launch_of(digest, plan),
            None => self.note.launch_of(digest, None),
        };
        if let Some(before) = before {
            return before.clone();
        }
        let read = Arc::clone(&self.read);
        match files::off_runtime(move || read()).await {
            Ok(settings) => self.settings = settings,
            Err(why) => {
                tracing::error!(%why, "failed to reload the configuration; using the previous settings")
            }
        }
        let mut launch = self.settings.launch();
        // Never lower the open file limit below that of the previous process.
        let before = self.note.newest_launch();
        let before = before.and_then(|before| before.limits.open_files);
        launch.limits.open_files = launch.limits.open_files.max(before);
        launch
    }

    async fn start_permitted(
        &mut self,
        program: &Program,
        with: Option<With>,
    ) -> Result<(), String> {
        let launch = self.launch(&program.digest, with).await;
        let database = Database::start(&program.path, &launch, &self.settings.log)
            .await
            .map_err(|error| format!("{error}: {}", error.source))?;
        let (digests, pid) = (Arc::clone(&self.digests), database.life.pid);
        let runs = files::off_runtime(move || {
            proc::open_executable(pid).and_then(|file| digests.of_file(&file))
        });
        // If the file was replaced between the check and the start, an unverified binary is
        // running.
        if let Ok(runs) = runs.await
            && runs != program.digest
        {
            let _ = database.kill();
            return Err(format!(
                "the binary was replaced with {runs} while the database was starting"
            ));
        }
        let digest = program.digest;
        match &program.instead {
            None => tracing::info!(pid, %digest, "database started"),
            Some(why) => tracing::error!(pid, %digest, "{why}"),
        }
        self.note.started = Some(database.life);
        let plan = match with {
            Some(With::Configured { plan }) => Some(plan),
            Some(With::Before { .. }) | None => None,
        };
        self.note.launched(Some(digest), launch, plan);
        self.note.installed = self.digests.known_at(&program.path, &digest);
        self.database = Some(database);
        Ok(())
    }

    async fn rotate_log(&mut self) {
        let Settings {
            log,
            log_size_max,
            logs_kept,
            ..
        } = self.settings.clone();
        let rotated = files::off_runtime(move || log::rotate(&log, log_size_max, logs_kept)).await;
        let problem = rotated
            .err()
            .map(|error| format!("{error}: {}", error.source));
        if let Some(problem) = problem.as_ref().filter(|_| problem != self.log_problem) {
            tracing::warn!(problem, "failed to rotate the database log");
        }
        self.log_problem = problem;
    }

    fn next_deadline(&self) -> Option<Instant> {
        let stops = self.stops.iter().map(|(end, _)| *end);
        stops.chain(self.start_at).min()
    }

    fn answer(&self, reply: oneshot::Sender<Reply>, outcome: Outcome) {
        // The client may have disconnected. The request has taken effect regardless.
        let _ = reply.send(Reply {
            outcome,
            status: self.status(),
        });
    }

    fn status(&self) -> Status {
        Status {
            supervisor_pid: std::process::id(),
            desired: self.note.desired,
            database: self.database.as_ref().map(|database| database.life),
            stopping: self
                .database
                .as_ref()
                .is_some_and(|database| database.stopping),
            restarts: self.restarts,
            last_exit: self.last_exit.clone(),
            crash_loop: self.backoff.is_crash_loop(Instant::now()),
            problem: self.problem.clone(),
            is_ours: self.note.started == self.note.database,
            configured: self
                .configured
                .as_ref()
                .map(|(_, configured)| configured.clone()),
        }
    }
}

async fn ended(database: &mut Option<Database>) -> Exit {
    match database {
        Some(database) => database.ended().await,
        None => std::future::pending().await,
    }
}

async fn at_deadline(deadline: Option<Instant>) {
    match deadline {
        Some(deadline) => tokio::time::sleep_until(deadline).await,
        None => std::future::pending().await,
    }
}

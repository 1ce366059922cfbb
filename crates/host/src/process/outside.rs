//! Controls a database that stays under an external process manager: systemd, PM2 or configured
//! commands.
//!
//! For a planned restart, the agent sends one SIGTERM directly to the database. The manager then
//! starts the newly installed binary, even if the daemon has died in between. The agent sends a
//! start request only if the manager is delaying the restart, has given up or has stopped the
//! service.

use std::path::PathBuf;
use std::process::{Output, Stdio};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use aegis_updates_core::base::digest::Digest;
use aegis_updates_core::host_machine::{Managed, With};
use futures_util::future::BoxFuture;
use rustix::process::Signal;
use tokio::process::Command;
use tokio::time::{Instant, sleep, timeout};

use super::{Error, Life, ProcessManager, proc};
use crate::files::at;
use crate::install::Install;
use crate::{files, json_file};

/// The database is not the daemon's child, so its exit and start are detected by polling.
const LAP: Duration = Duration::from_millis(50);
/// How long to wait for an automatic restart before requesting one. It is usually immediate.
const WAITS_MAX: Duration = Duration::from_secs(1);
/// Keeps a hung `systemctl`, `pm2` or configured command from blocking the daemon.
const ANSWER_MAX: Duration = Duration::from_secs(20);

/// The operations that `ExternalManager` needs from a specific process manager.
pub trait Unit: Send + Sync + 'static {
    /// Returns a name for messages, such as `systemd (aegis.service)`.
    fn name(&self) -> String;

    /// Returns the command that shows the database's log.
    fn log(&self) -> String {
        String::new()
    }

    /// Queries the manager for the current status of the service.
    fn look(&self) -> BoxFuture<'_, Result<Seen, Error>>;

    /// Starts a database that is down and that the manager is not about to restart.
    fn start(&self) -> BoxFuture<'_, Result<(), Error>>;

    /// Stops and starts the database in a single request, which the manager completes even if the
    /// daemon dies. Used if the manager does not restart processes automatically.
    fn restart(&self) -> BoxFuture<'_, Result<(), Error>>;

    /// Stops the database and keeps it stopped until `start`.
    fn stop(&self) -> BoxFuture<'_, Result<(), Error>>;

    /// How long a result of `query_status` may be cached.
    fn look_age_max(&self) -> Duration;

    /// Returns a warning if process `pid` has lost its manager. Called often, so it must not run
    /// any program.
    fn lost(&self, _pid: u32) -> Option<String> {
        None
    }
}

/// The state of the database's service, as reported by its process manager.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Seen {
    /// The PID of the database, or of a wrapper script that started it.
    pub pid: Option<u32>,
    pub state: State,
    /// Whether the manager restarts the database automatically after a SIGTERM.
    pub restarts: bool,
    /// Why a restart needs an operator's consent, for example because it would apply changes that a
    /// rollback cannot undo.
    pub drift: Option<String>,
    /// Why the manager cannot safely stop the database and keep it stopped.
    pub no_stop: Option<String>,
    /// The number of automatic restarts since the manager last reset its counter.
    pub restarted: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum State {
    /// Running or starting.
    Up,
    /// Down, and the manager will restart it after a delay.
    Waits,
    /// Stopped on request, usually by an operator.
    Stopped,
    /// Down, and the manager no longer tries to restart it.
    GaveUp,
}

/// The `ProcessManager` for a database that runs under a `ServiceBackend`.
pub struct Outside {
    unit: Box<dyn Unit>,
    install: Install,
    /// The file that records which process was asked to stop. It survives a daemon restart and
    /// prevents a second SIGTERM, which could interrupt the database while it saves its data.
    note: PathBuf,
    memory: Mutex<Memory>,
}

#[derive(Default)]
struct Memory {
    life: Option<Life>,
    seen: Option<(Instant, Seen)>,
}

impl Outside {
    /// `data_dir` is the daemon's data directory, not the database's.
    pub fn new(unit: impl Unit, install: impl Into<Install>, data_dir: &std::path::Path) -> Self {
        Self {
            unit: Box::new(unit),
            install: install.into(),
            note: data_dir.join("told-to-end.json"),
            memory: Mutex::default(),
        }
    }

    fn memory(&self) -> MutexGuard<'_, Memory> {
        self.memory.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn look(&self) -> Result<Seen, Error> {
        let seen = self.unit.look().await?;
        self.memory().seen = Some((Instant::now(), seen.clone()));
        Ok(seen)
    }

    async fn find(&self) -> Result<Option<Life>, Error> {
        let known = self.memory().life;
        if known.is_some_and(Life::is_running) {
            return Ok(known);
        }
        let Some(pid) = self.look().await?.pid else {
            return Ok(None);
        };
        let install = self.install.clone();
        let found = files::off_runtime(move || {
            proc::running_below(pid, &install.may_run_as()).and_then(Life::of)
        });
        let found = found.await;
        self.memory().life = found;
        Ok(found)
    }

    /// Returns the process that was last asked to stop.
    async fn told(&self) -> Option<Life> {
        let path = self.note.clone();
        let read = files::off_runtime(move || json_file::read(&path));
        read.await.ok()?
    }

    /// Asks the process to stop, unless it has been asked already.
    async fn end(&self, life: Life, stays_down: bool) -> Result<(), Error> {
        if self.told().await == Some(life) {
            return Ok(());
        }
        let seen = self.look().await?;
        let path = self.note.clone();
        let written = files::off_runtime(move || json_file::write(&path, &life));
        written.await.map_err(Error::Io)?;
        match seen.restarts {
            _ if stays_down => self.unit.stop().await,
            true => life
                .signal(Signal::TERM)
                .map_err(|error| Error::Io(at("signal", "the database".as_ref())(error))),
            false => self.unit.restart().await,
        }
    }

    /// Waits for a new database process, and requests a start if the manager does not start one.
    /// The caller has to apply a timeout.
    async fn started(&self) -> Result<Life, Error> {
        let (mut is_told, begun) = (false, Instant::now());
        let ended = self.told().await;
        loop {
            match self.find().await? {
                Some(life) if Some(life) != ended => return Ok(life),
                Some(_) => {}
                None => {
                    let state = self.look().await?.state;
                    let waits = state == State::Waits && begun.elapsed() < WAITS_MAX;
                    if state != State::Up && !waits {
                        if is_told && state == State::GaveUp {
                            let why = format!("{} stopped trying to restart it", self.unit.name());
                            return Err(Error::StartFailed { why });
                        }
                        if !is_told {
                            self.unit.start().await?;
                            is_told = true;
                        }
                    }
                }
            }
            sleep(LAP).await;
        }
    }

    async fn said(&self) -> Managed {
        let recent = self.memory().seen.clone();
        let recent = recent.filter(|(at, _)| at.elapsed() < self.unit.look_age_max());
        let seen = match recent {
            Some((_, seen)) => Ok(seen),
            None => self.look().await,
        };
        let life = self.memory().life.filter(|life| life.is_running());
        let (seen, trouble) = match seen {
            Ok(seen) => (Some(seen), life.and_then(|life| self.unit.lost(life.pid))),
            Err(error) => (None, Some(error.to_string())),
        };
        // A manager that cannot be queried cannot restart the database either. Reporting this as
        // drift fails the update before the node is drained.
        let unasked = trouble.clone().filter(|_| seen.is_none());
        Managed {
            name: self.unit.name(),
            is_held: seen
                .as_ref()
                .is_some_and(|seen| seen.state == State::Stopped),
            restarts: seen.as_ref().map_or(0, |seen| seen.restarted),
            drift: seen.and_then(|seen| seen.drift).or(unasked),
            pending: None,
            log: self.unit.log(),
            trouble,
        }
    }
}

impl ProcessManager for Outside {
    fn running(&self) -> BoxFuture<'_, Result<Option<Life>, Error>> {
        Box::pin(self.find())
    }

    fn keeps_down(&self) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            match self.look().await?.no_stop {
                None => Ok(()),
                Some(why) => Err(Error::Manager {
                    manager: self.unit.name(),
                    why,
                }),
            }
        })
    }

    fn stop(&self, within: Duration, stays_down: bool) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            let Some(life) = self.find().await? else {
                // The manager may be about to restart the database.
                return if stays_down {
                    self.unit.stop().await
                } else {
                    Ok(())
                };
            };
            self.end(life, stays_down).await?;
            let ended = async {
                while life.is_running() {
                    sleep(LAP).await;
                }
            };
            let late = |_| Error::StillStopping { timeout: within };
            timeout(within, ended).await.map_err(late)
        })
    }

    /// Ignores the launch configuration, because the manager has its own.
    fn start(&self, _expected: Digest, _with: With) -> BoxFuture<'_, Result<Life, Error>> {
        Box::pin(self.started())
    }

    fn tend(&self) -> BoxFuture<'_, Result<Option<String>, Error>> {
        Box::pin(async { Ok(None) })
    }

    fn restarts(&self) -> bool {
        true
    }

    fn managed(&self) -> BoxFuture<'_, Managed> {
        Box::pin(self.said())
    }

    fn forget(&self) {
        self.memory().seen = None;
    }
}

/// Runs a process manager's command and returns its standard output. A non-zero exit status is an
/// error. `manager` names the manager in error messages.
pub async fn run(manager: &str, command: Command) -> Result<String, Error> {
    let program = command.as_std().get_program().to_owned();
    let output = ended(manager, command).await?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    let (program, status) = (program.display(), output.status);
    let said = String::from_utf8_lossy(&output.stderr);
    Err(Error::Manager {
        manager: manager.to_owned(),
        why: format!("`{program}` failed ({status}): {}", said.trim()),
    })
}

/// Runs a command with a timeout, and leaves its exit status for the caller to interpret.
pub async fn ended(manager: &str, mut command: Command) -> Result<Output, Error> {
    let failed = |why: String| Error::Manager {
        manager: manager.to_owned(),
        why,
    };
    let output = command.stdin(Stdio::null()).kill_on_drop(true).output();
    let program = command.as_std().get_program().display();
    timeout(ANSWER_MAX, output)
        .await
        .map_err(|_| failed(format!("`{program}` timed out after {ANSWER_MAX:?}")))?
        .map_err(|error| failed(format!("failed to run `{program}`: {error}")))
}

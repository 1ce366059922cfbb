//! A database that another process manager keeps, and goes on keeping: systemd, PM2, or one that is spoken to by
//! configured commands. A planned restart is one SIGTERM to the database itself; its manager then starts what is
//! installed by now, also if this daemon has died meanwhile. Only a manager that waits, or gave up, is told to start.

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

/// Nobody announces the end, or the start, of a process that is not our child.
const LAP: Duration = Duration::from_millis(50);
/// A manager that starts it again by itself mostly does so at once.
const WAITS_MAX: Duration = Duration::from_secs(1);
/// A manager's own program that hangs must not hang this daemon.
const ANSWER_MAX: Duration = Duration::from_secs(20);

/// The database as its manager knows it.
pub trait Unit: Send + Sync + 'static {
    /// For people, as in `systemd (aegis.service)`.
    fn name(&self) -> String;

    /// The command that shows what the database said.
    fn log(&self) -> String {
        String::new()
    }

    fn look(&self) -> BoxFuture<'_, Result<Seen, Error>>;

    /// The database is down, and the manager waits or gave up.
    fn start(&self) -> BoxFuture<'_, Result<(), Error>>;

    /// For a manager that starts nothing by itself: stop and start as one order, which it carries out even if this
    /// daemon dies meanwhile.
    fn restart(&self) -> BoxFuture<'_, Result<(), Error>>;

    /// The database is stopped, and stays so until `start`.
    fn stop(&self) -> BoxFuture<'_, Result<(), Error>>;

    /// What of `look` may be this old.
    fn look_age_max(&self) -> Duration;

    /// What is wrong between the manager and this process of it. Asked often, so without any program.
    fn lost(&self, _pid: u32) -> Option<String> {
        None
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Seen {
    /// The database's, or that of a script that started it.
    pub pid: Option<u32>,
    pub state: State,
    /// After one SIGTERM the manager starts the database again by itself.
    pub restarts: bool,
    /// Why a restart needs a person's word first.
    pub drift: Option<String>,
    /// Why the manager cannot be told to stop it.
    pub no_stop: Option<String>,
    /// How often the manager has started it again by itself, since it last began to count.
    pub restarted: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum State {
    /// It runs, or is being started.
    Up,
    /// It is down, and will be started by itself after a while.
    Waits,
    /// A person stopped it.
    Stopped,
    GaveUp,
}

pub struct Outside {
    unit: Box<dyn Unit>,
    install: Install,
    /// Which life was told to end: a second SIGTERM could cut the save short.
    note: PathBuf,
    memory: Mutex<Memory>,
}

#[derive(Default)]
struct Memory {
    life: Option<Life>,
    seen: Option<(Instant, Seen)>,
}

impl Outside {
    /// `data_dir` is this program's own.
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

    async fn told(&self) -> Option<Life> {
        let path = self.note.clone();
        let read = files::off_runtime(move || json_file::read(&path));
        read.await.ok()?
    }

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
        // Who cannot be asked cannot restart it either: found out before the node leaves the balancer.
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
                // It may be about to start it.
                return match stays_down {
                    true => self.unit.stop().await,
                    false => Ok(()),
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

    /// The settings are the manager's own.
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

/// Runs a manager's own program, and gives what it printed. `manager`: for whom a failure is told.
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

/// For a program whose status is the answer.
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

//! The process manager `own`, for a database that has no other: the daemon's side of the supervisor. It asks the
//! supervisor, makes one where none answers, and never starts a database itself.

use std::ffi::OsString;
use std::io;
use std::process::Stdio;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Mutex as Memory, PoisonError};
use std::time::Duration;

use aegis_updates_core::base::digest::Digest;
use aegis_updates_core::host_machine::{Managed, With};
use futures_util::future::BoxFuture;
use tokio::process::Command;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep};

use super::{Error, Life, ProcessManager, proc};
use crate::binary::Known;
use crate::files::at;
use crate::supervisor::{Configured, Note, Outcome, Reply, Request, Settings, Status};
use crate::{files, supervisor};

/// A status, or a start with the hashing of one binary: far less, on any disk that serves a database.
const ANSWER_LIMIT: Duration = Duration::from_secs(30);
const STATUS_LIMIT: Duration = Duration::from_secs(2);
const SUPERVISOR_START_LIMIT: Duration = Duration::from_secs(10);
/// How long a port that no process holds may still be that of one which the kernel is ending.
const ENDING_LIMIT: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub struct Own {
    settings: Settings,
    /// The database's TCP port on this host.
    port: u16,
    /// Ways to start a supervisor, program and arguments, as in `aegis-updates run-database --config FILE`. Where one
    /// comes to nothing, the next is tried.
    commands: Vec<Vec<OsString>>,
    made: AtomicUsize,
    /// Held while a supervisor is made: one is enough.
    making: Mutex<()>,
    installed: Memory<Option<Known>>,
    /// Its supervisor has the newest program.
    renewed: AtomicBool,
}

impl ProcessManager for Own {
    /// Also while its supervisor is gone.
    fn running(&self) -> BoxFuture<'_, Result<Option<Life>, Error>> {
        Box::pin(async move {
            match self.status().await {
                Ok(status) => Ok(status.database),
                Err(_) => Ok(self.note().await?.database),
            }
        })
    }

    fn uses_configured_launch(&self) -> bool {
        true
    }

    fn keeps_down(&self) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async { Ok(()) })
    }

    fn stop(&self, timeout: Duration, _: bool) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            self.ensure_supervisor().await?;
            // The supervisor answers at its deadline by itself; the margin is for a busy host.
            let limit = timeout.saturating_add(ANSWER_LIMIT);
            let reply = self.call(&Request::stop(timeout), limit).await?;
            done(reply, timeout).map(drop)
        })
    }

    fn knows(&self, installed: Option<Known>) {
        *self
            .installed
            .lock()
            .unwrap_or_else(PoisonError::into_inner) = installed;
    }

    fn start(&self, expected: Digest, with: With) -> BoxFuture<'_, Result<Life, Error>> {
        Box::pin(async move {
            self.ensure_supervisor().await?;
            let reply = self
                .call(&self.request_to_start(expected, with), ANSWER_LIMIT)
                .await?;
            let status = done(reply, Duration::ZERO)?;
            status.database.ok_or_else(|| Error::StartFailed {
                why: format!(
                    "the process exited immediately; see {}",
                    self.settings.log.display()
                ),
            })
        })
    }

    fn tend(&self) -> BoxFuture<'_, Result<Option<String>, Error>> {
        Box::pin(async move {
            match self.status().await {
                Err(Error::NoSupervisor { source, .. }) if is_gone(&source) => {}
                // One that is slow holds its lock: a second would end at once.
                Ok(_) => {
                    self.renew().await;
                    return Ok(None);
                }
                Err(_) => return Ok(None),
            }
            let pid = self.ensure_supervisor().await?.supervisor_pid;
            Ok(Some(format!(
                "found no database supervisor and started a new one (PID {pid})"
            )))
        })
    }

    fn restarts(&self) -> bool {
        true
    }

    fn managed(&self) -> BoxFuture<'_, Managed> {
        Box::pin(async move {
            let status = self.status().await.ok();
            let configured = status.as_ref().and_then(|status| status.configured.clone());
            let (difference, unreadable) = match configured {
                Some(Configured::Unreadable { why }) => (None, Some(why)),
                Some(Configured::Otherwise { how }) => (Some(how), None),
                Some(Configured::AsItRuns) | None => (None, None),
            };
            let unreadable = unreadable.map(|why| format!("invalid configuration: {why}"));
            let is_ours = status.as_ref().is_some_and(|status| status.is_ours);
            Managed {
                name: "its own supervisor".to_owned(),
                is_held: false,
                drift: unreadable.or_else(|| {
                    let difference = difference.clone().filter(|_| !is_ours)?;
                    Some(format!(
                        "the database was started outside aegis-updates and does not match its configuration: {difference}"
                    ))
                }),
                pending: difference.filter(|_| is_ours),
                log: self.settings.log.display().to_string(),
                restarts: status.as_ref().map_or(0, |status| status.restarts),
                trouble: status.and_then(|status| status.problem),
            }
        })
    }
}

impl Own {
    /// With the settings that the supervisor reads from the same configuration.
    pub fn new(settings: Settings, port: u16, commands: Vec<Vec<OsString>>) -> Self {
        Self {
            settings,
            port,
            commands,
            made: AtomicUsize::new(0),
            making: Mutex::default(),
            installed: Memory::default(),
            renewed: AtomicBool::default(),
        }
    }

    /// Once in a daemon's life: it may have come with a package update. A supervisor that does not know the word stays as
    /// it is.
    async fn renew(&self) {
        if self.renewed.load(Ordering::Relaxed) {
            return;
        }
        let reply = self.call(&Request::Renew, STATUS_LIMIT).await;
        let later = reply.is_ok_and(|reply| reply.outcome != Outcome::Done);
        self.renewed.store(!later, Ordering::Relaxed);
    }

    fn request_to_start(&self, expected: Digest, with: With) -> Request {
        let installed = self
            .installed
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        Request::Start {
            expected,
            with,
            installed: *installed,
        }
    }

    pub async fn status(&self) -> Result<Status, Error> {
        Ok(self.call(&Request::Status, STATUS_LIMIT).await?.status)
    }

    /// Finds the supervisor, or starts one that outlives this process. Its database is not touched.
    pub async fn ensure_supervisor(&self) -> Result<Status, Error> {
        let _making = self.making.lock().await;
        if let Ok(status) = self.status().await {
            return Ok(status);
        }
        // Before the supervisor starts what is installed: a stranger on the port is named, not fought.
        let end = Instant::now() + ENDING_LIMIT;
        loop {
            match self.refuse_stranger().await {
                Err(Error::ForeignDatabase { pid: None, .. }) if Instant::now() < end => {
                    sleep(Duration::from_millis(20)).await;
                }
                outcome => break outcome?,
            }
        }
        self.make_supervisor().await.map_err(Error::Io)?;
        let end = Instant::now() + SUPERVISOR_START_LIMIT;
        loop {
            match self.status().await {
                Err(Error::NoSupervisor { .. }) if Instant::now() < end => {
                    sleep(Duration::from_millis(20)).await;
                }
                outcome => return outcome,
            }
        }
    }

    async fn refuse_stranger(&self) -> Result<(), Error> {
        let port = self.port;
        let note = self.note().await?;
        let install_path = self.settings.install_path.clone();
        files::off_runtime(move || {
            let listening = proc::listening(port)
                .map_err(|error| Error::Io(at("read", "/proc/net/tcp".as_ref())(error)))?;
            let ours = |pid: u32| {
                let session = proc::session(pid);
                let life = note.database;
                life.is_some_and(|life| life.pid == pid || session == Some(life.pid))
                    || session.is_some_and(|session| note.sessions.contains(&session))
            };
            if listening.sockets == 0 || listening.pid.is_some_and(ours) {
                return Ok(());
            }
            Err(Error::ForeignDatabase {
                port,
                pid: listening.pid,
                executable: listening.pid.and_then(proc::executable_path),
                install_path,
            })
        })
        .await
    }

    async fn note(&self) -> Result<Note, Error> {
        let settings = Settings {
            port: Some(self.port),
            ..self.settings.clone()
        };
        let note = files::off_runtime(move || Note::recall(&settings));
        note.await.map_err(Error::Io)
    }

    async fn make_supervisor(&self) -> Result<(), files::Error> {
        let data_dir = &self.settings.data_dir;
        let path = data_dir.join("supervisor.log");
        let open = move || {
            let log = supervisor::open_log(&path)?;
            let same = log.try_clone().map_err(at("share", &path))?;
            Ok((log, same))
        };
        let (stdout, stderr) = files::off_runtime(open).await?;
        let made = self.made.fetch_add(1, Ordering::Relaxed);
        let command = self.commands.get(made % self.commands.len().max(1));
        let [program, arguments @ ..] = command.map_or(&[][..], Vec::as_slice) else {
            let nothing = io::Error::other("no command is configured");
            return Err(at("start a supervisor in", data_dir)(nothing));
        };
        let mut command = Command::new(program);
        command
            .args(arguments)
            .stdin(Stdio::null())
            .stdout(stdout)
            .stderr(stderr)
            .kill_on_drop(false);
        // Dropped, not awaited: the runtime reaps it if it ends before this process does.
        command
            .spawn()
            .map(drop)
            .map_err(at("start", program.as_ref()))
    }

    async fn call(&self, request: &Request, limit: Duration) -> Result<Reply, Error> {
        supervisor::call(&self.settings.data_dir, request, limit)
            .await
            .map_err(|source| Error::NoSupervisor {
                data_dir: self.settings.data_dir.clone(),
                source,
            })
    }
}

/// `timeout`: how long a stop was given.
fn done(reply: Reply, timeout: Duration) -> Result<Status, Error> {
    match reply.outcome {
        Outcome::Done => Ok(reply.status),
        Outcome::StillStopping => Err(Error::StillStopping { timeout }),
        Outcome::NotAllowed { why } => Err(Error::NotAllowed { why }),
        Outcome::StartFailed { why } => Err(Error::StartFailed { why }),
    }
}

/// Nobody listens, as opposed to somebody who takes long.
fn is_gone(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::ConnectionRefused | io::ErrorKind::NotFound
    )
}

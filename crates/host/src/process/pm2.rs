//! The PM2 backend of `ExternalManager`.
//!
//! It runs `pm2` as the user who owns the PM2 daemon, and only while that daemon is running.
//! Otherwise `pm2` would start a new daemon, along with every process saved there.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use futures_util::future::BoxFuture;
use serde::Deserialize;
use tokio::process::Command;

use super::outside::{Seen, State, Unit, run};
use super::{Error, proc};
use crate::session::{Owner, ResourceLimits};
use crate::{files, session};

/// Running `pm2` costs a large fraction of a CPU second, so its status is cached for a long time.
/// In between, the process is checked through `/proc`.
const LOOK_AGE_MAX: Duration = Duration::from_secs(600);
/// The shortest safe `kill_timeout`. The database may need this long to save its data.
const STOP_LEAST_MS: u64 = 300_000;

pub struct Pm2 {
    name: String,
    /// The `PM2_HOME` directory.
    home: PathBuf,
}

/// A running PM2 daemon, with the user and `PATH` to run `pm2` with.
struct Running {
    pid: u32,
    owner: Owner,
    path: String,
}

/// One entry in the output of `pm2 jlist`.
#[derive(Debug, Deserialize)]
struct Listed {
    name: String,
    pid: Option<u32>,
    pm2_env: Settings,
}

#[derive(Debug, Deserialize)]
struct Settings {
    status: String,
    #[serde(default = "yes")]
    autorestart: bool,
    /// A boolean or a list of directories.
    #[serde(default)]
    watch: serde_json::Value,
    kill_timeout: Option<u64>,
    #[serde(default)]
    restart_time: u64,
}

const fn yes() -> bool {
    true
}

impl Pm2 {
    pub fn new(name: String, home: PathBuf) -> Self {
        Self { name, home }
    }

    async fn order(&self, words: &[&str]) -> Result<String, Error> {
        let home = self.home.clone();
        let running = files::off_runtime(move || running(&home)).await;
        let Some(running) = running else {
            return Err(self.failed(format!(
                "PM2 is not running in {}; run `pm2 resurrect` to start it with its saved processes",
                self.home.display()
            )));
        };
        let program = running.program().ok_or_else(|| {
            let path = &running.path;
            self.failed(format!(
                "`pm2` was not found on the PM2 daemon's PATH ({path}); add it, for example with `ln -s \"$(command -v \
                 pm2)\" /usr/local/bin/pm2`"
            ))
        })?;
        let mut command = Command::new(program);
        let home = files::parent(&self.home);
        command
            .args(words)
            .env_clear()
            .env("PATH", &running.path)
            .env("HOME", home)
            .env("PM2_HOME", &self.home)
            .current_dir("/");
        let other = rustix::process::getuid().as_raw() != running.owner.user;
        let owner = other.then_some(&running.owner);
        session::own_session(&mut command, ResourceLimits::default(), owner);
        run(&self.name(), command).await
    }

    fn failed(&self, why: String) -> Error {
        Error::Manager {
            manager: self.name(),
            why,
        }
    }

    fn read(&self, said: &str) -> Result<Seen, Error> {
        // PM2 may print notices before the JSON.
        let list = said.find("[{").or_else(|| said.find("[]"));
        let list = list.and_then(|at| said.get(at..)).unwrap_or_default();
        let all: Vec<Listed> = serde_json::from_str(list.trim())
            .map_err(|error| self.failed(format!("failed to parse the process list: {error}")))?;
        let mut named = all.into_iter().filter(|listed| listed.name == self.name);
        match (named.next(), named.next()) {
            (Some(only), None) => Ok(only.seen()),
            (None, _) => Err(self.failed("no process has this name".to_owned())),
            (Some(_), Some(_)) => Err(self.failed("several processes have this name".to_owned())),
        }
    }
}

impl Listed {
    fn seen(self) -> Seen {
        let Settings {
            status,
            autorestart,
            watch,
            kill_timeout,
            restart_time,
        } = self.pm2_env;
        let state = match status.as_str() {
            "waiting restart" => State::Waits,
            // PM2 reports this indefinitely after it failed to execute the binary.
            "online" if self.pid.is_none() => State::Waits,
            "stopped" => State::Stopped,
            "errored" => State::GaveUp,
            _ => State::Up,
        };
        let watches = !matches!(
            watch,
            serde_json::Value::Null | serde_json::Value::Bool(false)
        );
        let kills = kill_timeout.unwrap_or(1_600) < STOP_LEAST_MS;
        let name = &self.name;
        let no_stop = kills.then(|| {
            format!(
                "PM2 could kill the database while it is saving data; run `pm2 restart {name} --kill-timeout {STOP_LEAST_MS}`"
            )
        });
        let drift = match (watches, kills && !autorestart) {
            (true, _) => Some(format!(
                "PM2 watches the database's files and would restart it as soon as the binary is replaced; run \
                 `pm2 restart {name} --watch` to turn watching off"
            )),
            (_, true) => Some(format!(
                "PM2 does not restart the database automatically and could kill it while it is saving data; enable \
                 autorestart, or run `pm2 restart {name} --kill-timeout {STOP_LEAST_MS}`"
            )),
            _ => None,
        };
        Seen {
            pid: self.pid.filter(|pid| *pid != 0),
            state,
            restarts: autorestart,
            drift,
            no_stop,
            restarted: restart_time,
        }
    }
}

/// Finds the PM2 daemon for `home`, or returns `None` if none is running. Blocking.
fn running(home: &Path) -> Option<Running> {
    let file = home.join("pm2.pid");
    let pid = std::fs::read_to_string(&file).ok()?.trim().parse().ok()?;
    if !is_pm2(pid) {
        return None;
    }
    let (owner, _) = proc::rights(pid)?;
    // Without this check, a user who can write the PID file could name a root process and have
    // their own program run as root.
    if std::fs::metadata(&file).ok()?.uid() != owner.user {
        return None;
    }
    let path = proc::environment(pid)?.remove("PATH")?;
    Some(Running { pid, owner, path })
}

/// Recognizes the PM2 daemon by its process title, such as `PM2 v5.3.0: God Daemon (/srv/.pm2)`.
pub fn is_pm2(pid: u32) -> bool {
    let words = proc::command_line(pid).unwrap_or_default();
    words
        .first()
        .is_some_and(|title| title.starts_with("PM2 v"))
}

impl Running {
    fn program(&self) -> Option<PathBuf> {
        let beside = proc::executable_path(self.pid).and_then(|node| {
            let directory = node.parent()?;
            Some(directory.join("pm2"))
        });
        let on_path = self
            .path
            .split(':')
            .map(|directory| Path::new(directory).join("pm2"));
        on_path.chain(beside).find(|program| program.is_file())
    }
}

impl Unit for Pm2 {
    fn name(&self) -> String {
        format!("PM2 ({})", self.name)
    }

    fn log(&self) -> String {
        format!("pm2 logs {}", self.name)
    }

    fn look(&self) -> BoxFuture<'_, Result<Seen, Error>> {
        Box::pin(async move { self.read(&self.order(&["jlist"]).await?) })
    }

    fn start(&self) -> BoxFuture<'_, Result<(), Error>> {
        self.restart()
    }

    fn restart(&self) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move { self.order(&["restart", &self.name]).await.map(drop) })
    }

    fn stop(&self) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move { self.order(&["stop", &self.name]).await.map(drop) })
    }

    fn look_age_max(&self) -> Duration {
        LOOK_AGE_MAX
    }

    /// Warns if the database's PM2 daemon has died. The database's output then goes to a pipe
    /// without a reader, and in that state Aegis reports itself as healthy but drops client writes.
    fn lost(&self, pid: u32) -> Option<String> {
        let mut above = std::iter::successors(proc::parent(pid), |next| proc::parent(*next));
        let orphaned = !above.any(is_pm2);
        orphaned.then(|| {
            format!(
                "the PM2 daemon that started the database (PID {pid}) has exited, and writes may be lost; stop process \
                 {pid}, then run `pm2 resurrect`"
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn its_list_is_read_and_what_endangers_a_roll_is_named() {
        let pm2 = Pm2::new("db".to_owned(), PathBuf::from("/srv/.pm2"));
        let list = |settings: &str| {
            format!(">>>> out of date\n[{{\"name\":\"db\",\"pid\":7,\"pm2_env\":{{{settings}}}}}]")
        };
        let seen = |settings: &str| pm2.read(&list(settings)).unwrap();
        let runs =
            seen("\"status\":\"online\",\"watch\":false,\"kill_timeout\":1600,\"restart_time\":4");
        let expected = Seen {
            pid: Some(7),
            state: State::Up,
            restarts: true,
            drift: None,
            no_stop: seen("\"status\":\"online\"").no_stop,
            restarted: 4,
        };
        assert!(expected.no_stop.is_some());
        assert_eq!(
            seen("\"status\":\"online\",\"kill_timeout\":300000").no_stop,
            None
        );
        assert_eq!(runs, expected);
        assert_eq!(seen("\"status\":\"stopped\"").state, State::Stopped);
        assert_eq!(seen("\"status\":\"waiting restart\"").state, State::Waits);
        assert_eq!(seen("\"status\":\"errored\"").state, State::GaveUp);
        let drift = seen("\"status\":\"online\",\"watch\":[\".\"]").drift;
        assert!(drift.unwrap().contains("--watch"));
        let drift = seen("\"status\":\"online\",\"autorestart\":false").drift;
        assert!(drift.unwrap().contains("--kill-timeout"));
        assert!(pm2.read("[]").is_err());
    }
}

//! Queries and controls a database that runs under the PM2 process manager. This is one of the
//! backends of `ExternalManager`.
//!
//! It runs `pm2` as the user who owns the PM2 daemon, and only while that daemon is running.
//! It never starts a PM2 daemon.

pub(crate) mod adoption;
mod advice;
mod client;
mod daemon;
pub(crate) mod dump;
pub(crate) mod ecosystem;
pub(crate) mod edits;
pub(crate) mod home;
mod kill_timeout;
mod log;
pub(crate) mod migration;
pub(crate) mod namesake;
mod process_list;
pub(crate) mod program;
mod recreate;
mod rpc;
pub(crate) mod saved_entry;
mod stop;
mod stored;

use std::path::{Path, PathBuf};
use std::time::Duration;

use aegis_updates_model::settings::Edit;
use futures_util::future::BoxFuture;
use tokio::sync::watch;
use tokio::time::Instant;

pub(crate) use self::advice::{DRAIN_FIRST, pm2_shell_command};
pub(crate) use self::daemon::is_pm2;
use self::daemon::pm2_daemon;
pub(crate) use self::dump::boot_warning;
use self::ecosystem::EcosystemFile;
pub(crate) use self::program::started_binary;
pub use self::recreate::Recreation;
pub use self::stored::{App, StoredApp};
use aegis_updates_host_os::{Install, Launch, ProcessIdentity, proc, run_blocking, shell_quote};

use super::backend::{ServiceBackend, ServiceState, ServiceStatus, Wrapping};
use super::detect::DetectedManager;
use super::obstacle::Obstacle;
use super::relocation::Relocation;
use crate::commands::run_unchecked;
use crate::error::Error;
use crate::service::change::ServiceChange;
use crate::service::declared::Declared;

/// Running `pm2` costs a large fraction of a CPU second, so its status is cached for a long time.
/// In between, the process is checked through `/proc`.
const STATUS_CACHE_TTL: Duration = Duration::from_secs(600);

/// A shell that runs the database survives PM2's SIGINT, so after `pm2 stop` it has this long for its
/// remaining commands.
const CLEANUP_TIME: Duration = kill_timeout::DEFAULT;

pub struct Pm2 {
    /// The database's process name in PM2.
    name: String,
    /// The `PM2_HOME` directory.
    home: PathBuf,
    ecosystem: Option<EcosystemFile>,
    /// What the saved list was last found to agree with.
    compared: watch::Sender<Option<saved_entry::Revision>>,
    /// When the saved list was last found to start the database.
    bootable: watch::Sender<Option<saved_entry::Revision>>,
    /// When `pm2 jlist` last worked.
    listed_at: watch::Sender<Option<Instant>>,
}

/// Whether the database's process `pid` runs under a wrapper, or writes its output to a reader other
/// than PM2, which uses sockets. Blocking.
pub(crate) fn has_wrapper(pid: u32) -> bool {
    proc::parent(pid).is_some_and(|it| !is_pm2(it)) || proc::writes_to_pipe(pid)
}

impl Pm2 {
    pub fn new(name: String, home: PathBuf) -> Self {
        Self {
            name,
            home,
            ecosystem: None,
            compared: watch::Sender::default(),
            bootable: watch::Sender::default(),
            listed_at: watch::Sender::default(),
        }
    }

    pub fn with_ecosystem(self, ecosystem: Option<EcosystemFile>) -> Self {
        Self { ecosystem, ..self }
    }

    fn error(&self, why: String) -> Error {
        Error::manager(self.name(), why)
    }
}

impl ServiceBackend for Pm2 {
    fn name(&self) -> String {
        format!("PM2 ({})", self.name)
    }

    fn log_command(&self) -> String {
        format!(
            "{} logs {}",
            pm2_shell_command(&self.home),
            shell_quote(&self.name)
        )
    }

    fn log_tail(&self, lines: usize) -> BoxFuture<'_, Result<String, Error>> {
        // `pm2` reads the files as its own user. The daemon must not open paths that this user
        // chose.
        Box::pin(async move {
            let count = log::lines_to_request(lines).to_string();
            let command = self
                .pm2_command(&["logs", &self.name, "--nostream", "--raw", "--lines", &count])
                .await?;
            // The application's error log is written to standard error.
            let output = run_unchecked(&self.name(), command).await?;
            Ok(log::merge(&output.stdout, &output.stderr, lines))
        })
    }

    fn is_replaced_by(&self, actual: &DetectedManager) -> bool {
        // The name is empty if a process title has overwritten the environment.
        matches!(actual, DetectedManager::Pm2 { name, .. } if !name.is_empty() && *name != self.name)
    }

    fn start_command(&self) -> Option<String> {
        Some(format!(
            "{} restart {}",
            pm2_shell_command(&self.home),
            shell_quote(&self.name)
        ))
    }

    fn query_status<'a>(
        &'a self,
        install: &'a Install,
    ) -> BoxFuture<'a, Result<ServiceStatus, Error>> {
        Box::pin(async move {
            let list = self.list().await?;
            let mut status = self.parse_process_list(&list)?;
            let entries = self.parse_entries(&list)?;
            let (name, home, install) = (self.name.clone(), self.home.clone(), install.clone());
            let status = run_blocking(move || {
                let scheduled = process_list::find_scheduled(&entries, &name, &install);
                status.obstacle = scheduled.map(|name| Obstacle::ScheduledRestart {
                    pm2: pm2_shell_command(&home),
                    name: name.to_owned(),
                });
                let programs = install.executable_paths();
                let is_wrapped =
                    |pid| !proc::is_executing(pid, &programs) || proc::writes_to_pipe(pid);
                if status.pid.is_some_and(is_wrapped) {
                    status.wrapping = Wrapping::Exposed;
                }
                status
            });
            Ok(status.await)
        })
    }

    fn start(&self, state: ServiceState) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            // Only `pm2 stop` cancels a delayed restart. Until then, `pm2 restart` is rejected.
            // After a failed execution, the stop keeps PM2 from counting another restart.
            if state != ServiceState::Stopped {
                self.stop().await?;
            }
            self.restart().await
        })
    }

    fn restart(&self) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(self.request("restart"))
    }

    fn own_stop_timeout(&self) -> BoxFuture<'_, Result<Duration, Error>> {
        Box::pin(async move {
            let entry = self.listed().await?.0.pm2_env;
            let value = self.operators_kill_timeout(&entry).await;
            // If the operator's value is lost, the stored one applies to a stop by hand too.
            let value = value.as_ref().unwrap_or(kill_timeout::of(&entry));
            Ok(kill_timeout::to_duration(value))
        })
    }

    fn cleanup_time(&self) -> Duration {
        CLEANUP_TIME
    }

    fn would_signal_again(&self) -> BoxFuture<'_, Result<bool, Error>> {
        Box::pin(async move {
            let entry: serde_json::Value = self.find_entry(&self.list().await?)?;
            Ok(entry["pm2_env"]["status"] == "stopping")
        })
    }

    fn relocation(&self) -> Option<Relocation> {
        let (name, home) = (self.name.clone(), self.home.clone());
        Some(Relocation::Pm2 { name, home })
    }

    fn outdated_saved_entry<'a>(
        &'a self,
        install: &'a Install,
        process: Option<ProcessIdentity>,
    ) -> BoxFuture<'a, Option<ServiceChange>> {
        Box::pin(self.find_outdated_entry(install, process))
    }

    fn boot_warning(&self, process: ProcessIdentity) -> BoxFuture<'_, Option<String>> {
        Box::pin(self.find_boot_warning(process))
    }

    fn declared<'a>(
        &'a self,
        install: &'a Install,
        _running: &'a Launch,
    ) -> BoxFuture<'a, Result<Declared, Error>> {
        Box::pin(async move { Ok(Declared::Pm2(Box::new(self.stored_app(install).await?))) })
    }

    fn restart_with<'a>(
        &'a self,
        program: Option<&'a Path>,
        edit: &'a Edit,
    ) -> BoxFuture<'a, Result<bool, Error>> {
        Box::pin(self.change_entry(program, edit))
    }

    fn stop(&self) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(self.stop_application())
    }

    fn counts_restarts(&self) -> bool {
        true
    }

    fn status_cache_ttl(&self) -> Duration {
        STATUS_CACHE_TTL
    }

    /// Warns if the database's PM2 daemon has died. The database's output then goes to a pipe
    /// without a reader. In that state, the Aegis database reports itself as healthy but drops
    /// client writes.
    fn orphan_warning(&self, pid: u32) -> Option<String> {
        let orphaned = !proc::ancestors(pid).any(is_pm2);
        orphaned.then(|| {
            format!(
                "the PM2 daemon that started the database (PID {pid}) has exited, and writes may be lost; stop process \
                 {pid}, then run `{} resurrect`",
                pm2_shell_command(&self.home)
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn renamed_application_explains_a_failed_query() {
        let pm2 = Pm2::new("db".to_owned(), PathBuf::from("/srv/.pm2"));
        for (name, is_renamed) in [("db", false), ("", false), ("db-9090", true)] {
            let actual = DetectedManager::Pm2 {
                name: name.to_owned(),
                home: pm2.home.clone(),
            };
            assert_eq!(pm2.is_replaced_by(&actual), is_renamed, "{name}");
        }
    }
}

//! Finds, stops and starts the database's process through its process manager.
//!
//! The executor sees only the `ProcessManager` trait, which has two implementations:
//!
//! - `ExternalManager` leaves the database under systemd, PM2 or configured commands. Each of these
//!   implements the smaller `ServiceBackend` trait.
//! - `supervisor::BuiltinManager` is the client of the built-in supervisor, for a database that has
//!   no other process manager.
//!
//! `detect` identifies the manager of a running database, and `proc` reads process and socket
//! information from `/proc`. The host state machine decides when to stop the database and which
//! binary to start.
//!
//! `subprocess` runs hooks and other configured commands, and `lock` allows one executor per host.

mod change;
mod command;
pub mod command_line;
mod declared;
mod dependents;
pub mod detect;
pub mod environment_file;
mod error;
mod external;
pub mod hand_back;
pub mod identity;
mod idle;
pub mod launch;
pub(crate) mod launch_inputs;
pub mod lock;
mod other_program;
#[cfg(test)]
mod own_process;
pub mod pm2;
pub mod proc;
pub mod relocation;
mod socket_table;
mod start_attempt;
mod stop;
pub mod subprocess;
pub mod systemd;
pub(crate) mod tcp;

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use aegis_updates_core::base::digest::Digest;
use aegis_updates_core::base::text::quote_log;
use aegis_updates_core::host_machine::{LaunchConfig, ManagerStatus};
use aegis_updates_core::settings::Edit;
use aegis_updates_core::shared_binary::Access;

use crate::process::identity::ProcessIdentity;
pub use command::CommandBackend;
pub use error::Error;
pub(crate) use external::run as run_manager;
use futures_util::future::BoxFuture;
pub use pm2::{Pm2, pm2_shell_command};
pub use systemd::Systemd;

pub use self::change::{ChangeError, ServiceChange, ServiceNeeds};
pub use self::declared::{Declared, Hidden, UnitStart};
pub use self::external::ExternalManager;
pub(crate) use self::external::INSPECTION_MAX;
pub(crate) use self::idle::{idle_clients, is_computing, recent_senders, running_requests};
use self::launch::Launch;
pub use self::stop::{StopMethod, StopSignal};
use crate::storage::digests::{DigestCache, KnownDigest};
use crate::storage::files;
use crate::storage::files::io_context;

/// Controls the database through whatever starts it and restarts it after a crash.
///
/// Implementations must discover the running process and cannot rely on having started it, because
/// the database usually outlives the daemon.
pub trait ProcessManager: Send + Sync + 'static {
    /// Returns the database's process, or `None` if it is not running.
    fn find_process(&self) -> BoxFuture<'_, Result<Option<ProcessIdentity>, Error>>;

    /// Stops the database with a single signal and waits for it to exit. A repeated call only
    /// waits.
    ///
    /// The built-in supervisor leaves the database stopped until `start`. An external manager
    /// immediately starts the binary that is now installed, unless `stays_down` is set.
    fn stop(&self, timeout: Duration, stays_down: bool) -> BoxFuture<'_, Result<(), Error>>;

    /// Stops the services that the manager would stop before the database, and waits for them.
    fn stop_dependents(&self) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async { Ok(()) })
    }

    /// Starts the services that a restart has stopped, if the database runs. Called every second.
    fn start_dependents(&self) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async { Ok(()) })
    }

    /// Returns the control group in which the manager runs a command before it stops the database.
    fn stop_command_group(&self) -> BoxFuture<'_, Option<String>> {
        Box::pin(async { None })
    }

    /// Returns the process that the manager waits for before it starts the database or, with
    /// `includes_stop`, before it completes a planned stop.
    fn awaited_command(&self, _includes_stop: bool) -> BoxFuture<'_, Option<u32>> {
        Box::pin(async { None })
    }

    /// Waits for what the manager runs after a start, and fails if that has ended the process.
    fn finish_start(&self) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async { Ok(()) })
    }

    /// Whether the running process is known to have been asked to stop.
    fn is_stopping(&self) -> BoxFuture<'_, bool>;

    /// Makes the next `stop` signal the process again, unless the earlier stop still has time left.
    /// `stays_down` is the argument that the next `stop` will get.
    fn forget_overdue_stop(&self, stays_down: bool) -> BoxFuture<'_, Result<(), Error>>;

    /// Returns an error unless the manager can let the database finish saving its data and then
    /// keep it stopped.
    fn check_can_stay_stopped(&self) -> BoxFuture<'_, Result<(), Error>>;

    /// Returns what the service lacks for a planned restart, from the cached status if there is one.
    fn service_needs(&self) -> BoxFuture<'_, Result<ServiceNeeds, Error>> {
        Box::pin(async { Ok(ServiceNeeds::default()) })
    }

    /// Returns what the manager would start the database with. `running` supplies what it does not
    /// declare.
    fn declared<'a>(&'a self, _running: &'a Launch) -> BoxFuture<'a, Result<Declared, Error>> {
        Box::pin(async { Ok(Declared::Nothing) })
    }

    /// Returns how the service reaches a shared binary, or `None` until the manager has been queried.
    fn shared_access(&self) -> Option<Access> {
        Some(Access::Direct)
    }

    /// Makes the next `stop` or `start` change the settings that the manager has stored.
    fn set_edit(&self, _edit: Edit) {}

    /// Returns the change that removes what a plan added to the service only for its duration.
    fn pending_cleanup(&self) -> Option<ServiceChange> {
        None
    }

    /// Returns the change that undoes a plan's edit of PM2's saved list, unless the running PM2 has
    /// that edit too.
    fn outdated_saved_entry(&self) -> BoxFuture<'_, Option<ServiceChange>> {
        Box::pin(async { None })
    }

    /// Returns the change that makes a reboot start the database, if it was saved as stopped.
    fn unsaved_start(&self) -> BoxFuture<'_, Option<ServiceChange>> {
        Box::pin(async { None })
    }

    /// Passes on the known digest of the installed file, so that a manager which verifies the
    /// binary before a start does not hash it again while the database is down.
    fn set_installed_digest(&self, _installed: Option<KnownDigest>) {}

    /// Starts the installed binary and returns its process. If the database is already running,
    /// returns that process. The built-in supervisor refuses a binary whose digest is not
    /// `expected`.
    fn start(
        &self,
        expected: Digest,
        launch_config: LaunchConfig,
    ) -> BoxFuture<'_, Result<ProcessIdentity, Error>>;

    /// Restarts the process manager itself if it has died, and returns a description of the repair.
    /// Called every second.
    fn ensure_manager_running(&self) -> BoxFuture<'_, Result<Option<String>, Error>>;

    /// Whether restarting a crashed database is left entirely to this manager.
    fn restarts_after_crash(&self) -> bool;

    /// Whether the database gets its arguments and environment from the daemon's configuration.
    fn uses_configured_launch(&self) -> bool {
        false
    }

    /// Returns the manager's view of the database, such as its restart count and any drift (outside
    /// changes that a restart would apply). Called for every health probe, so it must be cheap.
    fn manager_status(&self) -> BoxFuture<'_, ManagerStatus>;

    /// Returns the last `lines` lines of the database's log.
    fn log_tail(&self, lines: usize) -> BoxFuture<'_, Result<Vec<String>, Error>>;

    /// Describes why the database is down, with its exit status and last log lines if known.
    fn describe_failure(&self) -> BoxFuture<'_, Option<String>>;

    /// Tells an operator how to start the database, if the manager has left it down. This is not
    /// part of `describe_failure`, whose text stays in a plan after the database has recovered.
    fn start_advice(&self) -> Option<String> {
        None
    }

    /// Whether the manager, when last queried, was still preparing to execute the binary, or was
    /// too slow to report a start.
    fn is_preparing_start(&self) -> bool {
        false
    }

    /// Discards cached status, so that the next decision is based on a fresh query.
    fn invalidate_cache(&self) {}
}

/// A running database process and the digest of the file that it is executing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RunningProcess {
    pub identity: ProcessIdentity,
    pub digest: Digest,
}

impl RunningProcess {
    /// Asks the manager for the database's process and hashes its executable. Returns `None` if the
    /// database is not running.
    pub async fn find(
        manager: &dyn ProcessManager,
        digests: &Arc<DigestCache>,
    ) -> Result<Option<Self>, Error> {
        match manager.find_process().await? {
            Some(identity) => Self::from_identity(identity, digests).await,
            None => Ok(None),
        }
    }

    /// Hashes the executable of a process. Returns `None` if the process has exited.
    pub(crate) async fn from_identity(
        identity: ProcessIdentity,
        digests: &Arc<DigestCache>,
    ) -> Result<Option<Self>, Error> {
        let digests = Arc::clone(digests);
        files::run_blocking(move || {
            let executable = proc::open_executable(identity.pid);
            let digest = executable.and_then(|file| digests.hash_file(&file));
            match digest {
                // The process may have exited during the hashing, and its PID may have been reused.
                _ if !identity.is_running() => Ok(None),
                Ok(digest) => Ok(Some(Self { identity, digest })),
                Err(error) => {
                    let path = format!("/proc/{}/exe", identity.pid);
                    Err(Error::Io(io_context("read", Path::new(&path))(error)))
                }
            }
        })
        .await
    }
}

/// The number of log lines in the description of a failure.
pub(crate) const FAILURE_LOG_LINES: usize = 4;

/// PM2 and systemd keep one log across restarts, so it ends with older lines if a process printed
/// nothing. The notice is part of the quotation, so that it is shown only where the log is.
fn with_age_notice(mut log: Vec<String>) -> Vec<String> {
    if quote_log(&log).is_some() {
        log.insert(0, "(may be from an earlier process)".to_owned());
    }
    log
}

/// Formats how the database last exited and what it last logged, for a one-line message.
pub(crate) fn format_failure(last_exit: Option<String>, log: &[String]) -> Option<String> {
    let exit = last_exit.map(|exit| format!("it last ended with {exit}"));
    let log = quote_log(log);
    let parts: Vec<String> = exit.into_iter().chain(log).collect();
    (!parts.is_empty()).then(|| parts.join("; "))
}

/// Returns the clients of the active connections to the database's port, which a drain waits for.
///
/// The daemon's own connections are excluded. It probes continuously, so with a slow database one
/// of them would always be open and the drain would never finish. So are those of the processes in
/// `ignored_trees` and of their descendants.
pub async fn active_clients(
    port: u16,
    ignored_trees: Vec<u32>,
) -> Result<Vec<std::net::SocketAddr>, Error> {
    let counted = files::run_blocking(move || {
        let clients = proc::connections(port, &[std::process::id()])?;
        if clients.is_empty() {
            return Ok(clients);
        }
        let mut ignored = proc::process_trees(&ignored_trees)?;
        ignored.push(std::process::id());
        proc::connections(port, &ignored)
    })
    .await;
    counted.map_err(|error| Error::Io(io_context("read", "/proc/net/tcp".as_ref())(error)))
}

#[cfg(test)]
mod tests {
    use std::os::fd::OwnedFd;

    use super::*;

    #[test]
    fn reused_pid_is_a_different_process() {
        let this_process = ProcessIdentity::from_pid(std::process::id()).unwrap();
        assert!(this_process.is_running());
        let earlier = ProcessIdentity {
            start_ticks: this_process.start_ticks - 1,
            ..this_process
        };
        assert!(!earlier.is_running());
    }

    #[tokio::test]
    async fn connection_of_a_child_process_is_ignored() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let client = std::net::TcpStream::connect(address).unwrap();
        let _served = listener.accept().unwrap();
        let _child = tokio::process::Command::new("sleep")
            .arg("60")
            .stdin(OwnedFd::from(client))
            .kill_on_drop(true)
            .spawn()
            .unwrap();
        let clients = active_clients(address.port(), vec![std::process::id()]).await;
        assert!(clients.unwrap().is_empty());
    }

    #[test]
    fn failure_has_no_colour_codes() {
        let log = ["\x1b[1;32mINFO\x1b[0m took [5ms]".to_owned()];
        assert_eq!(
            super::format_failure(None, &log).unwrap(),
            "last log lines: «INFO took [5ms]»"
        );
    }

    #[test]
    fn age_notice_precedes_only_a_log_with_content() {
        let log = with_age_notice(vec!["stopped".to_owned()]);
        assert_eq!(log, ["(may be from an earlier process)", "stopped"]);
        assert_eq!(quote_log(&with_age_notice(vec![String::new()])), None);
    }
}

//! The built-in supervisor (`aegis-updates run-database`), for a database that has no other process
//! manager.
//!
//! The supervisor is a separate process that outlives the daemon. It starts the database, records how it
//! exits, restarts it with a backoff and rotates its log. It only checks that the process is alive, not
//! that it is healthy. It delays a start while the database's data is missing (`data_guard`), or while a
//! former primary would overwrite its replicas' data (`leader_guard`).
//!
//! The daemon (`BuiltinManager`) sends the requests in `protocol` over a Unix socket (`socket`),
//! and `event_loop` handles them. `state` is persisted so that a new supervisor can adopt a
//! database that is still running.

mod allowlist;
mod backoff;
mod child;
mod data_guard;
mod discovery;
mod event_loop;
mod leader_guard;
pub(crate) mod log;
mod manager;
mod protocol;
mod reexec;
mod selection;
mod settings;
pub(crate) mod socket;
mod state;
mod state_file;

use std::fs::{File, Metadata, TryLockError};
use std::future::pending;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

use aegis_updates_host_os::files::{self, io_context};
use tokio::signal::unix::{Signal, SignalKind, signal};

pub use self::allowlist::write_allowlist;
pub use self::event_loop::SettingsLoader;
pub use self::leader_guard::AdapterLoader;
pub(crate) use self::leader_guard::{LeaderGuard, RoleRecorder};
pub use self::manager::BuiltinManager;
#[cfg(feature = "testing")]
pub use self::protocol::DesiredState;
pub(crate) use self::protocol::{ConfigComparison, Outcome, Request};
pub use self::protocol::{Reply, Status};
pub use self::settings::SupervisorSettings;

const DIRECTORY_CHECK_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Io(files::Error),
    #[error("another supervisor (run-database) is already running for this data directory")]
    AlreadyRunning,
}

/// Runs the supervisor until it receives SIGTERM or SIGINT, or `settings.data_dir` is removed. That is the
/// supervisor's own directory, which the messages here call the "data directory", and not the database's.
/// After an upgrade of aegis-updates, the event loop returns the path of the new binary, and this process
/// executes that binary instead of returning.
///
/// The database normally keeps running when the supervisor exits, and the next supervisor adopts it. The
/// exception is `settings.foreground`, for a supervisor that is a container's PID 1: a signal then stops
/// the database too.
///
/// `load_settings` reads the configuration file again, so that the supervisor can pick up changed settings.
/// `load_adapter` creates the database client with which `leader_guard` probes the peers.
pub async fn run(
    settings: SupervisorSettings,
    load_settings: SettingsLoader,
    load_adapter: AdapterLoader,
) -> Result<(), Error> {
    // Start a new session, so that signals to the parent's process group do not reach the supervisor. The
    // call fails if this process already leads its own group, which serves the same purpose.
    let _ = rustix::process::setsid();
    // Installing a handler keeps SIGHUP from terminating the process. The stream is never read.
    let _hangup = install_handler(SignalKind::hangup())?;
    let mut terminate = install_handler(SignalKind::terminate())?;
    let mut interrupt = install_handler(SignalKind::interrupt())?;
    let shutdown = async {
        tokio::select! {
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
        }
    };
    let directory = settings.data_dir.clone();
    let foreground = settings.foreground;
    let lock = lock(&directory)?;
    let (commands, inbox) = tokio::sync::mpsc::channel(16);
    let server = tokio::spawn(socket::serve(settings.data_dir.clone(), commands));
    let event_loop = event_loop::SupervisorLoop::resume(settings, load_settings, load_adapter)
        .await
        .map_err(Error::Io)?;
    let supervise = async {
        if foreground {
            event_loop.run(inbox, shutdown).await
        } else {
            tokio::select! {
                new_binary = event_loop.run(inbox, pending()) => new_binary,
                () = shutdown => None,
            }
        }
    };
    let new_binary = tokio::select! {
        new_binary = supervise => new_binary,
        () = wait_until_removed(&lock, &directory) => {
            tracing::warn!("the data directory was removed; this host has rejoined or left the cluster");
            None
        }
    };
    if let Some(program) = new_binary {
        tracing::info!("re-executing the supervisor with the newly installed aegis-updates binary");
        let error = reexec::exec(&program);
        // `exec` returns only on failure. This process then exits, and the daemon spawns a new
        // supervisor.
        tracing::error!(%error, program = %program.display(), "failed to re-execute the supervisor");
    }
    tracing::info!(database_runs_on = !foreground, "supervisor exiting");
    server.abort();
    Ok(())
}

fn install_handler(kind: SignalKind) -> Result<Signal, Error> {
    signal(kind)
        .map_err(io_context("install signal handlers in", Path::new("/")))
        .map_err(Error::Io)
}

/// Completes when the locked directory has been removed or replaced. A replacement could get its
/// own supervisor, and two supervisors would start two databases.
async fn wait_until_removed(lock: &File, directory: &Path) {
    let inode = |metadata: std::io::Result<Metadata>| metadata.ok().map(|it| it.ino());
    let locked_inode = inode(lock.metadata());
    while inode(tokio::fs::metadata(directory).await) == locked_inode {
        tokio::time::sleep(DIRECTORY_CHECK_INTERVAL).await;
    }
}

/// Takes the lock that allows only one supervisor for a directory. It locks the directory itself, because
/// creating a lock file would fail on a full disk.
fn lock(path: &Path) -> Result<File, Error> {
    let file = File::open(path)
        .map_err(io_context("open", path))
        .map_err(Error::Io)?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(TryLockError::WouldBlock) => Err(Error::AlreadyRunning),
        Err(TryLockError::Error(error)) => Err(Error::Io(io_context("lock", path)(error))),
    }
}

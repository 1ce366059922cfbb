//! The supervisor of a supervised database (`run-database`): a small process that starts the
//! database, writes down how it ended, starts it again, and outlives the daemon that started it.
//! It knows no cluster and judges no health: alive is enough for it.

mod backoff;
mod child;
mod keeper;
pub mod log;
mod note;
mod notebook;
mod renewal;
mod settings;
mod socket;
mod wire;

use std::fs::{File, Metadata, TryLockError};
use std::future::pending;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

pub use keeper::Read;
pub(crate) use log::open as open_log;
pub(crate) use note::Note;
pub use note::write_allowed;
pub use settings::Settings;
pub(crate) use socket::call;
use tokio::signal::unix::{SignalKind, signal};
#[cfg(feature = "testing")]
pub use wire::Desired;
pub use wire::{Configured, Outcome, Reply, Request, Status};

use super::files::{self, at};

const LOOK_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Io(files::Error),
    #[error("another supervisor (run-database) is already running for this data directory")]
    AlreadyRunning,
}

/// Runs until a signal. Unless `settings.foreground` says otherwise the database runs on, and whoever comes next finds it:
/// nothing that ends this program may end the database. `read` gives the settings anew for each planned start.
pub async fn run(settings: Settings, read: Read) -> Result<(), Error> {
    // A service manager or a shell may have made this process a leader already; that serves as well.
    let _ = rustix::process::setsid();
    let signals = |kind| {
        signal(kind)
            .map_err(|error| Error::Io(at("install signal handlers in", Path::new("/"))(error)))
    };
    // Listening is what keeps a hangup from ending this process; nobody reads it.
    let _hangup = signals(SignalKind::hangup())?;
    let mut terminate = signals(SignalKind::terminate())?;
    let mut interrupt = signals(SignalKind::interrupt())?;
    let told = async {
        tokio::select! {
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
        }
    };
    let (directory, foreground) = (settings.data_dir.clone(), settings.foreground);
    let lock = lock(&directory)?;
    let (commands, inbox) = tokio::sync::mpsc::channel(16);
    let server = tokio::spawn(socket::serve(settings.data_dir.clone(), commands));
    let keeper = keeper::Keeper::begin(settings, read)
        .await
        .map_err(Error::Io)?;
    let kept = async {
        match foreground {
            true => keeper.run(inbox, told).await,
            false => tokio::select! {
                newer = keeper.run(inbox, pending()) => newer,
                () = told => None,
            },
        }
    };
    let newer = tokio::select! {
        newer = kept => newer,
        () = removed(&lock, &directory) => {
            tracing::warn!("the data directory was removed; this host has rejoined or left the cluster");
            None
        }
    };
    if let Some(program) = newer {
        tracing::info!("re-executing the supervisor with the newly installed aegis-updates binary");
        let error = renewal::go_on_as(&program);
        // The daemon makes another.
        tracing::error!(%error, program = %program.display(), "failed to re-execute the supervisor");
    }
    tracing::info!(database_runs_on = !foreground, "supervisor exiting");
    server.abort();
    Ok(())
}

/// Until another directory, with another supervisor, may have taken its place: two would start two databases.
async fn removed(lock: &File, directory: &Path) {
    let inode = |metadata: std::io::Result<Metadata>| metadata.ok().map(|it| it.ino());
    let ours = inode(lock.metadata());
    while inode(tokio::fs::metadata(directory).await) == ours {
        tokio::time::sleep(LOOK_INTERVAL).await;
    }
}

/// The directory itself is locked: that needs no new file, which a full disk would refuse.
fn lock(path: &Path) -> Result<File, Error> {
    let file = File::open(path)
        .map_err(at("open", path))
        .map_err(Error::Io)?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(TryLockError::WouldBlock) => Err(Error::AlreadyRunning),
        Err(TryLockError::Error(error)) => Err(Error::Io(at("lock", path)(error))),
    }
}

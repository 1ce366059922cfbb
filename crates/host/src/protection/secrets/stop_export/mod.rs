//! Owns `stopped.json`, the export of the secrets that is made when systemd stops the database outside a
//! plan, for example at a reboot.
//!
//! A separate process writes the file (`exporter`). It must work without the daemon and without a quorum,
//! so it does not change the daemon's state. The daemon later handles the file in one of two ways:
//!
//! - If the holder has exited, `adopt` moves the content into the daemon's own export and state.
//! - If the stop was cancelled or left the holder running (*spared* it), `discard_if_spared`
//!   deletes it.

mod exporter;

use std::fs::File;
use std::path::{Path, PathBuf};
use std::time::Duration;

use aegis_updates_host_managers::OwningUnits;
use aegis_updates_host_os::files::{self, io_context};
use aegis_updates_host_os::{ProcessIdentity, run_blocking};
use aegis_updates_model::data::carry::Carry;
use aegis_updates_model::data::error::DataError;
use serde::{Deserialize, Serialize};

pub use self::exporter::{find_obstacle, is_planned, run};
use super::carried;
use super::encryption::ExportKey;
use crate::migration::StoredExport;
use crate::protection::launcher::Helper;
use crate::protection::runs::running_holder;
use crate::protection::state_file::StateGuard;

pub(crate) const FILE: &str = "stopped.json";
const LOCK_FILE: &str = "stopped.lock";
/// How long the holder gets to exit after an export, before `discard_if_spared` may delete that export.
const EXIT_WAIT: Duration = Duration::from_secs(15);

/// The content of `stopped.json`. Only `carried` is encrypted, so the daemon can adopt the file without the
/// key.
#[derive(Serialize, Deserialize)]
pub(crate) struct Stopped<T> {
    /// What was exported, what was lost, and which process had the secrets.
    pub carry: Carry,
    /// The exported secrets and settings, or `None` if there were none.
    pub carried: Option<T>,
}

pub(super) fn path(helper: &Helper) -> PathBuf {
    helper.directory.join(FILE)
}

async fn read(helper: &Helper) -> Result<Option<Stopped<StoredExport>>, DataError> {
    carried::read(&path(helper)).await
}

/// Takes the file lock that keeps the daemon from adopting or deleting the file during an export.
async fn lock(helper: &Helper) -> Result<File, DataError> {
    let directory = helper.directory.clone();
    Ok(run_blocking(move || lock_in(&directory)).await?)
}

/// Like `lock`, but blocking. `data_checks` is the directory that contains `stopped.json`.
pub(crate) fn lock_in(data_checks: &Path) -> Result<File, files::Error> {
    let path = data_checks.join(LOCK_FILE);
    let file = File::create(&path).and_then(|file| file.lock().map(|()| file));
    file.map_err(io_context("lock", &path))
}

/// Deletes the file, and any unfinished write of it.
pub(super) async fn discard(helper: &Helper) -> Result<(), DataError> {
    carried::remove(carried::with_unfinished(path(helper))).await
}

/// Returns the holder that `stopped.json` names, if the file exists and that process still runs.
async fn exported_process(helper: &Helper) -> Result<Option<ProcessIdentity>, DataError> {
    let stopped = read(helper).await?;
    Ok(stopped.and_then(|it| running_holder(&it.carry)))
}

/// Whether `stopped.json` exists and its holder has yet to exit.
pub(super) async fn is_stop_pending(helper: &Helper) -> Result<bool, DataError> {
    Ok(path(helper).exists() && exported_process(helper).await?.is_some())
}

/// Deletes `stopped.json` if its holder still runs `EXIT_WAIT` after the export, and systemd has no stop
/// queued for it. If the file stayed, a much later restart could import it, and bring back a secret that
/// was since changed or deleted.
pub(super) async fn discard_if_spared(helper: &Helper) -> Result<(), DataError> {
    let Ok(written) = path(helper).metadata().and_then(|it| it.modified()) else {
        return Ok(());
    };
    let _lock = lock(helper).await?;
    if let Some(process) = exported_process(helper).await?
        && !written.elapsed().is_ok_and(|it| it < EXIT_WAIT)
        && OwningUnits::is_spared(process.pid).await
        && process.is_running()
    {
        discard(helper).await?;
    }
    Ok(())
}

/// If the holder has exited, moves the content of `stopped.json` into the daemon's own export file and
/// state. `stopped.json` is deleted last, so this is safe to repeat after a crash.
pub(super) async fn adopt(
    helper: &Helper,
    key: ExportKey,
    state: &mut StateGuard<'_>,
) -> Result<(), DataError> {
    let files = carried::with_unfinished(path(helper));
    if !files.iter().any(|it| it.exists()) {
        return Ok(());
    }
    let _lock = lock(helper).await?;
    if let Some(Stopped { carry, carried }) = read(helper).await? {
        if running_holder(&carry).is_some() {
            return Ok(());
        }
        let encrypt = move || carried.map_or(Ok(None), |it| it.into_encrypted(&key));
        let encrypted = run_blocking(encrypt).await?;
        carried::write(helper, encrypted).await?;
        state.records.carry_mut().adopt(carry);
        state.persist().await?;
    }
    discard(helper).await
}

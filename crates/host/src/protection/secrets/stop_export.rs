//! Exports the database's secrets when systemd stops the database outside a plan, for example at a
//! reboot. Aegis keeps them in its *vault*, and forgets them when it restarts. The systemd unit that
//! the `stop_unit` module creates calls `run` in a separate process.
//!
//! That process must work without the daemon and without a quorum, and it does not change the daemon's
//! state. It writes its own file, `stopped.json`, with two parts: the encrypted secrets (`Carried`), and a
//! `Carry`, which records what was exported, what was lost, and which database process had the secrets (the
//! *holder*).
//!
//! The daemon later handles that file in one of two ways:
//!
//! - If the holder has exited, `adopt` moves the content into the daemon's own export and state.
//! - If the stop was cancelled or left the holder running (*spared* it), `discard_if_spared`
//!   deletes it.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::time::Duration;

use aegis_updates_host_database::aegis::{Aegis, Secrets};
use aegis_updates_host_managers::OwningUnits;
use aegis_updates_host_os::files::{self, io_context};
use aegis_updates_host_os::{Install, Launch, ProcessIdentity, json_file, proc, run_blocking};
use aegis_updates_model::data::carry::{Activity, Carry, ExportMode, MemoryState};
use aegis_updates_model::data::error::DataError;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, timeout};

use super::carried::{self, Carried, Login, read_vault};
use super::encryption::ExportKey;
use super::{memory_in, volatile};
use crate::helper::file_jobs::Location;
use crate::migration::StoredExport;
use crate::protection::catalog::Catalog;
use crate::protection::launcher::Helper;
use crate::protection::runs::{run_of, running_holder};
use crate::protection::state::State;
use crate::protection::state_file::StateGuard;

pub(crate) const FILE: &str = "stopped.json";
const LOCK_FILE: &str = "stopped.lock";
/// How long the count of a database without a data directory may take.
const COUNT_TIMEOUT: Duration = Duration::from_secs(3);
/// How long to wait for the local applications that use the database to stop. It leaves time for an
/// export within `stop_unit::TIME_LIMIT`.
const CLIENT_STOP_WAIT: Duration = Duration::from_secs(15);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The time between the two exports that show whether clients are changing secrets.
const QUIET_PERIOD: Duration = Duration::from_millis(500);
/// An export is repeated if a client changed a secret while it ran. The repeats end after this time.
const REPEAT_PERIOD: Duration = Duration::from_secs(2);
/// How long the holder gets to exit after an export, before `discard_if_spared` may delete that export.
const EXIT_WAIT: Duration = Duration::from_secs(15);

/// The content of `stopped.json`. Only `carried` is encrypted, so the daemon can adopt the file without the
/// key.
#[derive(Serialize, Deserialize)]
pub(crate) struct Stopped<T> {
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

/// Whether a plan is restarting the database. The plan then exports the secrets itself.
pub async fn is_planned(helper: &Helper) -> bool {
    State::load(helper)
        .await
        .is_ok_and(|it| it.records.restart().is_some())
}

/// Describes, for a warning to the operator, what an export would lack if it ran now. Returns `None` if it
/// would be complete.
pub async fn find_obstacle(aegis: &Aegis, helper: &Helper) -> Option<String> {
    let state = State::load(helper).await;
    // If an earlier export still awaits its import and its encryption key is lost, new secrets cannot be
    // added to it. Nor may it be overwritten, because its secrets are still needed.
    if state.is_ok_and(|it| it.records.carry().is_import_due())
        && let Err(why @ DataError::ExportKeyLost { .. }) = Carried::read(helper).await
    {
        return Some(format!("new secrets while {why}"));
    }
    // `left` lists what an export would leave behind, such as encryption keys that the vault never reveals.
    match read_vault(aegis, ExportMode::Probe, Login::Repeat).await {
        Ok((_, left)) => Some(format!(
            "what cannot be exported from the {}",
            left.first()?
        )),
        // The database has no vault.
        Err(DataError::NotCountable) => None,
        Err(why) => Some(format!("the secrets, which cannot be exported: {why}")),
    }
}

/// Exports the secrets if the database runs and systemd is about to stop it. Some of its file access blocks
/// the thread briefly.
///
/// Clients can still change secrets, so this function exports several times:
///
/// 1. If local applications that use the database are still stopping, export, and then wait for them.
/// 2. Export the secrets as those applications have left them.
/// 3. Unless the wait timed out, export again after `QUIET_PERIOD`, to see whether anything changed.
/// 4. While the vault changes during each export, repeat the export, for up to `REPEAT_PERIOD`.
///
/// If the export fails, the daemon reports the loss as it does after a crash.
pub async fn run(catalog: &Catalog, install: &Install, port: u16) -> Result<(), DataError> {
    let process = proc::find_database(install, port).and_then(ProcessIdentity::from_pid);
    let Some((process, launch)) = process.and_then(|it| Some((it, Launch::from_pid(it.pid)?)))
    else {
        return Ok(());
    };
    // systemd has no stop queued for the database, so the secrets are not about to be lost.
    if OwningUnits::is_spared(process.pid).await {
        return Ok(());
    }
    let key = ExportKey::of(&catalog.helper.directory, install);
    let deadline = Instant::now() + CLIENT_STOP_WAIT;
    let has_clients = async || {
        let found = async { OwningUnits::of(process.pid)?.has_stopping_clients().await };
        found.await.unwrap_or(false)
    };
    // An application may change secrets as it stops. systemd stops the database only after its
    // applications, so this wait does not delay a shutdown. The export before the wait remains if the
    // later ones fail.
    if has_clients().await {
        export(catalog, &key, process, &launch, None).await?;
        while Instant::now() < deadline && has_clients().await {
            sleep(POLL_INTERVAL).await;
        }
    }
    let is_overdue = Instant::now() >= deadline;
    let mut last = export(catalog, &key, process, &launch, None).await?;
    if !is_overdue {
        sleep(QUIET_PERIOD).await;
        last = export(catalog, &key, process, &launch, Some(&last.secrets)).await?;
    }
    // A change during an export would be lost, or at least be reported as a possible loss.
    let deadline = Instant::now() + REPEAT_PERIOD;
    while last.is_outdated && Instant::now() < deadline {
        last = export(catalog, &key, process, &launch, None).await?;
    }
    Ok(())
}

/// The result of one export.
struct Attempt {
    secrets: Secrets,
    /// A client changed the vault before the export was on disk.
    is_outdated: bool,
}

/// Reads the secrets from `process` once, and writes `stopped.json`. `earlier` are the secrets that the
/// previous attempt read. If they are unchanged, the `Carry` records that clients were quiet, which is
/// evidence that the export is complete.
async fn export(
    catalog: &Catalog,
    key: &ExportKey,
    process: ProcessIdentity,
    launch: &Launch,
    earlier: Option<&Secrets>,
) -> Result<Attempt, DataError> {
    let Catalog {
        adapter,
        data_dir,
        helper,
    } = catalog;
    let (aegis, _lock) = (adapter.as_aegis()?, lock(helper).await?);
    // A new export builds on the previous one. That is `stopped.json` if the daemon has not adopted it yet,
    // and otherwise the daemon's own export and state.
    let (mut carry, carried) = match read(helper).await? {
        Some(stopped) => (stopped.carry, Carried::open(stopped.carried).await),
        None => {
            let mut carry = State::load(helper).await?.records.carry().clone();
            // The daemon's state already lists the losses of earlier exits. If this copy kept them, the
            // daemon would report them twice after adopting it.
            carry.clear_losses();
            (carry, Carried::read(helper).await)
        }
    };
    let directory = Location::find(adapter, data_dir.as_ref(), Some(launch), &helper.directory)
        .map(|it| it.path);
    let has_exited = || DataError::failed("the database exited during the export");
    let run = Some(run_of(process).ok_or_else(has_exited)?);
    let memory = directory.as_deref().and_then(|it| memory_in(it, run).ok());
    // `memory` has the time at which the vault's file was last written, which later shows whether a
    // secret changed after the export. Without that time, the daemon reports that the export may be
    // incomplete.
    let memory = memory.unwrap_or(MemoryState::without_files(run));
    // If the previous export came from an earlier database process, record that process's exit and the data
    // that was lost with it.
    carry.note_unplanned_exit(memory, None, &adapter.models_in_memory());
    let mode = carry.export_mode();
    // If the database reads its secrets back from its own files, export only the settings of its
    // *shield*, the request filter, which it also forgets at a restart.
    let keeps_secrets = aegis.keeps_secrets(launch, directory.as_deref()).await;
    let vault: (Secrets, _) = match keeps_secrets {
        true => Default::default(),
        false => read_vault(aegis, mode, Login::Reuse).await?,
    };
    let secrets = Secrets(vault.0.0.clone());
    let carried = Carried::or_obsolete(carried, &carry, &vault.1)?;
    let (carried, exported) = carried.renew(aegis, vault, mode, &carry).await?;
    let activity = match earlier.is_some_and(|it| it.0 == secrets.0) {
        true => Activity::Quiet,
        false => Activity::Busy,
    };
    carry.record_stop_export(&exported, memory, activity)?;
    // Without a data directory, the stop erases every record. Note which kinds of data had any, so
    // that the daemon can report them.
    if directory.is_none()
        && let Ok(Some(models)) = timeout(COUNT_TIMEOUT, volatile::models(adapter, launch)).await
    {
        carry.record_volatile(models)?;
    }
    // If the process has exited, the responses may have come from a new process with an empty vault.
    // They must not replace a good export.
    if !process.is_running() {
        return Err(has_exited());
    }
    let carried = carried.encrypt(key)?;
    json_file::write(&path(helper), &Stopped { carry, carried })?;
    let afterwards = directory.as_deref().and_then(|it| memory_in(it, run).ok());
    let has_changed = afterwards.is_some_and(|it| it.written_unix_ms != memory.written_unix_ms);
    Ok(Attempt {
        secrets,
        is_outdated: has_changed && !keeps_secrets,
    })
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

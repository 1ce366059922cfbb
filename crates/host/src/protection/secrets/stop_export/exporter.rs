//! Exports the database's secrets while systemd is stopping it outside a plan, for example at a reboot.
//!
//! The systemd unit from `stop_unit` calls `run` in a separate process, which writes only `stopped.json`.
//! That file has the encrypted secrets (`Carried`), and a `Carry` that records what was exported, what was
//! lost, and which process had the secrets. Unlike in a plan, clients are not shut out during this export.

use std::path::Path;
use std::time::Duration;

use aegis_updates_host_database::aegis::{Aegis, Secrets};
use aegis_updates_host_managers::OwningUnits;
use aegis_updates_host_os::{Install, Launch, ProcessIdentity, json_file, proc};
use aegis_updates_model::data::carry::{Activity, Carry, ExportMode, MemoryState, Run};
use aegis_updates_model::data::error::DataError;
use tokio::time::{Instant, sleep, timeout};

use super::{Stopped, lock, path, read};
use crate::helper::file_jobs::Location;
use crate::protection::catalog::Catalog;
use crate::protection::launcher::Helper;
use crate::protection::runs::run_of;
use crate::protection::secrets::carried::Carried;
use crate::protection::secrets::encryption::ExportKey;
use crate::protection::secrets::vault::{Login, VaultContent, read_vault};
use crate::protection::secrets::{memory_in, volatile};
use crate::protection::state::State;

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
    match read_vault(aegis, ExportMode::Probe, Login::Repeat).await {
        Ok(vault) => {
            let first = vault.unexportable.first();
            first.map(|loss| format!("what cannot be exported from the {loss}"))
        }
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
    let Some((process, launch)) = find_running_database(install, port) else {
        return Ok(());
    };
    // systemd has no stop queued for the database, so the secrets are not about to be lost.
    if OwningUnits::is_spared(process.pid).await {
        return Ok(());
    }
    let exporter = Exporter {
        catalog,
        key: ExportKey::of(&catalog.helper.directory, install),
        process,
        launch,
    };

    // An application may change secrets as it stops. systemd stops the database only after its
    // applications, so this wait does not delay a shutdown. The export before the wait remains if the
    // later ones fail.
    let clients_deadline = Instant::now() + CLIENT_STOP_WAIT;
    if has_stopping_clients(process).await {
        exporter.export(None).await?;
        while Instant::now() < clients_deadline && has_stopping_clients(process).await {
            sleep(POLL_INTERVAL).await;
        }
    }
    let has_wait_timed_out = Instant::now() >= clients_deadline;
    let mut last = exporter.export(None).await?;
    if !has_wait_timed_out {
        sleep(QUIET_PERIOD).await;
        last = exporter.export(Some(&last.secrets)).await?;
    }
    // A change during an export would be lost, or at least be reported as a possible loss.
    let repeat_deadline = Instant::now() + REPEAT_PERIOD;
    while last.is_outdated && Instant::now() < repeat_deadline {
        last = exporter.export(None).await?;
    }
    Ok(())
}

fn find_running_database(install: &Install, port: u16) -> Option<(ProcessIdentity, Launch)> {
    let process = ProcessIdentity::from_pid(proc::find_database(install, port)?)?;
    Some((process, Launch::from_pid(process.pid)?))
}

/// Whether local applications that use the database are still stopping. False if that is unknown.
async fn has_stopping_clients(process: ProcessIdentity) -> bool {
    let Ok(units) = OwningUnits::of(process.pid) else {
        return false;
    };
    units.has_stopping_clients().await.unwrap_or(false)
}

/// Exports the secrets of one database process.
struct Exporter<'a> {
    catalog: &'a Catalog,
    key: ExportKey,
    process: ProcessIdentity,
    launch: Launch,
}

/// The result of one export.
struct Attempt {
    secrets: Secrets,
    /// A client changed the vault before the export was on disk.
    is_outdated: bool,
}

impl Exporter<'_> {
    /// Reads the secrets once, and writes `stopped.json`. If they equal those that the previous attempt
    /// read (`last_read`), the `Carry` records that clients were quiet, which is evidence that the export
    /// is complete.
    async fn export(&self, last_read: Option<&Secrets>) -> Result<Attempt, DataError> {
        let Catalog {
            adapter,
            data_dir,
            helper,
        } = self.catalog;
        let aegis = adapter.as_aegis()?;
        let _lock = lock(helper).await?;
        let (mut carry, earlier) = read_earlier_export(helper).await?;
        let location = Location::find(
            adapter,
            data_dir.as_ref(),
            Some(&self.launch),
            &helper.directory,
        );
        let directory = location.as_ref().map(|it| it.path.as_path());
        let has_exited = || DataError::failed("the database exited during the export");
        let run = run_of(self.process).ok_or_else(has_exited)?;
        // Note the write time before reading the secrets, so that a change during the export shows. If it is
        // unknown, the daemon reports that the export may be incomplete.
        let before = vault_times(directory, run).unwrap_or(MemoryState::without_files(Some(run)));
        // If the earlier export came from another process, record its exit and the data lost with it.
        carry.note_unplanned_exit(before, None, &adapter.models_in_memory());

        // If the earlier export still awaits its import, this one adds to it instead of replacing it.
        let mode = carry.export_mode();
        // If the database reads its secrets back from its own files, export only the settings of its
        // request filter, which it also forgets at a restart.
        let keeps_secrets = aegis.keeps_secrets(&self.launch, directory).await;
        let vault = if keeps_secrets {
            VaultContent::default()
        } else {
            read_vault(aegis, mode, Login::Reuse).await?
        };
        let secrets = Secrets(vault.secrets.0.clone());
        let earlier = Carried::or_obsolete(earlier, &carry, &vault.unexportable)?;
        let (carried, exported) = earlier.renew(aegis, vault, mode, &carry).await?;
        let activity = match last_read {
            Some(last_read) if last_read.0 == secrets.0 => Activity::Quiet,
            _ => Activity::Busy,
        };
        carry.record_stop_export(&exported, before, activity)?;
        if directory.is_none() {
            self.record_volatile_models(&mut carry).await?;
        }

        // If the process has exited, the responses may have come from a new process with an empty vault.
        // They must not replace a good export.
        if !self.process.is_running() {
            return Err(has_exited());
        }
        let carried = carried.encrypt(&self.key)?;
        json_file::write(&path(helper), &Stopped { carry, carried })?;
        let after = vault_times(directory, run);
        let has_changed = after.is_some_and(|it| it.written_unix_ms != before.written_unix_ms);
        Ok(Attempt {
            secrets,
            is_outdated: has_changed && !keeps_secrets,
        })
    }

    /// Without a data directory, the stop erases every record. Notes which models have any, so that the
    /// daemon can report them.
    async fn record_volatile_models(&self, carry: &mut Carry) -> Result<(), DataError> {
        let count = volatile::models(&self.catalog.adapter, &self.launch);
        if let Ok(Some(models)) = timeout(COUNT_TIMEOUT, count).await {
            carry.record_volatile(models)?;
        }
        Ok(())
    }
}

/// Returns the export on which a new one builds. That is `stopped.json` if the daemon has not adopted it
/// yet, and otherwise the daemon's own export and state. The inner error is that of reading the secrets,
/// which `Carried::or_obsolete` drops if only their key is lost and they are no longer needed.
async fn read_earlier_export(
    helper: &Helper,
) -> Result<(Carry, Result<Carried, DataError>), DataError> {
    if let Some(stopped) = read(helper).await? {
        return Ok((stopped.carry, Carried::open(stopped.carried).await));
    }
    let mut carry = State::load(helper).await?.records.carry().clone();
    // The daemon's state already lists the losses of earlier exits. If this copy kept them, the daemon would
    // report them twice after adopting it.
    carry.clear_losses();
    Ok((carry, Carried::read(helper).await))
}

/// Returns when the vault's files were last written, which later shows whether a secret changed after the
/// export. Returns `None` if there is no data directory, or if it cannot be read.
fn vault_times(directory: Option<&Path>, run: Run) -> Option<MemoryState> {
    memory_in(directory?, Some(run)).ok()
}

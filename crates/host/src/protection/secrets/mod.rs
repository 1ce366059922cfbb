//! Preserves two things that Aegis forgets at a restart: the secrets in its vault, and the settings of its
//! request filter, the *shield*. The host *exports* them to an encrypted file, and *imports* them into the
//! next process. The `Carry`, a record in the host's state, notes what was exported. It also notes whether
//! the import is *due*: the process that had the secrets has exited, and they are not yet restored.
//!
//! The secrets are exported at three moments, and at no other:
//!
//! - A plan has shut clients out, and is about to stop the database. It calls `Secrets::export`.
//! - An operator drains the node, which also calls `Secrets::export`. The export is *renewed* (made
//!   again) if the vault changes during that drain, or while a plan keeps the export on disk.
//! - systemd is about to stop the database outside a plan. The *stop unit*, an extra systemd unit, then
//!   writes a separate file, the *stop export* (`stop_export`).
//!
//! Every export needs the setting `database.carry_secrets`, a login and an unsealed vault. (A *sealed*
//! vault returns no secret until an operator enters its passphrase.) The stop export also needs
//! `database.export_at_shutdown`, and omits secrets that Aegis keeps in its own files.
//!
//! A crash, a SIGKILL and `pm2 restart` export nothing. The next process then gets the last export, if that
//! file still exists, and any loss is reported. During a plan, `procedure::verify` starts the import.
//! Outside a plan, the `upkeep` module does.

pub(crate) mod carried;
pub(crate) mod encryption;
mod login_watch;
pub(crate) mod names;
pub(crate) mod stop_export;
pub(crate) mod stop_unit;
mod upkeep;
pub(crate) mod volatile;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use aegis_updates_host_database::aegis;
use aegis_updates_host_database::aegis::ImportProgress;
use aegis_updates_host_os::{MutexExt as _, ProcessIdentity, files, run_blocking, unix_ms};
use aegis_updates_model::data::carry::{
    AWAITS_UNSEALING, Export, ExportMode, Exported, MemoryState, Run,
};
use aegis_updates_model::data::error::DataError;
use aegis_updates_model::data::status::DataStatus;
use aegis_updates_model::fleet::problem::{HostProblem, ProblemKind};

use self::carried::{Carried, Login, keep_replaced, paths, probe, read_vault, replaced_problem};
use self::encryption::ExportKey;
use self::login_watch::LoginWatch;
use self::names::LostNames;
use self::stop_unit::StopUnit;
pub(super) use self::upkeep::SecretsUpkeep;
use super::launcher::Helper;
use super::live_files::inspector;
use super::runs::{run_of, running_holder};
use super::site::Site;
use super::state::State;
use super::state_file::{StateFile, StateGuard};

/// The file that records which secrets were already imported into the running process. A repeated
/// import skips those, so it does not bring back a secret that a client has deleted since.
const PROGRESS_FILE: &str = "imported";

/// Owns the export's files and the stop unit.
pub struct Secrets {
    site: Arc<Site>,
    state_file: Arc<StateFile>,
    /// Set if the secrets may also be written when systemd stops the database.
    stop_unit: Option<StopUnit>,
    /// Why the last import, or the last takeover of a stop export, failed. An import that was only
    /// interrupted is not recorded here.
    last_refusal: Mutex<Option<DataError>>,
    /// Set by `check_key` if the key that decrypts the export is lost.
    lost_key: Mutex<Option<DataError>>,
    /// The names of the secrets that a restart has lost, for `doctor`.
    lost_names: LostNames,
    /// Notices if the database stops accepting the login that an export needs.
    login: LoginWatch,
}

impl Secrets {
    pub(super) fn new(
        site: Arc<Site>,
        state_file: Arc<StateFile>,
        stop_unit: Option<StopUnit>,
    ) -> Self {
        Self {
            site,
            state_file,
            stop_unit,
            last_refusal: Mutex::default(),
            lost_key: Mutex::default(),
            lost_names: LostNames::default(),
            login: LoginWatch::default(),
        }
    }

    fn key(&self) -> ExportKey {
        ExportKey::of(&self.site.helper.directory, &self.site.install)
    }

    pub(super) const fn exports_at_shutdown(&self) -> bool {
        self.stop_unit.is_some()
    }

    /// Writes the running database's secrets and settings to the export file. Returns what was
    /// exported, and what could not be. `ExportMode::Probe` returns the same report without writing
    /// anything. Implements `DataHost::export`.
    pub(super) async fn export(
        &self,
        state: &StateGuard<'_>,
        mode: ExportMode,
    ) -> Result<Exported, DataError> {
        if !self.site.carries_secrets {
            return Err(DataError::unavailable("`database.carry_secrets` is off"));
        }
        let aegis = self.site.adapter.as_aegis()?;
        let helper = &self.site.helper;
        // A fence (firewall rules that shut clients out) means that a plan is about to stop the
        // database. This export covers that stop, so the stop unit must not make a second one.
        if let Some(unit) = &self.stop_unit
            && self.site.control().fence().is_some()
        {
            unit.disarm();
        }
        // A stop export that exists now is older than this export, and is deleted at the end. One that the
        // stop unit writes while this function runs is newer, and must stay.
        let replaces_stop_export = stop_export::path(helper).exists();
        let carry = state.records.carry();
        // An export normally logs in again, to prove that the import will be able to log in too. A renewal,
        // which replaces an existing export while no restart is in progress, reuses the session instead,
        // because renewals can be frequent and Aegis limits the rate of logins.
        let is_renewal = mode == ExportMode::Replace
            && state.records.restart().is_none()
            && !carry.export().is_empty();
        let login = match is_renewal {
            true => Login::Reuse,
            false => Login::Repeat,
        };
        let vault = read_vault(aegis, mode, login).await?;
        // Read the earlier export, which may hold secrets that the vault cannot supply now: their import is
        // still due, or the vault has refused to return its secrets (`vault.1` lists such losses). If such
        // an export cannot be decrypted because its key is lost, leave the file untouched and report its
        // secrets as unreadable. An undecryptable export that is no longer needed counts as empty.
        let earlier = Carried::read(helper).await;
        let earlier = match Carried::or_obsolete(earlier, carry, &vault.1) {
            Err(why @ DataError::ExportKeyLost { .. }) => {
                return Ok(carried::undecryptable(carry, mode, why));
            }
            earlier => earlier?,
        };
        if mode == ExportMode::Probe {
            return Ok(probe(aegis, vault).await);
        }
        let (carried, exported) = earlier.renew(aegis, vault, mode, carry).await?;
        // If the process has exited meanwhile, the data above may have come from a new process with an
        // empty vault, and must not replace a good export.
        if !state.running().is_some_and(ProcessIdentity::is_running) {
            return Err(DataError::failed("the database exited during the export"));
        }
        let key = self.key();
        let encrypted = run_blocking(move || carried.encrypt(&key)).await?;
        carried::write(helper, encrypted).await?;
        if replaces_stop_export {
            stop_export::discard(helper).await?;
        }
        Ok(exported)
    }

    /// Imports the export into the running database, and returns what was imported. `parts` selects the
    /// secrets, the shield's settings or both. Implements `DataHost::import`.
    pub(super) async fn import(
        &self,
        state: &StateGuard<'_>,
        mut parts: Export,
    ) -> Result<Export, DataError> {
        tracing::info!("importing what a restart forgot");
        let aegis = self.site.adapter.as_aegis()?;
        let carried = Carried::read(&self.site.helper).await?;
        let mut imported = Ok(());
        if parts.secrets > 0 {
            let control = self.site.control();
            let fence = control.fence();
            // Whether the same firewall rules (`fence`) have shut clients out since the import began. If
            // so, no client can have changed a secret.
            let is_fenced = || fence.is_some() && control.fence() == fence;
            let mut progress = self.import_progress(state).await;
            let import = aegis.import_secrets(&carried.secrets, &mut progress, is_fenced);
            imported = match import.await {
                // The export came from the stop unit, as at a reboot, so clients were not shut out and may
                // have set a secret before its import. The client's value stays in the vault, and the
                // exported value (`replaced`) is saved to a file for an operator.
                Ok(replaced) if state.records.carry().is_from_stop() => {
                    let values = [&carried.replaced, &replaced];
                    keep_replaced(&self.site.helper, &self.key(), values).await
                }
                result => result.map(drop),
            };
            // Record the result now, because the leader must learn of a sealed vault before it updates
            // the next node.
            self.record_import_result(&imported);
            // An error normally ends the import here. The exception is a sealed vault during a planned
            // restart, because the node may serve clients again before the vault is unsealed. The shield's
            // settings are then still imported, and the last line returns the error.
            if imported != Err(DataError::sealed()) || state.records.restart().is_none() {
                imported.clone()?;
            }
            parts.secrets = carried.secrets.0.len() as u64;
        }
        parts.has_settings &= !carried.shield.is_default();
        if parts.has_settings
            && let Err(why) = aegis.import_shield(carried.shield, unix_ms()).await
        {
            // A later attempt may succeed after an interruption or a failed login. Any other error is a
            // refusal of the settings, which are then left out of the result.
            if why.is_interruption() || why.is_login() {
                return Err(why);
            }
            tracing::warn!(%why, "the database refuses the shield's settings");
            parts.has_settings = false;
        }
        imported.map(|()| parts)
    }

    /// Returns the record of what earlier attempts have imported into the running process. The record
    /// is a file, so it survives a restart of the daemon.
    async fn import_progress(&self, state: &StateGuard<'_>) -> ImportProgress {
        let Some(run) = state.running().and_then(run_of) else {
            return ImportProgress::default();
        };
        let path = self.site.helper.directory.join(PROGRESS_FILE);
        let opened = run_blocking(move || ImportProgress::open(&path, run)).await;
        opened.unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot record the progress of the import");
            ImportProgress::default()
        })
    }

    pub(super) async fn delete_export(&self) -> Result<(), DataError> {
        let progress = self.site.helper.directory.join(PROGRESS_FILE);
        if progress.exists() {
            run_blocking(move || files::remove_durably(&progress)).await?;
        }
        carried::remove(paths(&self.site.helper)).await
    }

    /// If there is a stop export and the process that it came from has exited, moves it into the daemon's
    /// own export file, from which it is later imported. A failure is remembered for `import_problem`.
    pub(super) async fn adopt_stop_export(
        &self,
        state: &mut StateGuard<'_>,
    ) -> Result<(), DataError> {
        let adopted = stop_export::adopt(&self.site.helper, self.key(), state).await;
        adopted.inspect_err(|why| *self.last_refusal.locked() = Some(why.clone()))
    }

    /// Remembers a refused import for `import_problem`. A success or a temporary error clears it.
    fn record_import_result(&self, result: &Result<(), DataError>) {
        let refusal = result.as_ref().err().filter(|why| !why.is_interruption());
        *self.last_refusal.locked() = refusal.cloned();
    }

    /// Refreshes the three results that `aegis-updates status` reports: whether the export's key is lost
    /// (`lost_key`), whether the names of lost secrets are on record (`lost_names`), and whether the
    /// database refuses the login (`login`). An operator thus learns of a lost key before an import needs
    /// it.
    async fn check_key(&self) {
        let failure = Carried::read(&self.site.helper).await.err();
        let lost_key = failure.filter(|why| matches!(why, DataError::ExportKeyLost { .. }));
        *self.lost_key.locked() = lost_key;
        self.lost_names.refresh(&self.site.helper).await;
        let state = self.state_file.published();
        let carry = state
            .as_ref()
            .and_then(|it| it.records.carry_between_restarts());
        self.login.refresh(&self.site, carry);
    }

    pub(super) fn add_status(&self, status: &mut DataStatus) {
        status.lists_lost_secrets = self.lost_names.exist();
        status.is_export_login_refused = self.login.is_refused();
    }

    pub(crate) fn lost_key_problem(&self) -> Option<HostProblem> {
        let why = self.lost_key.locked().clone()?;
        Some(HostProblem {
            kind: ProblemKind::ExportKeyLost,
            text: carried::lost_key_problem(&self.site.helper, &why)?,
        })
    }

    /// Describes why an import that is due has failed. If none has, describes any exported secrets that
    /// were not imported because an application had already set newer values.
    pub(crate) fn import_problem(&self) -> Option<String> {
        match self.import_refusal() {
            Some(why) if why == DataError::sealed() => Some(AWAITS_UNSEALING.to_owned()),
            Some(why) => Some(format!(
                "the secrets from before a restart cannot be imported: {why}"
            )),
            None => replaced_problem(&self.site.helper),
        }
    }

    /// Returns a warning while an import is due after a restart outside a plan. Such a restart does not
    /// shut clients out, so they can request a secret before it is imported.
    pub(crate) fn describe_due_import(&self) -> Option<String> {
        let state = self.state_file.published()?;
        let carry = state.records.carry_between_restarts()?;
        let is_due = carry.is_import_due() && carry.export().secrets > 0;
        is_due.then(|| {
            "the daemon is importing the secrets from before a restart. Until it has finished, clients get \
             404 for some of them"
                .to_owned()
        })
    }

    pub(crate) fn awaits_unsealing(&self) -> bool {
        self.import_refusal() == Some(DataError::sealed())
    }

    /// Returns why the last import failed, but only while secrets still await an import, either in the
    /// export file or in a stop export.
    fn import_refusal(&self) -> Option<DataError> {
        let why = self.last_refusal.locked().clone()?;
        let state = self.state_file.published()?;
        let carry = state.records.carry_between_restarts()?;
        let is_due = carry.is_import_due() && carry.export().secrets > 0;
        (is_due || stop_export::path(&self.site.helper).exists()).then_some(why)
    }

    /// Whether an import is worth trying: the database is healthy and, if a sealed vault failed the last
    /// import, no longer reports its vault as sealed.
    async fn can_import(&self) -> bool {
        if !self.site.adapter.health().await.healthy {
            return false;
        }
        let was_sealed = *self.last_refusal.locked() == Some(DataError::sealed());
        match self.site.adapter.as_aegis() {
            Ok(aegis) if was_sealed => !aegis.vault_status().await.is_ok_and(|it| it.sealed),
            _ => true,
        }
    }
}

/// Returns a message for `doctor` if an export exists whose import is due although no planned restart is in
/// progress, or if the host's state cannot be read. Any other export is a normal part of a plan or a drain,
/// and the daemon deletes it afterwards.
pub async fn remaining_export(helper: &Helper) -> Option<String> {
    let path = paths(helper).into_iter().find(|path| path.exists())?;
    let records = State::load(helper).await.ok().map(|it| it.records);
    let is_overdue = records.is_none_or(|it| it.carry().is_import_due() && it.restart().is_none());
    is_overdue.then(|| {
        format!(
            "{} holds secrets or shield settings that are not imported yet. The daemon imports them once the \
             database runs, accepts the login and has an unsealed vault, and the export's key is in place",
            path.display()
        )
    })
}

/// Returns the path of an export that may hold the only copy of some secrets. A stop export always counts.
/// The daemon's own export counts unless the host's state shows that a running process has its secrets.
pub async fn unimported_export(helper: &Helper) -> Option<PathBuf> {
    let from_stop = stop_export::path(helper);
    if from_stop.exists() {
        return Some(from_stop);
    }
    let path = paths(helper).into_iter().find(|path| path.exists())?;
    let records = State::load(helper).await.ok().map(|it| it.records);
    let is_imported = records
        .is_some_and(|it| !it.carry().is_import_due() && running_holder(it.carry()).is_some());
    (!is_imported).then_some(path)
}

/// Returns when the vault's files were last written with secrets in them.
fn vault_written_in(data_dir: &Path) -> io::Result<Option<u64>> {
    aegis::written_unix_ms(inspector(data_dir)?)
}

/// Returns when a database process last wrote the vault's files in `data_dir`, either with secrets or as an
/// empty vault. Callers use these times to tell whether the secrets have changed since an export. `run`
/// identifies the running process, and is only copied into the result. Fails if the daemon's systemd
/// sandbox hides the directory.
pub(super) fn memory_in(data_dir: &Path, run: Option<Run>) -> io::Result<MemoryState> {
    let inspect = inspector(data_dir)?;
    Ok(MemoryState {
        run,
        written_unix_ms: aegis::written_unix_ms(&inspect)?,
        emptied_unix_ms: aegis::emptied_unix_ms(&inspect)?.filter(is_witnessed),
    })
}

/// Whether this daemon was already running at `at_unix_ms`, the time at which the vault's file was emptied.
/// If not, the daemon cannot know which database process emptied the file, so `memory_in` ignores that
/// time.
pub(super) fn is_witnessed(at_unix_ms: &u64) -> bool {
    let own = ProcessIdentity::from_pid(std::process::id()).and_then(run_of);
    own.is_some_and(|it| it.started_unix_ms <= *at_unix_ms)
}

#[cfg(test)]
mod tests {
    use std::fs::{self, File};
    use std::time::{Duration, UNIX_EPOCH};

    use super::*;

    #[test]
    fn vault_that_was_emptied_before_the_daemon_started_is_no_evidence() {
        let directory = tempfile::tempdir().unwrap();
        fs::create_dir(directory.path().join("vault")).unwrap();
        let file = File::create(directory.path().join("vault/vault.dat")).unwrap();
        file.set_len(42).unwrap();
        let now = UNIX_EPOCH + Duration::from_millis(unix_ms());
        let day = Duration::from_secs(86_400);
        for (emptied, is_evidence) in [(now - day, false), (now + day, true)] {
            file.set_modified(emptied).unwrap();
            let memory = memory_in(directory.path(), None).unwrap();
            assert_eq!(memory.emptied_unix_ms.is_some(), is_evidence);
        }
    }
}

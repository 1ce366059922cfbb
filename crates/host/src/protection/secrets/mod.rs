//! Preserves two things that Aegis forgets at a restart: the secrets in its vault, and the settings of its
//! request filter, the *shield*. The host exports them to an encrypted file, and imports them into the
//! next process. The `Carry`, a record in the host's state, notes what was exported. It also notes whether
//! the import is *due*: the process that had the secrets has exited, and they are not yet restored.
//!
//! Apart from a backup, the secrets are exported at three moments:
//!
//! - A plan has shut clients out, and is about to stop the database (`export`).
//! - An operator drains the node (`export`). The export is renewed if the vault changes during that drain,
//!   or while a plan keeps the export on disk.
//! - systemd is about to stop the database outside a plan. An extra systemd unit (`stop_unit`) then writes a
//!   separate file (`stop_export`).
//!
//! Every export needs the setting `database.carry_secrets`, a login and an unsealed vault. (A *sealed*
//! vault returns no secret until an operator enters its passphrase.) The stop export also needs
//! `database.export_at_shutdown`, and omits secrets that Aegis keeps in its own files.
//!
//! A crash, a SIGKILL and `pm2 restart` export nothing. The next process then gets the last export, if that
//! file still exists, and any loss is reported. During a plan, `procedure::verify` starts the `import`.
//! Outside a plan, `upkeep` does. `problems` has the warnings for the operator.

pub(crate) mod carried;
pub(crate) mod encryption;
mod export;
mod import;
mod login_watch;
pub(crate) mod names;
mod problems;
mod replaced;
pub(crate) mod stop_export;
pub(crate) mod stop_unit;
mod upkeep;
mod vault;
mod vault_files;
pub(crate) mod volatile;

use std::sync::{Arc, Mutex};

use aegis_updates_host_os::{MutexExt as _, files, run_blocking};
use aegis_updates_model::data::error::DataError;

use self::carried::paths;
use self::encryption::ExportKey;
use self::login_watch::LoginWatch;
use self::names::LostNames;
pub use self::problems::{remaining_export, unimported_export};
use self::stop_unit::StopUnit;
pub(super) use self::upkeep::SecretsUpkeep;
pub(super) use self::vault_files::{is_witnessed, memory_in};
use super::site::Site;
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
    /// Set by `refresh_problems` if the key that decrypts the export is lost.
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

    pub(super) fn key(&self) -> ExportKey {
        ExportKey::of(&self.site.helper.directory, &self.site.install)
    }

    pub(super) const fn exports_at_shutdown(&self) -> bool {
        self.stop_unit.is_some()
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
}

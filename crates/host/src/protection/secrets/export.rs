//! Exports the running database's secrets and the settings of its *shield* (its request filter), for a plan
//! or a drain.
//!
//! The new export builds on the existing file, which may be the only copy of some secrets. A failed export
//! therefore leaves that file as it is. `stop_export` has the export at a shutdown.

use aegis_updates_host_database::aegis::{Aegis, VAULT_MODEL};
use aegis_updates_host_os::{ProcessIdentity, run_blocking};
use aegis_updates_model::data::carry::{Carry, Export, ExportMode, Exported};
use aegis_updates_model::data::error::DataError;
use aegis_updates_model::data::reading::{Amount, Loss};

use super::carried::{self, Carried};
use super::vault::{Login, VaultContent, read_vault};
use super::{Secrets, stop_export};
use crate::protection::state_file::StateGuard;

impl Secrets {
    /// Writes the export file. Returns what was exported, and what could not be. `ExportMode::Probe`
    /// returns the same report without writing anything. Implements `DataHost::export`.
    pub(in crate::protection) async fn export(
        &self,
        state: &StateGuard<'_>,
        mode: ExportMode,
    ) -> Result<Exported, DataError> {
        if !self.site.carries_secrets {
            return Err(DataError::unavailable("`database.carry_secrets` is off"));
        }
        let aegis = self.site.adapter.as_aegis()?;
        let helper = &self.site.helper;
        // A fence means that a plan is about to stop the database. This export covers that stop, so the
        // systemd unit that exports at a stop must not make a second one.
        if let Some(unit) = &self.stop_unit
            && self.site.control().fence().is_some()
        {
            unit.disarm();
        }
        // This export supersedes one that the unit has made already, but not one that it makes from now on.
        let has_older_stop_export = stop_export::path(helper).exists();

        let carry = state.records.carry();
        let vault = read_vault(aegis, mode, login_for(state, mode)).await?;
        // If the existing file's key is lost, `or_obsolete` fails only while its secrets are still needed.
        let earlier = Carried::read(helper).await;
        let earlier = match Carried::or_obsolete(earlier, carry, &vault.unexportable) {
            Ok(earlier) => earlier,
            Err(why @ DataError::ExportKeyLost { .. }) => {
                return Ok(undecryptable(carry, mode, why));
            }
            Err(why) => return Err(why),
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
        if has_older_stop_export {
            stop_export::discard(helper).await?;
        }
        Ok(exported)
    }
}

/// Chooses whether to log in again, which proves that the import will be able to log in too. Aegis limits the
/// rate of logins, so the renewal of an export between restarts, which can happen every second, does not.
fn login_for(state: &StateGuard<'_>, mode: ExportMode) -> Login {
    let is_renewal = mode == ExportMode::Replace
        && state.records.restart().is_none()
        && !state.records.carry().export().is_empty();
    if is_renewal {
        Login::Reuse
    } else {
        Login::Repeat
    }
}

/// Returns the result of an export that could not be renewed, because the existing file is still needed and
/// cannot be decrypted. The file stays unchanged.
///
/// The import of that file will fail, so the result lists its secrets in `left`. The operator must then
/// accept their loss before a restart, and the failed import does not count against the new release.
fn undecryptable(carry: &Carry, mode: ExportMode, why: DataError) -> Exported {
    let total = carry.export().secrets;
    Exported {
        export: match mode {
            ExportMode::Probe => Export::default(),
            ExportMode::Replace | ExportMode::Merge => carry.export(),
        },
        left: vec![Loss::new(VAULT_MODEL, Amount::NotServed { total, why })],
        ..Exported::default()
    }
}

/// Describes what an export would hold, for `ExportMode::Probe`. In that mode `read_vault` reads at most
/// one secret, so the number of secrets comes from the vault's status. That number is only for display.
async fn probe(aegis: &Aegis, vault: VaultContent) -> Exported {
    let mut export = Export::default();
    if !vault.secrets.0.is_empty() {
        export.secrets = aegis.vault_status().await.map_or(0, |it| it.secret_count);
    }
    export.has_settings = aegis.read_shield().await.is_ok_and(|it| !it.is_default());
    Exported {
        export,
        left: vault.unexportable,
        ..Exported::default()
    }
}

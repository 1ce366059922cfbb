//! Reads the secrets from the running database for an export, and lists what no export can keep.
//!
//! That is the vault's *transit keys*, encryption keys that never leave it. It is also every secret if the
//! vault refuses to be read, as it does while it is *sealed* (locked until an operator enters its
//! passphrase).

use aegis_updates_host_database::aegis::{Aegis, Secrets, TRANSIT_KEYS, VAULT_MODEL};
use aegis_updates_model::data::carry::ExportMode;
use aegis_updates_model::data::error::DataError;
use aegis_updates_model::data::reading::{Amount, Loss};

#[derive(Default)]
pub(super) struct VaultContent {
    pub secrets: Secrets,
    /// What a stop would lose in spite of the export.
    pub unexportable: Vec<Loss>,
}

/// Whether reading the secrets begins with a new login.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Login {
    /// Logs in again, which proves that the import will be able to log in too.
    Repeat,
    /// Uses the current session. A caller that may run every second needs this, because Aegis limits the
    /// rate of logins.
    Reuse,
}

/// Reads every secret, or only one for `ExportMode::Probe`. Fails if the vault's status cannot be read, or
/// after a temporary error.
pub(super) async fn read_vault(
    aegis: &Aegis,
    mode: ExportMode,
    login: Login,
) -> Result<VaultContent, DataError> {
    let status = aegis.vault_status().await?;
    let read = if status.secret_count == 0 {
        Ok(Secrets::default())
    } else if status.sealed {
        Err(DataError::sealed())
    } else {
        read_secrets(aegis, mode, login).await
    };

    let total = status.secret_count + status.transit_key_count;
    let mut vault = VaultContent::default();
    match read {
        Ok(secrets) => {
            vault.secrets = secrets;
            if status.transit_key_count > 0 {
                let transit_keys = Amount::Records {
                    missing: status.transit_key_count,
                    total,
                    items: vec![TRANSIT_KEYS.to_owned()],
                    is_unsaved: false,
                };
                vault
                    .unexportable
                    .push(Loss::new(VAULT_MODEL, transit_keys));
            }
        }
        Err(why) if why.is_interruption() => return Err(why),
        Err(why) => {
            let everything = Amount::NotServed { total, why };
            vault.unexportable.push(Loss::new(VAULT_MODEL, everything));
        }
    }
    Ok(vault)
}

async fn read_secrets(aegis: &Aegis, mode: ExportMode, login: Login) -> Result<Secrets, DataError> {
    if login == Login::Repeat {
        aegis.forget_session();
    }
    match mode {
        ExportMode::Probe => aegis.read_secrets(1).await,
        ExportMode::Replace | ExportMode::Merge => {
            tracing::info!("exporting what a restart forgets");
            aegis.read_secrets(usize::MAX).await
        }
    }
}

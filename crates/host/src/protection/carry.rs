//! The file that carries Aegis's secrets and shield settings across a restart. Only the daemon's user
//! can read it, and no other file, message or process of this tool gets its content.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use aegis_updates_core::base::digest::Digest;
use aegis_updates_core::data::carry::{
    AWAITS_UNSEALING, Export, ExportMode, Exported, MemoryState, Run,
};
use aegis_updates_core::data::procedure;
use aegis_updates_core::data::reading::{Amount, Loss};
use aegis_updates_core::data::status::LostData;
use aegis_updates_core::data::unknown::Unknown;
use serde::{Deserialize, Serialize};

use super::Protector;
use super::launcher::Helper;
use super::session::Session;
use super::state::State;
use crate::adapter::aegis::Aegis;
use crate::adapter::aegis::shield::Shield;
use crate::adapter::aegis::vault::{self, Secrets, TRANSIT_KEYS, VAULT_MODEL};
use crate::process::ProcessIdentity;
use crate::storage::files::{self, run_blocking};
use crate::storage::json_file;
use crate::system::boot_clock;
use crate::system::wall_clock::unix_ms;

const FILE: &str = "carried.json";

#[derive(Default, Serialize, Deserialize)]
struct Carried {
    secrets: Secrets,
    shield: Shield,
}

/// Returns the export's path, and that of a write which a crash has interrupted.
fn paths(helper: &Helper) -> [PathBuf; 2] {
    let path = helper.directory.join(FILE);
    let unfinished = files::sibling_path(&path, ".", ".writing");
    [path, unfinished]
}

/// Describes an export whose import is overdue, for `doctor`. Any other export is a normal part of a
/// plan or a drain, and the daemon deletes it afterwards.
pub async fn remaining_export(helper: &Helper) -> Option<String> {
    let path = paths(helper).into_iter().find(|path| path.exists())?;
    let records = State::load(helper).await.ok().map(|it| it.records);
    let is_overdue = records.is_none_or(|it| it.carry.is_import_due && it.restart.is_none());
    is_overdue.then(|| {
        format!(
            "{} holds secrets or shield settings that are not imported yet. The daemon imports them once the \
             database runs, accepts the login and has an unsealed vault",
            path.display()
        )
    })
}

fn current_boot() -> Option<Digest> {
    Some(boot_clock::BootClock::read().ok()?.now().boot)
}

impl Session<'_> {
    pub(super) async fn memory_state(&self) -> Result<MemoryState, Unknown> {
        let run = self.running.and_then(|it| {
            Some(Run {
                id: (it.pid, it.start_ticks),
                started_unix_ms: self.started_unix_ms()?,
                boot: current_boot(),
            })
        });
        let written_unix_ms = match self.location().map(|it| vault_written_in(&it.path)) {
            None => None,
            Some(Ok(written)) => written,
            // The daemon's sandbox hides the directory.
            Some(Err(_)) => self.survey().await?.and_then(|it| it.vault_written_unix_ms),
        };
        Ok(MemoryState {
            run,
            written_unix_ms,
        })
    }

    pub(super) async fn export_memory(&self, mode: ExportMode) -> Result<Exported, Unknown> {
        if !self.protector.carries_secrets {
            return Err(Unknown::unavailable("`database.carry_secrets` is off"));
        }
        let aegis = self.protector.adapter.as_aegis()?;
        let (secrets, left) = read_vault(aegis, mode).await?;
        if mode == ExportMode::Probe {
            // The probe has read at most one secret. The count only feeds a finding.
            let mut export = Export::default();
            if !secrets.0.is_empty() {
                export.secrets = aegis.vault_status().await.map_or(0, |it| it.secret_count);
            }
            export.has_settings = aegis.read_shield().await.is_ok_and(|it| !it.is_default());
            return Ok(Exported {
                export,
                left,
                ..Exported::default()
            });
        }
        let (shield, settings_refusal) = match aegis.read_shield().await {
            Ok(shield) => (shield, None),
            Err(why) => {
                let had_settings = self.state.records.carry.export.has_settings;
                let refusal = shield_refusal(why, had_settings)?;
                // A release that breaks the shield's routes must not cost its rollback the settings.
                let earlier = if had_settings {
                    self.read_export().await?.shield
                } else {
                    Shield::default()
                };
                (earlier, refusal)
            }
        };
        // Its successor would have responded with nothing.
        if !self.running.is_some_and(ProcessIdentity::is_running) {
            return Err(Unknown::failed("the database exited during the export"));
        }
        let mut carried = Carried { secrets, shield };
        if mode == ExportMode::Merge {
            let mut older = self.read_export().await?;
            older.secrets.0.append(&mut carried.secrets.0);
            carried.secrets = older.secrets;
            carried.shield.add_missing(older.shield);
        }
        // The vault refuses to be read, so an earlier export is all that is left of it.
        let is_unread = left
            .iter()
            .any(|it| matches!(it.amount, Amount::NotServed { .. }));
        if is_unread && self.state.records.carry.export.secrets > 0 {
            carried.secrets = self.read_export().await?.secrets;
        }
        let export = Export {
            secrets: carried.secrets.0.len() as u64,
            has_settings: !carried.shield.is_default(),
        };
        if export.is_empty() {
            self.remove_export().await?;
        } else {
            let [path, _] = paths(&self.protector.helper);
            run_blocking(move || json_file::write(&path, &carried)).await?;
        }
        Ok(Exported {
            export,
            left,
            settings_refusal,
        })
    }

    pub(super) async fn import_memory(&self, mut parts: Export) -> Result<Export, Unknown> {
        tracing::info!("importing what a restart forgot");
        let aegis = self.protector.adapter.as_aegis()?;
        let carried = self.read_export().await?;
        let mut imported = Ok(());
        if parts.secrets > 0 {
            let control = self.protector.control();
            let fence = control.fence();
            let is_fenced = || fence.is_some() && control.fence() == fence;
            imported = aegis.import_secrets(&carried.secrets, is_fenced).await;
            // The leader must learn of a sealed vault before it takes the next node.
            let refusal = imported.clone().err().filter(|why| !why.is_interruption());
            self.protector.memory.import_refusal.send_replace(refusal);
            // A node may return to rotation with a sealed vault, and needs its shield by then.
            if imported != Err(Unknown::sealed()) || self.state.records.restart.is_none() {
                imported.clone()?;
            }
            parts.secrets = carried.secrets.0.len() as u64;
        }
        parts.has_settings &= !carried.shield.is_default();
        if parts.has_settings
            && let Err(why) = aegis.import_shield(carried.shield, unix_ms()).await
        {
            if why.is_interruption() || why.is_login() {
                return Err(why);
            }
            tracing::warn!(%why, "the database refuses the shield's settings");
            parts.has_settings = false;
        }
        imported.map(|()| parts)
    }

    pub(super) async fn remove_export(&self) -> Result<(), Unknown> {
        let paths = paths(&self.protector.helper);
        let remove = move || paths.iter().try_for_each(|it| files::remove_durably(it));
        Ok(run_blocking(remove).await?)
    }

    /// A missing or damaged file counts as empty, which the import reports as a loss.
    async fn read_export(&self) -> Result<Carried, Unknown> {
        let [path, _] = paths(&self.protector.helper);
        match run_blocking(move || json_file::read(&path)).await {
            Ok(carried) => Ok(carried.unwrap_or_default()),
            Err(error) if error.source.raw_os_error().is_some() => Err(error.into()),
            // The parser's message could quote a secret.
            Err(error) => {
                tracing::error!(path = %error.path.display(), "the export is damaged");
                Ok(Carried::default())
            }
        }
    }
}

/// Returns the reason to report for a shield that could not be read, or `None` if the server has no
/// shield. Fails if the export should be retried.
fn shield_refusal(why: Unknown, had_settings: bool) -> Result<Option<Unknown>, Unknown> {
    match why {
        Unknown::NotCountable => {
            Ok(had_settings.then(|| Unknown::unavailable("the database has no shield routes")))
        }
        why if why.is_interruption() => Err(why),
        why => Ok(Some(why)),
    }
}

/// Returns the secrets, and what the vault holds apart from them.
async fn read_vault(aegis: &Aegis, mode: ExportMode) -> Result<(Secrets, Vec<Loss>), Unknown> {
    let status = aegis.vault_status().await?;
    let total = status.secret_count + status.transit_key_count;
    let secrets = match mode {
        _ if status.secret_count == 0 => Ok(Secrets::default()),
        _ if status.sealed => Err(Unknown::sealed()),
        ExportMode::Probe => aegis.read_secrets(1).await,
        ExportMode::Replace | ExportMode::Merge => {
            tracing::info!("exporting what a restart forgets");
            aegis.read_secrets(usize::MAX).await
        }
    };
    let lost = |amount| vec![Loss::new(VAULT_MODEL, amount)];
    match secrets {
        Ok(secrets) if status.transit_key_count == 0 => Ok((secrets, Vec::new())),
        Ok(secrets) => {
            let keys = Amount::Records {
                missing: status.transit_key_count,
                total,
                items: vec![TRANSIT_KEYS.to_owned()],
                is_unsaved: false,
            };
            Ok((secrets, lost(keys)))
        }
        Err(why) if why.is_interruption() => Err(why),
        Err(why) => Ok((Secrets::default(), lost(Amount::NotServed { total, why }))),
    }
}

/// Reads only metadata, and fails at a link, which only the database's user may follow.
pub(super) fn vault_written_in(data_dir: &Path) -> io::Result<Option<u64>> {
    fs::read_dir(data_dir)?
        .next()
        .ok_or(ErrorKind::NotFound)??;
    let inspect = |path: &Path| match fs::symlink_metadata(data_dir.join(path)) {
        Ok(metadata) if metadata.is_symlink() => Err(io::Error::from(ErrorKind::InvalidInput)),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        metadata => metadata.map(Some),
    };
    inspect(Path::new("vault"))?;
    vault::written_unix_ms(inspect)
}

impl Protector {
    /// Imports the export after an unplanned restart of the database, and deletes it once the plan
    /// has ended. Returns what such a restart has lost, until `confirm_crash_reported`.
    pub async fn catch_up(&self) -> Result<Vec<LostData>, Unknown> {
        let Some(carry) = self.memory.carry.borrow().clone() else {
            return Ok(Vec::new());
        };
        let is_plan_active = || self.link.applied().is_none_or(|it| it.is_plan_active);
        let has_exited = carry.holder.as_ref().is_some_and(|holder| {
            let (pid, start_ticks) = holder.run.id;
            !ProcessIdentity { pid, start_ticks }.is_running()
                || holder.run.is_from_another_boot(current_boot())
        });
        let lacks_holder = carry.is_followed && carry.holder.is_none();
        let is_due = if has_exited || !carry.lost.is_empty() {
            true
        } else if carry.is_import_due || carry.may_have_lost || lacks_holder {
            self.adapter.health().await.healthy && !self.is_still_sealed().await
        } else {
            Box::pin(self.refresh_export(&carry)).await?;
            paths(&self.helper).iter().any(|path| path.exists()) && !is_plan_active()
        };
        if !is_due {
            return Ok(Vec::new());
        }
        let Some(mut session) = Session::try_open(self).await.transpose()? else {
            return Ok(Vec::new());
        };
        let result = procedure::catch_up(&mut session, is_plan_active()).await;
        let refusal = result.as_ref().err().filter(|why| !why.is_interruption());
        self.memory.import_refusal.send_replace(refusal.cloned());
        let lost = procedure::lost_in_crash(&session.state.records);
        match result {
            Err(why) if lost.is_empty() => Err(why),
            _ => Ok(lost),
        }
    }

    /// Describes the secrets that the database lacks because it refuses their import.
    pub fn import_problem(&self) -> Option<String> {
        let why = self.memory.import_refusal.borrow().clone()?;
        let carry = self.memory.carry.borrow().clone()?;
        (carry.is_import_due && carry.export.secrets > 0).then(|| {
            if why == Unknown::sealed() {
                AWAITS_UNSEALING.to_owned()
            } else {
                format!("the secrets from before a restart cannot be imported: {why}")
            }
        })
    }

    /// Whether the last import met a sealed vault, and that has not changed.
    async fn is_still_sealed(&self) -> bool {
        let was_sealed = *self.memory.import_refusal.borrow() == Some(Unknown::sealed());
        match self.adapter.as_aegis() {
            Ok(aegis) if was_sealed => aegis.vault_status().await.is_ok_and(|it| it.sealed),
            _ => false,
        }
    }

    pub async fn confirm_crash_reported(&self) -> Result<(), Unknown> {
        procedure::confirm_crash_reported(&mut Session::open(self).await?).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refused_shield_is_reported_and_interrupted_export_is_retried() {
        let detail = "status 500".to_owned();
        for why in [Unknown::LoginRefused, Unknown::BadResponse { detail }] {
            assert_eq!(shield_refusal(why.clone(), false), Ok(Some(why)));
        }
        let why = Unknown::failed("connection reset");
        assert_eq!(shield_refusal(why.clone(), false), Err(why));
    }

    #[test]
    fn missing_shield_is_reported_only_if_it_had_settings() {
        for had_settings in [false, true] {
            let refusal = shield_refusal(Unknown::NotCountable, had_settings).unwrap();
            assert_eq!(refusal.is_some(), had_settings);
        }
    }
}

//! Imports the exported secrets, and the settings of the *shield* (Aegis's request filter), into the
//! restarted database.
//!
//! An import can be interrupted and repeated. It can also find the vault *sealed*, which is locked until an
//! operator enters its passphrase. The last refusal is remembered, so that `status` can show it.

use aegis_updates_host_database::aegis::{Aegis, ImportProgress, Shield};
use aegis_updates_host_os::{MutexExt as _, run_blocking, unix_ms};
use aegis_updates_model::data::carry::Export;
use aegis_updates_model::data::error::DataError;

use super::carried::Carried;
use super::replaced::keep_replaced;
use super::{PROGRESS_FILE, Secrets};
use crate::protection::runs::run_of;
use crate::protection::state_file::StateGuard;

impl Secrets {
    /// Imports the export into the running database, and returns what was imported. `parts` selects the
    /// secrets, the shield's settings or both. Implements `DataHost::import`.
    pub(in crate::protection) async fn import(
        &self,
        state: &StateGuard<'_>,
        parts: Export,
    ) -> Result<Export, DataError> {
        tracing::info!("importing what a restart forgot");
        let aegis = self.site.adapter.as_aegis()?;
        let carried = Carried::read(&self.site.helper).await?;
        let mut imported = Export::default();
        let mut deferred_error = None;
        if parts.secrets > 0 {
            let result = self.import_secrets(aegis, state, &carried).await;
            // Record the result now, because the leader must learn of a sealed vault before it updates
            // the next node.
            self.record_import_result(&result);
            match result {
                Ok(()) => imported.secrets = carried.secrets.0.len() as u64,
                // After a planned restart, the node may serve clients before its vault is unsealed, so it
                // needs the shield's settings now.
                Err(why) if why == DataError::sealed() && state.records.restart().is_some() => {
                    deferred_error = Some(why);
                }
                Err(why) => return Err(why),
            }
        }
        if parts.has_settings && !carried.shield.is_default() {
            imported.has_settings = import_shield(aegis, carried.shield).await?;
        }
        match deferred_error {
            Some(why) => Err(why),
            None => Ok(imported),
        }
    }

    async fn import_secrets(
        &self,
        aegis: &Aegis,
        state: &StateGuard<'_>,
        carried: &Carried,
    ) -> Result<(), DataError> {
        let control = self.site.control();
        let fence = control.fence();
        // If one fence has stood since the import began, no client can have changed a secret.
        let is_fenced = || fence.is_some() && control.fence() == fence;
        let mut progress = self.import_progress(state).await;
        let skipped = aegis
            .import_secrets(&carried.secrets, &mut progress, is_fenced)
            .await?;
        // After a stop outside a plan, such as a reboot, clients may have set a secret before its import.
        // Their value stays in the vault, and the exported one is saved for an operator.
        if state.records.carry().is_from_stop() {
            let values = [&carried.replaced, &skipped];
            keep_replaced(&self.site.helper, &self.key(), values).await?;
        }
        Ok(())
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

    /// Remembers a refused import for `import_problem`. A success or a temporary error clears it.
    pub(super) fn record_import_result(&self, result: &Result<(), DataError>) {
        let refusal = result.as_ref().err().filter(|why| !why.is_interruption());
        *self.last_refusal.locked() = refusal.cloned();
    }

    /// Whether an import is worth trying: the database is healthy and, if a sealed vault failed the last
    /// import, no longer reports its vault as sealed.
    pub(super) async fn can_import(&self) -> bool {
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

/// Returns whether the database has accepted the settings. Fails only if a later attempt may succeed.
async fn import_shield(aegis: &Aegis, shield: Shield) -> Result<bool, DataError> {
    match aegis.import_shield(shield, unix_ms()).await {
        Ok(()) => Ok(true),
        Err(why) if why.is_interruption() || why.is_login() => Err(why),
        Err(why) => {
            tracing::warn!(%why, "the database refuses the shield's settings");
            Ok(false)
        }
    }
}

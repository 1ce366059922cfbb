//! Imports the exported secrets into the database's next process, and reports those that were lost.
//!
//! At a restart, Aegis forgets the secrets in its vault and the settings of its request filter. The module
//! `export` saves them before a stop. The `Carry` records the holder, the export, and whether an import is
//! due.
//!
//! Suppose that a client stores a secret after the export, and the holder then crashes. The carry is now *in
//! doubt*: the export lacks that secret, but some versions of Aegis load it from the vault's files. `import`
//! checks whether the next process has done so, and otherwise records a loss.
//!
//! Aegis writes the vault's files at each change, and `MemoryState` has their last write time. A process that
//! has written them since its start is *in use*: the host knows without a login that it has stored secrets.

use std::collections::BTreeSet;

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::data::{
    DataError, Fence, Finding, Imported, LostData, MemoryState, SETTINGS, Storage,
};

use super::host::{DataHost, Process};
use super::step::Step;

impl<H: DataHost> Step<'_, H> {
    /// If the holder has exited, notes in the carry that an import is due, or that the carry is in doubt.
    /// Outside a planned restart, it also notes the loss of the data that a holder without a data directory
    /// had. Returns the current `MemoryState`, or `None` for a database that keeps nothing only in memory.
    pub(super) async fn note_exit(&mut self) -> Result<Option<MemoryState>, DataError> {
        let in_memory = self.host.layout().in_memory;
        if in_memory.is_empty() {
            return Ok(None);
        }
        let memory = self.host.memory().await?;
        let fence = self.host.fence();
        if self.records.restart().is_some() {
            self.records.carry_mut().note_exit(memory, fence.as_ref());
        } else {
            let carry = self.records.carry_mut();
            carry.note_unplanned_exit(memory, fence.as_ref(), &in_memory);
        }
        Ok(Some(memory))
    }

    /// Whether a holder without a data directory has exited, and its last count had no records that the
    /// export lacks.
    ///
    /// That count is no evidence that a crash lost nothing. Clients may have written since, and Aegis
    /// cannot count the points of unregistered metrics.
    fn has_seemingly_empty_holder_exited(&self) -> bool {
        let carry = self.records.carry();
        let layout = self.host.layout();
        let Some(holder) = carry.holder() else {
            return false;
        };
        let running = self.host.run();
        let is_alive = running.is_some_and(|run| run.is_same_as(holder.run()));
        // After an orderly stop, the last count is final, and so leaves no doubt.
        if layout.storage != Storage::Memory || is_alive || holder.was_stopped_in_order() {
            return false;
        }
        // `volatile` are the models that had records at the last count.
        let is_exported = |model| carry.export().secrets > 0 && layout.in_memory.contains(model);
        holder.volatile().iter().all(is_exported)
    }

    /// Notes the holder's exit together with its possible loss, so that the loss is reported once.
    async fn report_uncounted_crash(&mut self) -> Result<(), DataError> {
        self.note_exit().await?;
        let finding = Finding::Lost(LostData::uncounted());
        self.records.record_crash_findings(vec![finding]);
        Ok(())
    }

    /// Imports the export into the running process, which runs `binary`, if an import is due. If the carry
    /// is in doubt, this first decides whether secrets were lost, and records any loss. The caller stores
    /// `self.records`.
    pub(super) async fn import(&mut self, binary: Digest) -> Result<(), DataError> {
        let fence = self.host.fence();
        let Some(memory) = self.note_exit().await? else {
            return Ok(());
        };
        if self.records.carry().is_in_doubt() {
            self.settle_doubt(binary, memory).await?;
        }
        if self.records.carry().is_import_due() {
            self.import_export(memory, fence).await
        } else {
            // Nothing is left to import, so the running process simply becomes the holder.
            Ok(self.records.carry_mut().resume(memory, fence)?)
        }
    }

    /// Imports the export into the running process, and makes that process the holder. `before` and `fence`
    /// must have been read before the import.
    async fn import_export(
        &mut self,
        before: MemoryState,
        fence: Option<Fence>,
    ) -> Result<(), DataError> {
        let carry_before = self.records.carry().clone();
        self.records.carry_mut().begin_import(before);
        // Store the carry before the import overwrites the vault's files. Until the carry is on disk, only
        // the write time of those files shows whether the previous process had secrets.
        match self.store().await {
            // A full disk must not prevent the import, so undo `begin_import` and store again. That
            // succeeds if the earlier carry is already on disk, because `store` then writes nothing.
            Err(why) if why.is_disk_full() => {
                *self.records.carry_mut() = carry_before.clone();
                self.store().await?;
            }
            stored => stored?,
        }
        let export = self.records.carry().export();
        let written = self.host.import(export).await;
        // If nothing was written, undo `begin_import`. The import stays due.
        if let Err(why) = &written
            && self.has_imported_nothing(why, before).await
        {
            *self.records.carry_mut() = carry_before;
            self.records.carry_mut().postpone_import(before);
        }
        let written = written?;
        self.records.record_import(written);
        if export.has_settings && !written.has_settings {
            self.records
                .add_finding(Finding::Forgotten(vec![SETTINGS.to_owned()]));
        }
        let is_export_damaged = written.secrets < export.secrets;
        let lost = if is_export_damaged {
            self.host.layout().in_memory
        } else {
            BTreeSet::new()
        };
        let imported = Imported {
            lost,
            // If clients could write before the import, the process may hold secrets that the export lacks.
            follows_client_writes: before.is_in_use() && fence.is_none(),
        };
        // Record the process that got the import, even if it has just exited. The next step then notices
        // that exit.
        let after = MemoryState {
            run: before.run,
            ..self.host.memory().await.unwrap_or(before)
        };
        let carry = self.records.carry_mut();
        Ok(carry.complete_import(imported, after, fence)?)
    }

    /// Whether an import that failed for this reason has certainly written no secret.
    async fn has_imported_nothing(&mut self, why: &DataError, before: MemoryState) -> bool {
        match why {
            DataError::ExportKeyLost { .. } => true,
            // A login can also fail in the middle of an import, so check that the vault's files are
            // unchanged.
            _ if why.is_login() => self.host.memory().await.is_ok_and(|it| it == before),
            // A sealed vault accepts no secret. After any other error, some secrets may have been written.
            _ => *why == DataError::sealed(),
        }
    }

    /// Resolves a carry that is in doubt: the previous holder may have had secrets that the export lacks.
    async fn settle_doubt(&mut self, binary: Digest, memory: MemoryState) -> Result<(), DataError> {
        if self.has_loaded_secrets(binary, memory).await? {
            self.records.carry_mut().settle_as_kept()?;
        } else {
            let in_memory = self.host.layout().in_memory;
            self.records.record_memory_loss(in_memory)?;
        }
        Ok(())
    }

    /// Whether the running process has read the previous holder's secrets from the vault's files.
    async fn has_loaded_secrets(
        &mut self,
        binary: Digest,
        memory: MemoryState,
    ) -> Result<bool, DataError> {
        match self.host.has_secrets().await {
            Ok(false) => return Ok(false),
            // A process that has secrets and has written none has read them from the files. The files'
            // write time is read again, because a client may have written since `memory` was read.
            Ok(true) => {
                if !memory.is_in_use() && !self.host.memory().await?.is_in_use() {
                    return Ok(true);
                }
            }
            Err(why) if why.is_interruption() || why == DataError::sealed() => return Err(why),
            Err(_) => {}
        }
        // The query failed, or a client may have stored the secrets that it found. Rely on whether `binary`
        // kept them in its rehearsal (`survivors`) or, without one, on its version and settings.
        Ok(match self.records.survivors(binary) {
            Some(survivors) => !survivors.is_empty(),
            None => self.records.carry().keeps_secrets(),
        })
    }
}

/// Records the running process as the holder while the import into it has to wait. Clients may store new
/// secrets in that process meanwhile, and the host notices their loss only at a holder's exit. Does nothing
/// during a planned restart.
pub async fn postpone_import(host: &mut impl DataHost) -> Result<(), DataError> {
    let mut step = Step::load(host).await?;
    if step.records.carry_between_restarts().is_some()
        && let Process::Running(_) = step.host.observe_process().await?
    {
        let memory = step.host.memory().await?;
        step.records.carry_mut().postpone_import(memory);
        step.store().await?;
    }
    Ok(())
}

/// Brings the carry up to date outside a planned restart. It notes the holder's exit and imports the export
/// into the next process. Once no import is due, it deletes the export, unless `needs_export` is set. The
/// caller learns from `next_carry_step` when to call this.
pub async fn catch_up(host: &mut impl DataHost, needs_export: bool) -> Result<(), DataError> {
    let mut step = Step::load(host).await?;
    if step.records.carry_between_restarts().is_none() {
        return Ok(());
    }
    let process = step.host.observe_process().await?;
    if step.has_seemingly_empty_holder_exited() {
        // The process manager shows the cause of an exit only once it has started the next process.
        match (process, step.host.has_crashed()) {
            (Process::Running(_), Some(true)) => step.report_uncounted_crash().await?,
            (Process::Running(_), Some(false)) => {}
            (Process::Running(_), None) | (Process::Stopped { .. }, _) => return Ok(()),
        }
    }
    let result = match process {
        Process::Running(binary) => step.import(binary).await,
        Process::Stopped { .. } => step.note_exit().await.map(drop),
    };
    let is_export_obsolete =
        result.is_ok() && !needs_export && !step.records.carry().is_import_due();
    if is_export_obsolete {
        step.records.carry_mut().drop_export()?;
    }
    step.store().await?;
    if is_export_obsolete {
        step.host.delete_export().await?;
    }
    result
}

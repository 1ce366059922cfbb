//! Carries the database's secrets across a restart, and reports those that a crash has lost.
//!
//! Aegis forgets the secrets in its vault, and the settings of its shield (its request filter),
//! when it restarts. The host *exports* them to a file before the stop, and *imports* them into the
//! next process. Here, *memory* means those secrets and settings.
//!
//! - The *holder* is the process that has the secrets. The *carry* is the stored record of the holder, the
//!   export, and any import that is due.
//! - The carry is *in doubt* if a holder has exited with secrets that the export may lack.
//! - Aegis writes the vault to files at each change, but only some versions and configurations load those
//!   files at a start. `MemoryState` identifies the running process, and has the files' last write time.
//! - A process is *in use* if it has written the vault's files since its start. The host can thus tell that
//!   the process has stored secrets, without logging in to the database.
//! - A *fence* identifies a period in which clients were shut out, so that none could write.
//! - A *rehearsal* checks a restart in advance, while the node still serves.
//! - A *sealed* vault returns no secret until an operator enters its passphrase.
//! - A *finding* is a note for the operator, and `self.records` is the stored state of the data checks.

use std::collections::BTreeSet;

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::data::{
    Amount, DataError, ExportMode, Fence, Files, Finding, Imported, Loss, MemoryState, SETTINGS,
    Trial,
};

use super::comparison::Check;
use super::host::{DataHost, Process};
use super::step::Step;
use crate::data::decision::Verdict;
use crate::data::evidence::{Facts, Live, Situation};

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
        let (is_planned, carry) = (self.records.restart().is_some(), self.records.carry_mut());
        match is_planned {
            true => carry.note_exit(memory, fence.as_ref()),
            false => carry.note_unplanned_exit(memory, fence.as_ref(), &in_memory),
        }
        Ok(Some(memory))
    }

    /// Exports the running process's memory, and sets `Facts::left_by_export` to the secrets that the
    /// export leaves out. The caller's decision then refuses the restart unless the operator has accepted
    /// their loss. `facts.live` tells whether the host has just been able to count the database's records.
    ///
    /// A rehearsal only probes what could be exported, and returns a finding that states what will be
    /// carried. A real export returns a finding only if the shield's settings could not be exported.
    pub(super) async fn export_memory(
        &mut self,
        mut facts: Facts,
    ) -> Result<(Option<Finding>, Facts), DataError> {
        // Read the fence and the files' time before the export, so that a write during the export
        // counts as a later change.
        let fence = self.host.fence();
        let Some(memory) = self.note_exit().await? else {
            return Ok((None, facts));
        };
        let (is_planned, carry) = (self.records.restart().is_some(), self.records.carry_mut());
        // Record the running process as the holder, so that its exit is noticed even if no export
        // follows.
        if carry.export().is_empty() && !is_planned {
            carry.follow(memory, None);
        }
        let is_rehearsal = facts.is_rehearsal();
        let is_hung = matches!(facts.live.failure(), Some(DataError::NoResponse { .. }));
        match &mut facts.live {
            Live::Stopped => return Ok((None, facts)),
            Live::Uncounted { why, .. } if why.is_login() => {
                // The daemon cannot log in, so it cannot export. Tell the operator only if the database
                // refuses the login at the real restart, as after a change of the password. Any other login
                // problem has already been reported in the rehearsal.
                let is_refused = *why == DataError::LoginRefused && !is_rehearsal;
                let finding = is_refused.then(|| Finding::SettingsNotExported(why.clone()));
                return Ok((finding, facts));
            }
            // The database cannot be counted, but an earlier export still has every secret. The restart
            // therefore loses none, so clear `in_use`, which lists the kinds of data that it may lose.
            Live::Uncounted { in_use, .. } if carry.is_export_current(memory) => {
                in_use.clear();
                return Ok((None, facts));
            }
            // The count has just timed out, so an export would only time out too.
            Live::Uncounted { .. } if is_hung => return Ok((None, facts)),
            Live::Counted(_) | Live::Uncounted { .. } => {}
        }
        let mode = if is_rehearsal {
            ExportMode::Probe
        } else {
            carry.export_mode()
        };
        let finding = match self.host.export(mode).await {
            Ok(mut exported) => {
                // A sealed vault looks empty, so this export omits any secrets in it. Count them as left
                // out if the vault has ever written its files. The exception is an earlier export that
                // still awaits its import, because that export has the secrets.
                let is_exported = carry.is_import_due() && carry.export().secrets > 0;
                if memory.written_unix_ms.is_some() && !is_exported {
                    exported.left.extend(hidden_by_seal(&facts));
                }
                if mode != ExportMode::Probe {
                    carry.record_export(&exported, memory, fence);
                }
                facts.left_by_export = Some(exported.left);
                match mode {
                    ExportMode::Probe if exported.export.is_empty() => None,
                    ExportMode::Probe => Some(Finding::WillCarry(exported.export)),
                    _ => exported.settings_refusal.map(Finding::SettingsNotExported),
                }
            }
            // The export was interrupted, but the database has just responded to a count. Return the error,
            // so that the step is retried.
            Err(why) if why.is_interruption() && facts.counted().is_some() => return Err(why),
            // After any other failure, `left_by_export` stays `None`, so the restart needs the operator's
            // consent to lose all secrets. Losing the shield's settings needs no consent, so a finding
            // tells the operator about it if a real export got a bad response.
            Err(why @ DataError::BadResponse { .. }) if mode != ExportMode::Probe => {
                Some(Finding::SettingsNotExported(why))
            }
            Err(_) => None,
        };
        Ok((finding, facts))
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
            self.settle_loss(binary, memory).await?;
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
        let waiting = self.records.carry().clone();
        self.records.carry_mut().begin_import(before);
        // Store the carry before the import overwrites the vault's files. Until the carry is on disk, only
        // the write time of those files shows whether the previous process had secrets.
        match self.store().await {
            // A full disk must not prevent the import, so undo `begin_import` and store again. That
            // succeeds if the earlier carry is already on disk, because `store` then writes nothing.
            Err(why) if why.is_disk_full() => {
                *self.records.carry_mut() = waiting.clone();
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
            *self.records.carry_mut() = waiting;
            self.records.carry_mut().postpone_import(before);
        }
        let written = written?;
        self.records.record_import(written);
        if export.has_settings && !written.has_settings {
            self.records
                .add_finding(Finding::Forgotten(vec![SETTINGS.to_owned()]));
        }
        // Fewer secrets than were exported means that the export file was damaged. If clients could write
        // before the import, the process may also hold secrets that the export lacks.
        let imported = Imported {
            lost: match written.secrets < export.secrets {
                true => self.host.layout().in_memory,
                false => BTreeSet::new(),
            },
            follows_client_writes: before.is_in_use() && fence.is_none(),
        };
        // Record the process that got the import, even if it has just exited. The next step then notices
        // that exit.
        let after = MemoryState {
            run: before.run,
            ..self.host.memory().await.unwrap_or(before)
        };
        Ok(self
            .records
            .carry_mut()
            .complete_import(imported, after, fence)?)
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
    /// They count as kept only if the running process has read them from the vault's files, and as lost
    /// otherwise.
    async fn settle_loss(&mut self, binary: Digest, memory: MemoryState) -> Result<(), DataError> {
        let has_secrets = match self.host.has_secrets().await {
            Err(why) if why.is_interruption() || why == DataError::sealed() => return Err(why),
            answer => answer.ok(),
        };
        // The kinds of in-memory data that `binary` kept across a start in its rehearsal, if it had one.
        let survivors = self.records.survivors(binary);
        let is_kept = match has_secrets {
            // The process has secrets and has written none, so it read them from the files. The files'
            // write time is read again, because a client may have written since `memory` was read.
            Some(true) if !memory.is_in_use() && !self.host.memory().await?.is_in_use() => true,
            Some(false) => false,
            // The query failed, or a client may have stored the secrets that it found. Rely on the
            // rehearsal or, without one, on whether the database's version and settings keep secrets.
            Some(true) | None => survivors.map_or(self.records.carry().keeps_secrets(), |models| {
                !models.is_empty()
            }),
        };
        match is_kept {
            true => self.records.carry_mut().settle_as_kept()?,
            false => self
                .records
                .record_memory_loss(self.host.layout().in_memory)?,
        }
        Ok(())
    }
}

/// Returns a sealed vault's secrets as a possible loss, if the restart changes the binary.
///
/// A sealed vault reports no secrets, and an older binary may replace it with an empty vault. The counts
/// before and after the restart would both be zero, and would not reveal that loss.
///
/// Returns `None` for the host's automatic rollback (`recovery`) from a binary that has not passed its data
/// checks, so that a sealed vault does not block that rollback.
fn hidden_by_seal(facts: &Facts) -> Option<Loss> {
    let (task, live) = (&facts.task, facts.counted()?);
    let model = live.sealed.iter().find(|model| !live.has_records(model))?;
    let files = vec!["the sealed vault, unless it is unsealed first".to_owned()];
    let has_served = facts.situation == Situation::Verified;
    (task.target != facts.writer && (has_served || !task.policy.recovery))
        .then(|| Loss::new(model, Amount::Files(files)))
}

impl<H: DataHost> Check<'_, H> {
    /// Lets a restarted node serve although its vault is sealed. `Check` compares the data after a restart
    /// with the data before it. Its result, `verdict`, lists a sealed vault as a loss, which this function
    /// removes.
    ///
    /// An operator can unseal a vault only once clients are let in, so the node must be allowed to serve.
    /// The import stays due, and the export is kept until the vault has been seen to hold every secret.
    ///
    /// If the update can be rolled back, the new release may be what sealed the vault. This function then
    /// runs the previous binary on a copy of the files from before the restart (the `origin`). It removes
    /// the loss only if that binary also starts with a sealed vault.
    pub(super) async fn excuse_sealed(&mut self, verdict: &mut Verdict) -> Result<(), DataError> {
        let is_sealed = |loss: &&Loss| matches!(&loss.amount, Amount::NotServed { why, .. } if *why == DataError::sealed());
        let Some(Loss { model, .. }) = verdict.missing.iter().find(is_sealed).cloned() else {
            return Ok(());
        };
        if self.restart.can_roll_back(self.binary) {
            let origin = self.restart.origin();
            let Some((copy, _)) = origin.copy.clone() else {
                return Ok(());
            };
            let trial = Trial::new(&Files::Copy(copy), &[origin.binary]);
            let outcome = self.control_trial(&trial).await?;
            if !outcome.reading().is_ok_and(|it| it.sealed.contains(&model)) {
                return Ok(());
            }
        }
        let Verdict { missing, findings } = verdict;
        missing.retain(|loss| loss.model != model);
        findings.retain(|it| !matches!(it, Finding::Lost(lost) if lost.model == model));
        findings.push(Finding::NotImported(DataError::sealed()));
        Ok(())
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
    let result = match step.host.observe_process().await? {
        Process::Running(binary) => step.import(binary).await,
        Process::Stopped { .. } => step.note_exit().await.map(drop),
    };
    let is_spent = result.is_ok() && !needs_export && !step.records.carry().is_import_due();
    if is_spent {
        step.records.carry_mut().drop_export()?;
    }
    step.store().await?;
    if is_spent {
        step.host.delete_export().await?;
    }
    result
}

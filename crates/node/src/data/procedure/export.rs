//! Exports what the database holds only in memory before a planned restart, and works out which secrets the
//! restart would lose nevertheless. The module `carry` imports the export into the next process.
//!
//! Aegis forgets its *memory* when it restarts: the secrets in its vault, and the settings of its shield
//! (its request filter). A loss of secrets needs the operator's consent, while a loss of the settings only
//! gets a *finding*, a note for the operator.

use aegis_updates_model::data::{Amount, Carry, DataError, ExportMode, Finding, Loss, MemoryState};

use super::host::DataHost;
use super::step::Step;
use crate::data::evidence::{Facts, Live, Situation};

impl<H: DataHost> Step<'_, H> {
    /// Exports the running process's memory, and sets `facts.left_by_export` to the secrets that the export
    /// leaves out. That field stays `None` if no export succeeds. The caller's decision then refuses the
    /// restart if it would lose secrets without the operator's consent.
    ///
    /// A rehearsal only probes what could be exported, and returns a finding that states what will be
    /// carried. A real export returns a finding only if the shield's settings could not be exported.
    pub(super) async fn export_memory(
        &mut self,
        facts: &mut Facts,
    ) -> Result<Option<Finding>, DataError> {
        // Read the fence and the files' time before the export, so that a write during the export
        // counts as a later change.
        let fence = self.host.fence();
        let Some(memory) = self.note_exit().await? else {
            return Ok(None);
        };
        let is_planned = self.records.restart().is_some();
        let carry = self.records.carry_mut();
        // Make the running process the holder, so that its exit is noticed even if no export follows. If an
        // export exists, the holder must stay as it was then, to show whether that export is still current.
        if carry.export().is_empty() && !is_planned {
            carry.follow(memory, None);
        }

        let is_rehearsal = facts.is_rehearsal();
        match &mut facts.live {
            Live::Stopped => return Ok(None),
            // The daemon cannot log in, so it cannot export. Tell the operator only if the database refuses
            // the login at the real restart, as after a change of the password. Any other login problem has
            // already been reported in the rehearsal.
            Live::Uncounted {
                why: DataError::LoginRefused,
                ..
            } if !is_rehearsal => {
                return Ok(Some(Finding::SettingsNotExported(DataError::LoginRefused)));
            }
            Live::Uncounted { why, .. } if why.is_login() => return Ok(None),
            // The database cannot be counted, but an earlier export still has every secret. The restart
            // therefore loses none, so clear `in_use`, which lists the models that it may lose.
            Live::Uncounted { in_use, .. } if carry.is_export_current(memory) => {
                in_use.clear();
                return Ok(None);
            }
            // The count has just timed out, so an export would only time out too.
            Live::Uncounted {
                why: DataError::NoResponse { .. },
                ..
            } => return Ok(None),
            Live::Counted(_) | Live::Uncounted { .. } => {}
        }

        let mode = if is_rehearsal {
            ExportMode::Probe
        } else {
            carry.export_mode()
        };
        let mut exported = match self.host.export(mode).await {
            Ok(exported) => exported,
            // The database has just responded to a count, so return the error and have the step retried.
            Err(why) if why.is_interruption() && facts.counted().is_some() => return Err(why),
            Err(why @ DataError::BadResponse { .. }) if !is_rehearsal => {
                return Ok(Some(Finding::SettingsNotExported(why)));
            }
            Err(_) => return Ok(None),
        };
        if may_have_unexported_secrets(carry, memory) {
            exported.left.extend(hidden_by_seal(facts));
        }
        if is_rehearsal {
            facts.left_by_export = Some(exported.left);
            let has_content = !exported.export.is_empty();
            return Ok(has_content.then_some(Finding::WillCarry(exported.export)));
        }
        carry.record_export(&exported, memory, fence);
        facts.left_by_export = Some(exported.left);
        Ok(exported.settings_refusal.map(Finding::SettingsNotExported))
    }
}

/// Whether the vault's files hold secrets, and no earlier export of them awaits its import.
fn may_have_unexported_secrets(carry: &Carry, memory: MemoryState) -> bool {
    let is_exported = carry.is_import_due() && carry.export().secrets > 0;
    memory.written_unix_ms.is_some() && !is_exported
}

/// Returns a sealed vault's secrets as a possible loss, if the restart changes the binary.
///
/// A *sealed* vault looks empty until an operator enters its passphrase, so the export omits its secrets.
/// An older binary may replace it with an empty vault. The counts before and after the restart would both
/// be zero, and would not reveal that loss.
fn hidden_by_seal(facts: &Facts) -> Option<Loss> {
    let task = &facts.task;
    // A sealed vault must not block the automatic rollback from a binary that has not passed its checks.
    let undoes_unverified_start = task.policy.recovery && facts.situation != Situation::Verified;
    if task.target == facts.writer || undoes_unverified_start {
        return None;
    }
    let live = facts.counted()?;
    let model = live.sealed.iter().find(|model| !live.has_records(model))?;
    let files = vec!["the sealed vault, unless it is unsealed first".to_owned()];
    Some(Loss::new(model, Amount::Files(files)))
}

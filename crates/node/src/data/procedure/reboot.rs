//! Prepares a drained node for a restart that an operator makes, such as a reboot of its host.
//!
//! The host does not see that stop coming, so it exports the secrets in advance. `catch_up` imports
//! them, as it does after a crash.

use aegis_updates_model::base::text::format_names;
use aegis_updates_model::data::{DataError, Export, Loss, Storage};
use aegis_updates_model::plans::outlook::Outlook;

use super::host::{DataHost, Process};
use super::step::Step;

/// What a reboot does to a drained node's data.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RebootNote {
    #[error("exported {0}, which the daemon imports after a reboot during this drain")]
    Exported(Export),
    /// What the vault holds and the export does not.
    #[error("a reboot may lose what cannot be exported from the {0}")]
    Unexportable(Loss),
    #[error(
        "a reboot may lose all secrets and the shield's settings, which were not exported: {0}"
    )]
    NotExported(DataError),
    #[error("a reboot may lose the shield's settings, which were not exported: {0}")]
    SettingsNotExported(DataError),
    #[error(
        "a reboot loses all data that was not exported, because the database runs without --data-dir"
    )]
    NoDataDirectory,
    #[error(
        "a reboot loses the replicated writes (SQL) that peers accept while this node is down. Pause SQL writes until it runs again"
    )]
    ReplicatedWrites,
    /// The other nodes on the same machine.
    #[error(
        "a reboot also stops {} on the same host, whose secrets are not exported. `aegis-updates doctor` prints the step that exports them at every shutdown",
        format_names(.0)
    )]
    SharedHost(Vec<String>),
}

/// Exports what the database holds only in memory. Fails if another attempt may succeed. A refusal
/// becomes a note instead, because the host must remain maintainable.
pub async fn export_for_reboot(host: &mut impl DataHost) -> Result<Vec<RebootNote>, DataError> {
    let mut step = Step::load(host).await?;
    let Process::Running(_) = step.host.observe_process().await? else {
        return Ok(Vec::new());
    };
    let Some(memory) = step.note_exit().await? else {
        return Ok(Vec::new());
    };
    let (carry, storage) = (step.records.carry_mut(), step.host.layout().storage);
    let mut notes =
        Vec::from_iter((storage == Storage::Memory).then_some(RebootNote::NoDataDirectory));
    match step.host.export(carry.export_mode()).await {
        Ok(exported) => {
            carry.record_export(&exported, memory, None);
            notes.extend(
                (!carry.export().is_empty()).then_some(RebootNote::Exported(carry.export())),
            );
            notes.extend(exported.left.into_iter().map(RebootNote::Unexportable));
            if let Some(why) = exported.settings_refusal {
                notes.push(RebootNote::SettingsNotExported(why));
            }
            step.records.record_countable(true);
        }
        Err(why) if why.is_interruption() => return Err(why),
        // The database has no vault.
        Err(DataError::NotCountable) if !memory.is_in_use() => {}
        Err(why) => {
            // Lets `catch_up` report the loss. An earlier export must not appear to be current.
            if carry.export().secrets == 0 {
                carry.follow(memory, None);
            }
            notes.push(if memory.is_in_use() || storage != Storage::Directory {
                RebootNote::NotExported(why)
            } else {
                RebootNote::SettingsNotExported(why)
            });
        }
    }
    step.store().await?;
    Ok(notes)
}

impl RebootNote {
    pub const fn outlook(&self) -> Outlook {
        match self {
            Self::Exported(_) => Outlook::RebootKeepsData,
            _ => Outlook::RebootMayLoseData,
        }
    }
}

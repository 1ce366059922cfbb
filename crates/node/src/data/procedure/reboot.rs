//! Exports what Aegis forgets when it restarts, before a stop that an operator makes, such as a reboot of a
//! drained node's host. That is the secrets in its vault, and the settings of its shield (its request
//! filter). Each `RebootNote` tells the operator what the stop will keep or may lose.
//!
//! `check_stop` has already required consent for any loss. After the stop, `catch_up` imports the export
//! into the next database process.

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
    #[error("a reboot may lose data, because the database's next start was not rehearsed: {0}")]
    NotRehearsed(DataError),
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
    #[error("a reboot also erases the data of {0}, which runs on the same host without --data-dir")]
    NeighborInMemory(String),
    #[error(
        "a reboot also stops {0} on the same host, and erases its data if it has no --data-dir. Its daemon did not respond"
    )]
    NeighborUnchecked(String),
}

impl RebootNote {
    /// Returns the note for another node on the same host, unless it is known to have a data directory.
    pub fn of_neighbor(name: String, is_in_memory: Option<bool>) -> Option<Self> {
        match is_in_memory {
            Some(false) => None,
            Some(true) => Some(Self::NeighborInMemory(name)),
            None => Some(Self::NeighborUnchecked(name)),
        }
    }

    /// Returns whether the drain's summary should present this note as data kept or as data at risk.
    pub const fn outlook(&self) -> Outlook {
        match self {
            Self::Exported(_) => Outlook::RebootKeepsData,
            _ => Outlook::RebootMayLoseData,
        }
    }
}

/// Exports what the database holds only in memory, and returns the notes for the operator.
///
/// A database that is down, or that keeps nothing only in memory, needs no export. After a temporary
/// error this fails, so that the caller retries. If the database refuses the export, the refusal becomes
/// a note, because `check_stop` has already required consent for the loss.
pub async fn export_for_reboot(host: &mut impl DataHost) -> Result<Vec<RebootNote>, DataError> {
    let mut step = Step::load(host).await?;
    let Process::Running(_) = step.host.observe_process().await? else {
        return Ok(Vec::new());
    };
    // `note_exit` first records the exit of any earlier holder. `memory` names the running process and when
    // it last wrote a secret, and is `None` for a database that keeps nothing only in memory.
    let Some(memory) = step.note_exit().await? else {
        return Ok(Vec::new());
    };
    let carry = step.records.carry_mut();
    let storage = step.host.layout().storage;
    let mut notes = Vec::new();
    if storage == Storage::Memory {
        notes.push(RebootNote::NoDataDirectory);
    }
    match step.host.export(carry.export_mode()).await {
        Ok(exported) => {
            // `None` records that no fence protects this export from later writes.
            carry.record_export(&exported, memory, None);
            if !carry.export().is_empty() {
                notes.push(RebootNote::Exported(carry.export()));
            }
            notes.extend(exported.left.into_iter().map(RebootNote::Unexportable));
            if let Some(why) = exported.settings_refusal {
                notes.push(RebootNote::SettingsNotExported(why));
            }
            step.records.record_countable(true);
        }
        Err(why) if why.is_interruption() => return Err(why),
        // The database has no vault API, and has stored no secrets (`is_in_use`), so there is nothing to
        // export.
        Err(DataError::NotCountable) if !memory.is_in_use() => {}
        Err(why) => {
            // Record `memory`, so that `catch_up` can report the lost secrets after the stop. But an earlier
            // export of secrets must keep its write time, because a later one shows that it is outdated.
            if carry.export().secrets == 0 {
                carry.follow(memory, None);
            }
            // The vault's file shows whether this process has stored secrets. If it has not, only the
            // shield's settings are at risk. A database without a data directory has no such file, so
            // assume that it has secrets.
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

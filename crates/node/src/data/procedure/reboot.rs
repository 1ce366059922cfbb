//! Prepares a drained node for a stop that an operator makes, such as a reboot of its host.
//!
//! The host cannot tell when that stop will come, so it does two things during the drain:
//!
//! 1. `check_stop` refuses the drain if a stop would lose data, unless the operator has consented to that
//!    loss with `--accept-loss`.
//! 2. `export_for_reboot` saves what Aegis forgets when it restarts: the secrets in its vault, and the
//!    settings of its shield (its request filter).
//!
//! After the stop, `catch_up` in another module imports the export into the next database process.
//! Restoring a database backup also stops the database, and takes the same two steps, with
//! `check_backup_restore` in place of `check_stop`.
//!
//! The functions use three helpers:
//!
//! - `Step` gives access to the host and to `records`, the stored state of the data checks.
//! - The *carry* is the part of that state that describes the last export, and which database process has
//!   the secrets in its memory.
//! - `answer` runs a decision function, and gathers each further fact that the function asks for.

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::text::format_names;
use aegis_updates_model::data::{DataError, DataTask, Export, Finding, Loss, Objection, Storage};
use aegis_updates_model::plans::data_policy::DataPolicy;
use aegis_updates_model::plans::outlook::Outlook;

use super::host::{DataHost, Process, Sampling};
use super::prepare::with_consent_to_miss_writes;
use super::questions::answer;
use super::step::Step;
use crate::data::decision::{decide_backup_restore, decide_manual_stop};
use crate::data::evidence::{Facts, Stage};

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
    #[error("a reboot also erases the data of {0}, which runs on the same host without --data-dir")]
    NeighborInMemory(String),
    #[error(
        "a reboot also stops {0} on the same host, and erases its data if it has no --data-dir. Its daemon did not respond"
    )]
    NeighborUnchecked(String),
}

/// Fails if stopping the database would lose data that `policy` does not accept. Otherwise returns the
/// findings for the operator, including the accepted losses. It changes no stored state and does not
/// restart the database, so a preview can call it.
pub async fn check_stop(
    host: &mut impl DataHost,
    policy: &DataPolicy,
) -> Result<Vec<Finding>, Objection> {
    let mut step = Step::load(host).await?;
    let task = |binary| DataTask {
        is_rollback: false,
        policy: policy.clone(),
        ..DataTask::recovery(binary)
    };
    let Some(mut facts) = step.observe_stop(task).await? else {
        return Ok(Vec::new());
    };
    facts.moves_clients = step.host.moves_clients().await;
    // While the database is down, the host must store the writes that peers replicate to it. If it
    // cannot, `without_write_store` decides whether the node may miss them.
    let writes = match step.host.check_write_store().await {
        Ok(()) => Ok(Vec::new()),
        Err(why) => step.without_write_store(&facts, why),
    };
    match answer(step.host, facts, decide_manual_stop).await {
        Ok((start, _)) => Ok([start.findings, writes?].concat()),
        // The stop needs consent, and so do the missed writes. Ask for both at once, so that the
        // operator's next attempt succeeds.
        Err(objection) if writes.is_err() => Err(with_consent_to_miss_writes(objection)),
        Err(objection) => Err(objection),
    }
}

/// Like `check_stop`, for the restore of a database backup that the binary `target` will read.
pub async fn check_backup_restore(
    host: &mut impl DataHost,
    policy: &DataPolicy,
    target: Digest,
) -> Result<Vec<Finding>, Objection> {
    let mut step = Step::load(host).await?;
    let task = |_: Digest| DataTask {
        policy: policy.clone(),
        ..DataTask::recovery(target)
    };
    let Some(facts) = step.observe_stop(task).await? else {
        return Ok(Vec::new());
    };
    let (start, _) = answer(step.host, facts, decide_backup_restore).await?;
    Ok(start.findings)
}

impl<H: DataHost> Step<'_, H> {
    /// Counts the database's records and gathers the other facts for a decision about a stop. `task`
    /// builds the request for that decision from the running binary's digest. Returns `None` if the
    /// database is down, or has no API with which to count its records. If the database does not respond,
    /// the stored state tells whether it has that API.
    async fn observe_stop(
        &mut self,
        task: impl FnOnce(Digest) -> DataTask,
    ) -> Result<Option<Facts>, DataError> {
        let process @ Process::Running(binary) = self.host.observe_process().await? else {
            return Ok(None);
        };
        let is_countable = self.host.is_countable().await;
        if !is_countable.unwrap_or(!self.records.is_uncountable()) {
            return Ok(None);
        }
        let task = task(binary);
        let mut facts = self.observe(&task, process, Sampling::Once).await?;
        // The database is not being stopped yet. In `Stage::Rehearsal`, `export_memory` writes nothing,
        // and only finds out what an export would lack.
        facts.stage = Stage::Rehearsal;
        let (_, facts) = self.export_memory(facts).await?;
        Ok(Some(facts))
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
        // The database has no vault API, and has stored no secrets (`is_in_use`), so there is nothing to
        // export.
        Err(DataError::NotCountable) if !memory.is_in_use() => {}
        Err(why) => {
            // The export failed. `follow` records the running process and when it last wrote a secret, so
            // that `catch_up` can report the lost secrets after the stop. Skip that if an earlier export
            // has secrets. The time recorded with that export must stay, because a later write time shows
            // that the export is outdated.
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

//! What a host tells the cluster about its node's data: the problems that an operator can still
//! repair, and the losses that have happened without consent.
//!
//! An operator *consents* to a model's loss with `--accept-loss`. Without that consent, the host refuses a
//! rollback that would lose data, and `DataStatus` reports why.
//!
//! *Replicated writes* are the SQL writes that peers send to the node. While the database is down, the host
//! keeps them in a *write store* and applies them later. A table is *level* if it has as many rows as on
//! the peers, and a *gap* is a difference in that number.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::table_gaps::TableGaps;
use crate::base::copy_id::CopyId;
use crate::base::digest::Digest;
use crate::plans::data_policy::REPLICATED_WRITES;

/// The open data problems of a node. It is part of each health sample, and is not replicated.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct DataStatus {
    /// The models that lack records since the last restart. If there are any, the node is not ready.
    pub missing: BTreeSet<String>,
    /// The `--accept-loss` models without which the host refused its last rollback.
    pub rollback_loses: BTreeSet<String>,
    /// Those of the models that would lose every record, and not only their recent changes.
    pub rollback_empties: BTreeSet<String>,
    /// The host refused its last rollback because it cannot rehearse it.
    pub rollback_needs_skip_rehearsal: bool,
    /// Whether the host refused its last rollback because it cannot log in to export the secrets.
    /// Null if `rollback_loses` is empty.
    pub rollback_needs_login: Option<bool>,
    /// The losses that the host has found, and the cluster has not recorded yet.
    pub pending_losses: Vec<LostData>,
    /// The tables behind the node's loss of replicated writes, as they were when the host found it.
    pub table_gaps: TableGaps,
    /// For each model that a crash has damaged, the copy that holds its earlier records.
    pub restorable: BTreeMap<String, CopyId>,
    /// The data that a binary which was installed outside a plan cannot read.
    pub unreadable: Option<UnreadableData>,
    /// The binaries for which the host has finished looking for `unreadable` data. Null if it is not
    /// looking, as while the database is down.
    pub examined_binaries: Option<BTreeSet<Digest>>,
    /// Whether `doctor` on the host lists the names of lost secrets.
    pub lists_lost_secrets: bool,
    /// Whether the database refuses the host's login while it has secrets that a restart forgets.
    pub is_export_login_refused: bool,
    /// When the node's last successful `node backup` began. Null if it has had none.
    pub last_backup_unix_ms: Option<u64>,
}

impl DataStatus {
    /// Whether the node has no missing or unreadable data, no refused rollback and no loss that the cluster
    /// has yet to record. The fields that are copied below are ignored. They describe an earlier loss,
    /// the progress of a check, a refused login or a backup, and a rollback would repair none of those.
    pub fn is_clear(&self) -> bool {
        let clear = Self {
            table_gaps: self.table_gaps.clone(),
            restorable: self.restorable.clone(),
            examined_binaries: self.examined_binaries.clone(),
            lists_lost_secrets: self.lists_lost_secrets,
            is_export_login_refused: self.is_export_login_refused,
            last_backup_unix_ms: self.last_backup_unix_ms,
            ..Self::default()
        };
        *self == clear
    }
}

/// Files that are still on disk, and from which an installed or running binary reads nothing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct UnreadableData {
    /// The binary that cannot read the files.
    pub binary: Digest,
    /// The binary that wrote them.
    pub previous: Digest,
    /// The data models that the files belong to.
    pub models: BTreeSet<String>,
}

impl UnreadableData {
    pub const fn new(binary: Digest, previous: Digest, models: BTreeSet<String>) -> Self {
        Self {
            binary,
            previous,
            models,
        }
    }
}

/// A loss that no operator accepted, and that the host cannot undo automatically.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct LostData {
    /// The data model, such as `vault` or `replicated-writes`.
    pub model: String,
    /// The number of records. Null if unknown.
    pub records: Option<u64>,
    pub cause: LossCause,
}

/// How data was lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum LossCause {
    /// The records existed only in the memory of a process that has exited, or no binary reads
    /// them back from its files.
    Restart,
    /// The count fell during a restart in which clients were not shut out, so they may have
    /// deleted the records.
    Unexplained,
    /// The store for replicated writes was full.
    StoreFull,
    /// Replicated writes were not stored or not applied for some time.
    Interrupted,
    /// New replicated writes were applied before stored ones, so an update or a delete may have
    /// missed its row.
    Reordered,
    /// The model was empty after a crash, and the next process had already replaced its files. Nothing
    /// shows whether the crash or a client emptied it.
    Overwritten,
    /// The secrets were imported from an export, and clients may have changed some between that export
    /// and the exit of the process.
    OutdatedExport,
    /// Tables that were level with the peers' have a gap after an outage outside a plan.
    Outage,
    /// The database may have crashed, and the host has no counts to compare: it had no data directory,
    /// or it refused to be counted afterwards. The loss names the model `uncounted`.
    Uncounted,
}

impl LostData {
    /// Returns the loss of replicated writes that `gaps` suggest. Each missing or extra row counts as one
    /// write.
    pub fn of_gaps(gaps: &TableGaps, cause: LossCause) -> Self {
        let rows = gaps.0.values().map(|rows| rows.unsigned_abs()).sum();
        Self::new(REPLICATED_WRITES, Some(rows), cause)
    }

    /// Returns the possible loss in a crash that no count can confirm or rule out.
    pub fn uncounted() -> Self {
        Self::new("uncounted", None, LossCause::Uncounted)
    }

    pub fn new(model: &str, records: Option<u64>, cause: LossCause) -> Self {
        Self {
            model: model.to_owned(),
            records,
            cause,
        }
    }

    /// Whether the host has evidence that data was lost. If not, the loss is only possible, and messages
    /// must describe it as possible.
    pub const fn is_certain(&self) -> bool {
        match self.cause {
            LossCause::Restart | LossCause::StoreFull => true,
            LossCause::Unexplained
            | LossCause::Interrupted
            | LossCause::Reordered
            | LossCause::Overwritten
            | LossCause::OutdatedExport
            | LossCause::Outage
            | LossCause::Uncounted => false,
        }
    }

    /// Returns the phrase that introduces these losses in a message. It says "possible" unless one is
    /// certain.
    pub fn headline<'a>(losses: impl IntoIterator<Item = &'a Self>) -> &'static str {
        if losses.into_iter().any(Self::is_certain) {
            "a loss of data"
        } else {
            "a possible loss of data"
        }
    }

    /// Returns a phrase such as "3 records of sql".
    fn describe_amount(&self) -> String {
        let model = &self.model;
        let is_writes = model == REPLICATED_WRITES;
        match self.records {
            Some(1) if is_writes => "1 replicated write".to_owned(),
            Some(writes) if is_writes => format!("{writes} replicated writes"),
            None if is_writes => "some replicated writes".to_owned(),
            Some(1) => format!("1 record of {model}"),
            Some(records) => format!("{records} records of {model}"),
            None if model == "vault" => "an unknown number of vault secrets".to_owned(),
            None => format!("an unknown number of records of {model}"),
        }
    }
}

impl fmt::Display for LostData {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let model = &self.model;
        let amount = self.describe_amount();
        f.write_str(&match self.cause {
            LossCause::Restart => format!("a restart lost {amount}"),
            LossCause::Unexplained => {
                format!("a restart may have lost {amount}, unless clients deleted them")
            }
            LossCause::Overwritten => {
                format!("a crash may have lost {amount}, unless clients had deleted them all")
            }
            LossCause::OutdatedExport => {
                format!("a restart may have lost the changes to the {model} since its last export")
            }
            LossCause::Outage => format!("the database may have missed {amount} while it was down"),
            LossCause::Uncounted => {
                "a restart may have lost records that the host could not count".to_owned()
            }
            LossCause::StoreFull => format!("the write store was full and refused {amount}"),
            LossCause::Reordered => format!(
                "{amount} arrived out of order, so an update or a delete may have missed its row"
            ),
            LossCause::Interrupted => format!("{amount} may not have been applied"),
        })
    }
}

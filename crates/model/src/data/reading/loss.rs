//! Describes data that a restart or a rollback has lost or would lose, and words it for an
//! operator.
//!
//! A loss concerns one *model*, a kind of data such as `sql`, whose records are grouped in *items*,
//! such as tables. A *copy* is a saved state of the data directory. Restoring one loses whatever
//! changed after it was made.

use std::collections::BTreeSet;
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::base::text::format_names;
use crate::data::copy::CopyId;
use crate::data::error::DataError;

/// Data of one model that is, or would be, lost.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Loss {
    pub model: String,
    pub amount: Amount,
}

/// How much of the model is lost. In the variants, "the binary" is the database binary that the restart or
/// the rollback starts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Amount {
    /// `missing` of the model's `total` records are lost. `items` are the tables or collections that
    /// shrank or disappeared. If `missing` is 0, only empty ones have disappeared.
    Records {
        missing: u64,
        total: u64,
        items: Vec<String>,
        /// The records exist only in the running process's memory, and not in its files.
        #[serde(default)]
        is_unsaved: bool,
    },
    /// All `total` records are lost, because the binary responds to requests for this model with the
    /// error `why`.
    NotServed { total: u64, why: DataError },
    /// The binary reads nothing from these files.
    Files(Vec<String>),
    /// The binary returns IDs or values from these tables or collections that differ from the original
    /// ones.
    Values(Vec<String>),
    /// A rollback restores the copy from before the update, so whatever changed since is lost. `now` and
    /// `copy` are the record counts of the live data and of that copy, if known.
    Changes {
        now: Option<u64>,
        copy: Option<u64>,
        /// The files that make the restore necessary, because the old binary reads nothing from
        /// them.
        #[serde(default)]
        unread: Vec<String>,
    },
    /// An operator has chosen to restore this copy, so whatever changed after it was made is lost.
    ChangesSince(CopyId),
    /// An archive's records replace those that the node has.
    Replaced,
    /// The database has failed to write its latest records to its files, so they are lost when it stops.
    Unsaved,
    /// The model may have records, but they could not be counted, so a loss cannot be ruled out.
    Uncounted,
    /// While the node is drained, a load balancer would send its clients to other nodes. Their
    /// unreplicated writes would stay on those nodes when the clients return. The *agent check* in the
    /// message is the port on which the balancer polls the node's readiness.
    Moved,
}

impl Loss {
    pub fn new(model: &str, amount: Amount) -> Self {
        let model = model.to_owned();
        Self { model, amount }
    }

    /// Returns one loss of `amount` for each of the models.
    pub fn of_each(models: &BTreeSet<String>, amount: &Amount) -> Vec<Self> {
        let loss = |model: &String| Self::new(model, amount.clone());
        models.iter().map(loss).collect()
    }

    /// Returns the loss of these files, or `None` if there are none.
    pub(super) fn of_files(model: &str, files: Vec<String>) -> Option<Self> {
        (!files.is_empty()).then(|| Self::new(model, Amount::Files(files)))
    }

    /// Whether this is an `Amount::Records` loss, and `explains(model, item)` is true for every item that
    /// shrank. A caller uses this to rule out a real loss, for example if all of those items have records
    /// that expire.
    pub fn all_items(&self, explains: impl Fn(&str, &str) -> bool) -> bool {
        matches!(&self.amount, Amount::Records { items, .. }
            if items.iter().all(|item| explains(&self.model, item)))
    }

    /// Whether only the running process holds, or held, these records.
    pub const fn is_unsaved(&self) -> bool {
        match self.amount {
            Amount::Records { is_unsaved, .. } => is_unsaved,
            Amount::Unsaved => true,
            _ => false,
        }
    }

    /// Returns the number of lost records, if it is known.
    pub const fn records(&self) -> Option<u64> {
        match self.amount {
            Amount::Records { missing, .. } => Some(missing),
            _ => None,
        }
    }
}

/// Merges two lists of losses. If both lists have a loss for a model, only the one in `first` is kept.
pub fn merge(mut first: Vec<Loss>, second: Vec<Loss>) -> Vec<Loss> {
    for loss in second {
        if !first.iter().any(|existing| existing.model == loss.model) {
            first.push(loss);
        }
    }
    first
}

pub fn models_of(losses: &[Loss]) -> BTreeSet<String> {
    losses.iter().map(|loss| loss.model.clone()).collect()
}

impl fmt::Display for Loss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let model = &self.model;
        match &self.amount {
            Amount::Records {
                missing,
                total,
                items,
                is_unsaved,
            } => {
                match missing {
                    0 => write!(f, "{model}: empty tables")?,
                    _ => write!(f, "{model}: {missing} of {total}")?,
                }
                // A model without tables has a single item, named after the model. Do not print that name
                // twice.
                if items.iter().any(|item| item != model) {
                    write!(f, " ({})", format_names(items))?;
                }
                if *is_unsaved {
                    f.write_str(
                        ", which the running database holds but does not read back from its files",
                    )?;
                }
                Ok(())
            }
            Amount::NotServed { total, why } => write!(f, "{model}: {total} unreadable ({why})"),
            Amount::Values(items) if items.iter().all(|item| item == model) => {
                write!(f, "{model}: values differ")
            }
            Amount::Values(items) => write!(f, "{model}: values differ in {}", format_names(items)),
            Amount::Files(files) => write!(f, "{model}: all in {}", format_names(files)),
            Amount::Changes { now, copy, unread } => {
                match (now, copy) {
                    (Some(now), Some(copy)) => write!(
                        f,
                        "changes to {model} since the roll, with {now} records now and {copy} in the copy"
                    )?,
                    _ => write!(f, "any changes to {model} since the roll")?,
                }
                if !unread.is_empty() {
                    let files = format_names(unread);
                    write!(f, ", because the old binary cannot read {files}")?;
                }
                Ok(())
            }
            Amount::ChangesSince(copy) => write!(f, "any changes to {model} since copy {copy}"),
            Amount::Replaced => write!(f, "{model}: replaced by the archive"),
            Amount::Unsaved => write!(
                f,
                "{model}: the database has failed to save its latest records"
            ),
            Amount::Uncounted => write!(f, "{model}: records that cannot be counted"),
            Amount::Moved => write!(
                f,
                "{model}: a load balancer follows the agent check, so it would move this node's clients away from their data; \
                 to make them wait instead, see docs/guides/balancers.md"
            ),
        }
    }
}

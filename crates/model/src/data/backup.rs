//! Why a host refuses or cancels `node backup` or `node restore`.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use super::error::DataError;
use super::reading::Loss;
use super::reasons::Objection;
use crate::base::text::format_names;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum BackupError {
    #[error("the database is not running")]
    NotRunning,
    #[error(
        "the database runs without --data-dir, so it has no files. To give it a data directory, see \
         docs/getting-started/one-machine.md"
    )]
    InMemory,
    #[error("the node is not verified since its last restart; see `aegis-updates status`")]
    NotVerified,
    #[error("the vault cannot be read: {0}")]
    Vault(DataError),
    #[error(
        "the secrets have not been imported since the last restart; see `aegis-updates status`"
    )]
    ImportDue,
    #[error("{model} cannot be counted: {why}")]
    Uncounted { model: String, why: DataError },
    /// The paths are relative to the data directory.
    #[error(
        "the database kept rewriting {} during the copy",
        format_names(&Vec::from_iter(.0.iter().map(|it| it.display().to_string())))
    )]
    Torn(Vec<PathBuf>),
    /// The last attempt to copy, for which clients wait, was impossible or took too long.
    #[error("{0}. The host could not make clients wait long enough to copy the files again")]
    CannotWait(Box<Self>),
    /// The phrase completes "the database …".
    #[error("on the copy of its data, the database {0}")]
    DoesNotStart(String),
    #[error(
        "the database holds records that it does not read back from its files ({}), which a restart \
         would lose too; see docs/guides/backups.md",
        format_names(&Vec::from_iter(.0.iter().map(Loss::to_string)))
    )]
    NotSaved(Vec<Loss>),
    #[error("the command has exited")]
    Abandoned,
    #[error("a plan needs the node; try again when it has ended")]
    Interrupted,
    #[error("a rollback needs the node; try again when it has ended")]
    Cancelled,
    #[error(
        "the archive is of node {node} in cluster {cluster}, and this node may have records of \
         its own. To restore it here anyway, first start the database on an empty data directory"
    )]
    Foreign { cluster: String, node: String },
    #[error(
        "the archive has secrets, and `database.carry_secrets = false` keeps them off this host's disk. \
         Set it to true, and restart the daemon"
    )]
    SecretsForbidden,
    /// The restart that restores the archive would be refused.
    #[error(transparent)]
    Refused(#[from] Objection),
    #[error(transparent)]
    Failed(#[from] DataError),
}

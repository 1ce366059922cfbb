//! The reasons why a host still keeps clients from its database after a restart has failed.
//!
//! During a restart, firewall rules (the *fence*) keep clients out, so that a rollback loses no write.
//! A host has *given up* when it makes no further attempt at that restart. The host then removes the
//! fence, unless one of these causes applies. `aegis-updates status` shows the cause's message.
//!
//! | Cause | Why the fence stays |
//! |---|---|
//! | `DataMissing` | Records are missing, and restoring them from a copy would discard any new writes |
//! | `RestoreIncomplete` | The data files are only partly restored from a copy |
//! | `Unverified` | The binary has not passed the data checks, so it may still have to be rolled back |
//! | `NoResponse` | The database does not respond, so clients would gain nothing |
//! | `Checking` | The database is healthy again, and the data checks are being repeated |

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

const KEEPS_OUT: &str = "aegis-updates keeps clients out of this database";
const ROLL_BACK: &str = "If this lasts over a minute, run `aegis-updates rollback`";

/// Why a host that has given up still shuts clients out.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema, thiserror::Error)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum FenceCause {
    #[error("{KEEPS_OUT}, because their writes could make the loss permanent")]
    DataMissing,
    #[error("{KEEPS_OUT}, because a restore is incomplete. {ROLL_BACK}")]
    RestoreIncomplete,
    #[error("{KEEPS_OUT}, because its binary is not verified. {ROLL_BACK}")]
    Unverified,
    #[error("{KEEPS_OUT} until it responds")]
    NoResponse,
    #[error("{KEEPS_OUT} while it repeats the data checks, and then lets them in")]
    Checking,
}

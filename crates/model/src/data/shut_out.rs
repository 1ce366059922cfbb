//! The reasons why a fence outlasts a failed restart.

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

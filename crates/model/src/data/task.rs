//! What the host state machine asks of the data checks.

use serde::{Deserialize, Serialize};

use crate::base::digest::Digest;
use crate::base::duration::Millis;
use crate::base::ids::Generation;
use crate::plans::data_policy::DataPolicy;
use crate::plans::deadlines::Deadlines;

/// The parameters of a rehearsal or of the protection of one restart.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DataTask {
    pub generation: Generation,
    pub target: Digest,
    /// The version that the target must report. Set only for the rehearsal of an update.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<String>,
    pub is_rollback: bool,
    /// An update to an older version, which converts data as a rollback does.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_downgrade: bool,
    /// The plan cannot be rolled back, so it makes no copy.
    #[serde(rename = "needs_no_copy")]
    pub is_irreversible: bool,
    /// The binary to which a rollback of this update returns.
    #[serde(default)]
    pub rollback_target: Option<Digest>,
    pub policy: DataPolicy,
    /// How long a rehearsed binary may take to become healthy.
    pub start_timeout: Millis,
    /// How long a rehearsed binary may take to exit.
    pub stop_timeout: Millis,
}

impl DataTask {
    pub const fn may_convert(&self) -> bool {
        self.is_rollback || self.is_downgrade
    }

    /// Returns the task of a rollback that a host makes without a plan.
    pub fn recovery(target: Digest) -> Self {
        let deadlines = Deadlines::default();
        Self {
            generation: Generation::default(),
            target,
            version: None,
            is_rollback: true,
            is_downgrade: false,
            is_irreversible: false,
            rollback_target: None,
            policy: DataPolicy::recovery(),
            start_timeout: deadlines.verify,
            stop_timeout: deadlines.stop,
        }
    }
}

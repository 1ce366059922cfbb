//! Defines the request with which a host has the data checks examine one restart.
//!
//! The checks run twice: as a *rehearsal* on a copy of the data while the node still serves, and
//! again just before the database stops. They either allow the restart or refuse it because it
//! would lose data.

use serde::{Deserialize, Serialize};

use crate::base::digest::Digest;
use crate::base::duration::Millis;
use crate::base::ids::Generation;
use crate::plans::data_policy::DataPolicy;
use crate::plans::deadlines::Deadlines;

/// The restart to check, and the plan's options for it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DataTask {
    /// The number of the cluster's order to this node. It increases with each new order.
    pub generation: Generation,
    /// The binary to start.
    pub target: Digest,
    /// The version that the target must report. Set only for the rehearsal of an update.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<String>,
    pub is_rollback: bool,
    /// This is an update to an older version, which converts data as a rollback does.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_downgrade: bool,
    /// The plan cannot be rolled back, so it makes no copy of the data.
    #[serde(rename = "needs_no_copy")]
    pub is_irreversible: bool,
    /// The binary to which a rollback of this update returns.
    #[serde(default)]
    pub rollback_target: Option<Digest>,
    /// The operator's options, such as `--accept-loss` and `--skip-rehearsal`.
    pub policy: DataPolicy,
    /// How long a rehearsed binary may take to become healthy.
    pub start_timeout: Millis,
    /// How long a rehearsed binary may take to exit.
    pub stop_timeout: Millis,
}

impl DataTask {
    /// Whether data that the target cannot read may be exported into a form that it can.
    pub const fn may_convert(&self) -> bool {
        self.is_rollback || self.is_downgrade
    }

    /// Returns the task of a rollback to `target` that a host makes automatically, without a plan.
    /// It accepts no loss.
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

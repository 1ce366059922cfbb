//! Defines `DataTask`, which describes one restart of the database to the host's data checks.
//!
//! The *data checks* either allow a restart of the database, or refuse it because it would lose data.
//! They run twice: as a *rehearsal* on a copy of the data while the node still serves, and again just
//! before the database stops.

use serde::{Deserialize, Serialize};

use crate::base::digest::Digest;
use crate::base::duration::Millis;
use crate::base::ids::Generation;
use crate::plans::data_policy::DataPolicy;
use crate::plans::deadlines::Deadlines;

/// The restart to check, and the plan's options for it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DataTask {
    /// Identifies the intent (the leader's instruction to the node) that asks for this restart. The
    /// generation increases with each new intent.
    pub generation: Generation,
    /// The binary to start.
    pub target: Digest,
    /// The version that the `target` binary must report. Set only for the rehearsal of an update.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<String>,
    pub is_rollback: bool,
    /// The plan installs an older version, but is not the rollback of an earlier plan.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_downgrade: bool,
    /// The plan cannot be rolled back, so it saves no copy of the data for a rollback.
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
    /// Whether the host may *convert* data that the `target` binary cannot read, by exporting that data
    /// from the newer binary in an older format. Only a move to an older binary needs that.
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

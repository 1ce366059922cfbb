//! The options of a plan. They have the same names and defaults as in the HTTP API.

mod choices;
mod request;

use std::path::PathBuf;
use std::time::Duration;

pub use self::choices::{
    InFlight, MaxUnavailable, OnHandoffFailure, OnNodeFailure, OnQuorumLoss, OnUnreachable, Order,
    PlanKind,
};
use super::ClusterNode;

/// Describes a plan for [`create_plan_with`](super::UpdateOrchestrator::create_plan_with). An option
/// that is `None` takes the cluster's default.
///
/// ```
/// use aegis_updates::orchestrator::options::{OnNodeFailure, PlanOptions};
///
/// let mut options = PlanOptions::default();
/// options.version = Some("0.3.0".into());
/// options.file = Some("aegis-server-0.3.0".into());
/// options.allow_downtime = true;
/// options.on_node_failure = Some(OnNodeFailure::Pause);
/// ```
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct PlanOptions {
    /// What the plan does. The default is an update.
    pub kind: PlanKind,
    /// Why the plan was created, for the journal.
    pub reason: Option<String>,

    /// The version to roll. Required for an update.
    pub version: Option<String>,
    /// A binary, or an archive that contains one, to upload instead of giving a `binary_url`.
    pub file: Option<PathBuf>,
    /// The release's URL. Defaults to the latest upload or roll of this version, and then to the
    /// cluster's release source.
    pub binary_url: Option<String>,
    /// The SHA-256 digest of the release, or of `file`.
    pub sha256: Option<String>,
    /// The digest of the archive at `binary_url`, if `sha256` is that of the binary inside it.
    pub archive_sha256: Option<String>,

    /// The nodes to act on. Defaults to every node.
    pub nodes: Option<Vec<ClusterNode>>,
    /// Selects the nodes of this scope instead of `nodes`.
    pub scope: Option<String>,
    /// Selects only the nodes that have all of these labels, such as `role=replica`.
    pub labels: Vec<String>,
    /// The maximum duration of a drain. Required for a drain.
    pub ttl: Option<Duration>,

    /// Allows a version that is older than the running one.
    pub allow_downgrade: bool,
    /// Allows a plan during which no database serves, as in a cluster of one node.
    pub allow_downtime: bool,
    /// Allows nodes whose binary or settings were changed outside aegis-updates.
    pub allow_drift: bool,

    /// The data models whose loss does not stop the plan, such as `vault`.
    pub accept_loss: Vec<String>,
    /// Skips the rehearsal of the binary on a copy of the data.
    pub skip_rehearsal: bool,
    /// Ends the plan after the rehearsal: as `Cancelled` if it passes, and otherwise as `Failed`.
    pub rehearse_only: bool,
    /// Copies each data directory before the update, and restores the copy in a rollback.
    pub back_up_data: bool,
    /// Declares that the release changes the data irreversibly.
    pub irreversible: bool,
    /// Takes a database backup on every node before the first one is updated.
    pub snapshot: bool,
    /// Restores the models in `accept_loss` from this copy, such as `c-3`, in a restart of one node.
    pub restore_copy: Option<String>,

    /// How many nodes may be down at once.
    pub max_unavailable: Option<MaxUnavailable>,
    /// How many databases must stay healthy.
    pub min_available: Option<u32>,
    /// The order of the nodes.
    pub order: Option<Order>,
    /// When a node's update may start, such as `daily 02:00-04:00`.
    pub window: Option<String>,
    /// Pauses the plan after this many nodes.
    pub canary: Option<u32>,
    /// Stops every node before starting any, so that the two versions never run together.
    pub hard_fork: bool,
    /// The hooks to run, by their names in each host's configuration.
    pub hooks: Vec<String>,

    /// What happens if a node fails.
    pub on_node_failure: Option<OnNodeFailure>,
    /// What happens if a host stays unreachable.
    pub on_unreachable: Option<OnUnreachable>,
    /// What happens after the daemons lose their quorum.
    pub on_quorum_loss: Option<OnQuorumLoss>,
    /// What happens if the leader cannot transfer its leadership.
    pub on_handoff_failure: Option<OnHandoffFailure>,

    /// How long a host may be unreachable before `on_unreachable` applies.
    pub unreachable_after: Option<Duration>,
    /// How long the plan may make no progress before it pauses.
    pub progress_deadline: Option<Duration>,
    /// How long a rollback may take before the plan fails.
    pub rollback_deadline: Option<Duration>,
    /// How long an operator has to intervene before a quorum loss causes a rollback.
    pub rollback_notice: Option<Duration>,
    /// The timing of each node's steps.
    pub deadlines: Deadlines,
}

/// The timeouts, waits and retries of one node's update.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Deadlines {
    /// The timeout for fetching and rehearsing the release.
    pub staging: Option<Duration>,
    /// The longest wait for load balancers to notice a drain.
    pub drain_grace: Option<Duration>,
    /// The timeout for requests in flight to finish.
    pub drain: Option<Duration>,
    /// What happens to requests in flight.
    pub in_flight: Option<InFlight>,
    /// The timeout for flushing the database.
    pub flush: Option<Duration>,
    /// The timeout for the backups and the data checks.
    pub backup: Option<Duration>,
    /// The timeout for stopping the database.
    pub stop: Option<Duration>,
    /// The timeout for starting the database.
    pub start: Option<Duration>,
    /// The timeout for the database to become healthy.
    pub verify: Option<Duration>,
    /// The timeout for the database to rejoin its peers.
    pub rejoin: Option<Duration>,
    /// The longest wait for load balancers to notice that the node is ready.
    pub ready_settle: Option<Duration>,
    /// How long the node must stay healthy before the next one is updated.
    pub soak: Option<Duration>,
    /// How long a verified database may be unhealthy before the node fails.
    pub health_grace: Option<Duration>,
    /// The interval between health probes.
    pub health_interval: Option<Duration>,
    /// The timeout of one health probe.
    pub health_timeout: Option<Duration>,
    /// How many consecutive health probes must succeed.
    pub health_successes: Option<u32>,
    /// How often a failed download is repeated.
    pub staging_retries: Option<u32>,
    /// How often a failed start is repeated.
    pub restart_retries: Option<u32>,
}

//! Inputs to `advance`, the state machine that decides what a database host does next: replicated
//! state, health probes, results of *effects* (operations on the host, such as a stop), and time.
//!
//! The *driver* is the daemon's loop around `advance`, and the *executor* runs the effects. The driver may
//! repeat an input that describes a state at any time. It sends these events only once: `EffectDone`,
//! `PermitRefused`, `ReportRefused`, `Repaired`, `DataLost` and `CrashChecked`.
//!
//! Times in fields such as `at_ms` are milliseconds since the host booted (the *boot-time clock*).

use std::collections::{BTreeMap, BTreeSet};

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::ids::Generation;
use aegis_updates_model::data::status::LostData;
use aegis_updates_model::fleet::intent::{Intent, Permit};
use aegis_updates_model::fleet::node::{Node, ReportedResult};
use aegis_updates_model::fleet::observation::Database;
use aegis_updates_model::fleet::spread::Spread;
use aegis_updates_model::fleet::view::Replication;
use aegis_updates_model::plans::balancer_waits::BalancerWait;
use aegis_updates_model::plans::findings::NodeFinding;
use aegis_updates_model::plans::plan::Plan;
use aegis_updates_model::plans::statement_watch::Watch;
use aegis_updates_model::statements::{Counters, Unread};
use serde::{Deserialize, Serialize};

use super::data_effect::DataOutcome;

/// An event or a state that the driver passes to `advance`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Input {
    /// The daemon has started. It holds the lock that only one executor can hold, so no effect of a
    /// previous daemon is still running. An effect that the ledger shows as in flight may be complete,
    /// partial or not started. This is always the first input.
    Restarted,
    /// Time has passed. Sent several times a second.
    Tick,
    /// The node's replicated state. Sent on every change, and periodically.
    AppliedState(AppliedState),
    HealthProbe(HealthProbe),
    /// The result of an effect that `advance` requested with `Action::Run`. Sent exactly once per effect,
    /// but never for an effect that a previous daemon started.
    EffectDone(EffectDone),
    /// The permit was rejected, or the leader was unreachable. A granted permit appears in
    /// `AppliedState` instead.
    PermitRefused {
        permit: Permit,
        reason: String,
    },
    /// The cluster rejected the host's report with this sequence number. Accepted and undelivered reports
    /// produce no such input.
    ReportRefused {
        sequence: u64,
    },
    /// The host made a repair outside any plan, which should be recorded in the journal.
    Repaired {
        detail: String,
    },
    /// An unplanned restart has lost data, such as what the database held only in memory.
    DataLost(LostData),
    /// The database has crashed, and the data checks have compared its records with those from before.
    CrashChecked(DataOutcome),
    /// When this host last had evidence that the cluster has a quorum: a committed log entry, or a
    /// heartbeat from the current leader. Defaults to the daemon's start time. Sent about once per tick.
    Contact {
        at_ms: u64,
    },
    /// Load balancers poll the daemon for whether the node is ready for clients. This is the value that all
    /// of them have received, or `None` if that is unknown for some balancer. Sent about once per tick
    /// during an update.
    Balancers(Option<Acknowledgement>),
    /// An update normally waits for load balancers to react to a drain and to the node's return. These are
    /// the waits that the host may skip, because its firewall makes clients wait during the restart. Sent
    /// about once per tick during an update.
    SkippedWaits(BTreeSet<BalancerWait>),
    /// How many SQL statements the database has run and failed, or why those counters could not be read.
    /// The request began at `at_ms`.
    Statements {
        at_ms: u64,
        reading: Result<Counters, Unread>,
    },
}

/// A readiness value that every load balancer has received.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Acknowledgement {
    pub ready: bool,
    /// Each balancer received the value at or after this time, on the boot-time clock.
    pub since_ms: u64,
}

/// The part of the replicated state that concerns this node, as the local member has applied it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AppliedState {
    /// The node's newest generation. It remains after its intent is removed.
    pub generation: Generation,
    pub intent: Option<Intent>,
    /// Whether the intent's plan is active.
    #[serde(rename = "live")]
    pub is_plan_active: bool,
    /// The intent's plan cannot be rolled back. The host needs this fact while it stages a release,
    /// and an intent to stage does not include the fact.
    #[serde(default)]
    pub is_plan_irreversible: bool,
    /// Accepted permits for work whose result has not been reported yet.
    #[serde(rename = "open")]
    pub open_permits: Vec<Permit>,
    /// The result that the log has recorded for the newest generation.
    #[serde(rename = "answered")]
    pub result: Option<ReportedResult>,
    /// The sequence number of this host's newest report that the cluster has applied.
    pub sequence: u64,
    /// The node's losses that no operator has acknowledged.
    #[serde(default)]
    pub losses: Vec<LostData>,
    /// An externally installed binary that an operator accepted.
    #[serde(default)]
    pub accepted: Option<Digest>,
    /// The node is observe-only: the agent does nothing to its database except keep it running.
    #[serde(rename = "watched")]
    pub observe_only: bool,
    /// The plan is a hard fork, in which old and new versions must not serve together, and another node
    /// is not verified yet. This node must therefore stay out of rotation.
    #[serde(rename = "others_behind")]
    pub others_unverified: bool,
    /// An operator has drained this node for a limited time, and that time has elapsed.
    pub drain_over: bool,
    /// Whether most of the other nodes are unhealthy too, which suggests that a failure has a cause outside
    /// this node. It is computed only once this node's restart has begun, and is `Local` otherwise.
    #[serde(default)]
    pub spread: Spread,
    /// For how long after its update this host must monitor the rate at which clients' SQL statements fail.
    #[serde(default)]
    pub statements: Watch,
}

/// The result of one check of the database's process, installed binary and health.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HealthProbe {
    /// When the probe started, on the boot-time clock.
    pub at_ms: u64,
    /// How long the probe spent querying the process manager before it sent its request to the database.
    /// `advance` ignores a probe that is too old, and does not count this time toward the probe's age. The
    /// field is zero if the process may have changed meanwhile, so that the time does count.
    #[serde(default)]
    pub inspected_ms: u64,
    /// How long the probe waited for the database's response, up to its timeout.
    #[serde(default)]
    pub waited_ms: u64,
    pub database: Database,
    /// The database reports itself healthy, whether or not its process was found. The readiness that load
    /// balancers poll depends on this field. The field is also true if `is_access_refused` is true, so that
    /// the daemon's own login problem does not take a serving node out of rotation.
    #[serde(default)]
    #[serde(rename = "answers")]
    pub reports_healthy: bool,
    /// The database responded, if only with an error.
    #[serde(default)]
    pub has_response: bool,
    /// The database responded, but the daemon's login or trust settings kept the probe from reading
    /// its health. `detail` names the file to correct.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_access_refused: bool,
    /// Why the process could not be inspected or does not match the configuration. If set, only
    /// `reports_healthy` is meaningful, and the agent does not act on the database.
    #[serde(default)]
    #[serde(rename = "unseen")]
    pub process_error: Option<String>,
    /// `None` when no process runs.
    pub process: Option<Process>,
    /// A human-readable reason why the database is unhealthy.
    pub detail: Option<String>,
    /// This kind of database can serve clients after a restart without waiting for its peers to see it
    /// again.
    #[serde(default)]
    pub serves_alone: bool,
    /// The state of the database's own replication, or `None` if the host cannot query that for this kind
    /// of database.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replication: Option<Replication>,
    #[serde(default)]
    #[serde(rename = "managed")]
    pub manager: ManagerStatus,
}

/// What the process manager reports about the database, apart from whether it is running.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ManagerStatus {
    /// The manager's display name, such as `systemd (aegis.service)`.
    pub name: String,
    /// An operator stopped the database through the manager, so the agent must not start it.
    #[serde(rename = "is_held")]
    pub stopped_by_operator: bool,
    /// The manager shows that someone requested a stop, which may still be under way. This is stricter than
    /// `stopped_by_operator`, which is an inference: under some restart settings, that field is also set if
    /// the database has exited cleanly on its own.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_stop_requested: bool,
    /// The manager is known to have started the process on request or at boot, and not after a crash.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub started_on_request: bool,
    /// No process runs, and the host has removed the binary's execute permission so that the manager cannot
    /// start it yet. The field is not serialized, because only the executor reads it, to explain to an
    /// operator why the database is down.
    #[serde(skip)]
    pub is_start_locked: bool,
    /// A change that a restart would apply and a rollback could not undo. It blocks a plan unless
    /// the operator passes `--allow-drift`.
    pub drift: Option<String>,
    /// Set if the manager would start another program than the file that aegis-updates replaces, with an
    /// explanation. It blocks an update, and no flag overrides that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub other_program: Option<String>,
    /// A setting of the service that defeats a plan's protections, with the edit that corrects it. It blocks
    /// a roll or a restart of a running database, and no flag overrides that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub obstacle: Option<String>,
    /// Why the manager could not be queried. The host then cannot restart the database through it either,
    /// so this blocks a plan, and no flag overrides that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub query_error: Option<String>,
    /// Configuration changes that take effect at the next planned start.
    #[serde(rename = "pending")]
    pub pending_changes: Option<String>,
    /// The name of the systemd unit, if its file has changed since systemd loaded it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unit_to_reload: Option<String>,
    /// Describes the changed settings with which the current update starts the database. They may be the
    /// cause of a failure, so the cluster then does not quarantine (block) the release.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub changed_settings: Option<String>,
    /// A problem that needs an operator's attention, even if the database is healthy.
    #[serde(rename = "trouble")]
    pub problem: Option<String>,
    /// Why the database is down: its exit status, if known.
    #[serde(default)]
    pub failure: Option<String>,
    /// Tells an operator how to read the database's log.
    #[serde(default)]
    #[serde(rename = "log")]
    pub log_hint: String,
    /// The number of automatic restarts since the manager last reset its counter.
    #[serde(default)]
    pub restarts: u64,
}

/// Identifies one database process.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Process {
    pub pid: u32,
    /// The kernel's start time for the process. It distinguishes processes that reuse a PID.
    #[serde(rename = "started")]
    pub start_time: u64,
    /// A process manager restarts the database after a crash, so a new PID is not an external change.
    #[serde(rename = "kept")]
    pub supervised: bool,
}

/// The result of an effect.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EffectDone {
    /// The ID from `Action::Run`.
    pub id: u64,
    pub result: Result<EffectOutput, Failure>,
}

/// The value that a successful effect returns.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum EffectOutput {
    Nothing,
    /// `Effect::Start`: the new process and the digest of its executable.
    Started {
        process: Process,
        digest: Digest,
    },
    /// `Effect::AskPeers`: maps every other healthy database to the time at which it last saw this node, on
    /// that peer's clock, or to `None` if that peer does not list this node. Empty if no peer is healthy,
    /// or if this kind of database has no peers to query.
    Peers(BTreeMap<String, Option<u64>>),
    /// `Effect::Data`: the result of a data check.
    Data(DataOutcome),
}

/// Why an effect failed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Failure {
    pub kind: FailureKind,
    pub detail: String,
    /// The failure is not the new release's fault: the daemon, its root helper, the process manager or the
    /// old database process failed.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_own: bool,
    /// The host declined to proceed: the data checks need an operator's consent, or the database could
    /// not hand its leadership over to a peer as required.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_refusal: bool,
    /// The refusal protects only data in the running process's memory, so it no longer applies once that
    /// process has exited.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub ends_with_process: bool,
    /// If the data checks refused, the command-line options with which an operator can make them proceed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub required_options: Option<Box<NodeFinding>>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum FailureKind {
    /// A retry may succeed.
    #[serde(rename = "Passing")]
    Transient,
    /// A retry would fail in the same way, for example on a wrong digest or architecture.
    #[serde(rename = "Lasting")]
    Permanent,
    DiskFull,
    /// The effect exceeded its timeout.
    TimedOut,
    /// The permit's lease (`not_after_ms`) expired before the effect changed anything.
    #[serde(rename = "Lapsed")]
    LeaseExpired,
    /// The effect ended early because of `Action::Cancel`.
    Cancelled,
}

impl AppliedState {
    /// Extracts a node's state. `plan` is the plan of the node's newest intent.
    pub fn for_node<'a>(
        node: &Node,
        plan: Option<&Plan>,
        drain_over: bool,
        all_nodes: impl Iterator<Item = &'a Node>,
    ) -> Self {
        let is_plan_active = plan.is_some_and(|plan| plan.status.is_active());
        Self {
            drain_over,
            spread: plan
                .filter(|_| node.is_past_commit_point())
                .map_or(Spread::Local, |plan| {
                    Spread::around(&node.name, plan, all_nodes)
                }),
            statements: Watch::of(plan),
            others_unverified: plan.is_some_and(|plan| plan.has_other_unverified_nodes(&node.name)),
            generation: node.generation,
            intent: node.intent.clone(),
            is_plan_active,
            is_plan_irreversible: plan.is_some_and(Plan::is_irreversible),
            open_permits: node.open_permits.clone(),
            result: node.result.clone(),
            sequence: node.sequence,
            losses: node.losses.clone(),
            accepted: node.accepted_digest,
            observe_only: node.observe_only,
        }
    }
}

impl Failure {
    pub fn cancelled() -> Self {
        Self::new(FailureKind::Cancelled, "cancelled before completion")
    }

    pub fn new(kind: FailureKind, detail: impl Into<String>) -> Self {
        Self {
            kind,
            detail: detail.into(),
            is_own: false,
            is_refusal: false,
            ends_with_process: false,
            required_options: None,
        }
    }
}

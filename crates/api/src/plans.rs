//! Requests that create and control plans, and the responses for plan lists, previews, dry runs and
//! explanations. A plan is one update, restart, drain or rollback of a set of nodes. Its own
//! representation is in `plan`.
//!
//! To roll a release is to install it with a rolling update. A wait is a condition that a plan is
//! waiting for, and a gate (`BlockedGate`) is a safety check that must pass before a node is
//! updated. `run_ms` is the replicated clock that advances only while the cluster has a quorum.

use std::collections::BTreeMap;

use aegis_updates_cluster::advice::wait_reasons::Wait;
use aegis_updates_model::base::address::redact_url;
use aegis_updates_model::base::base64::Base64;
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::ids::{NodeName, PlanId, ScopeName};
use aegis_updates_model::data::copy::CopyId;
use aegis_updates_model::fleet::label::Label;
use aegis_updates_model::plans::deadlines::Deadlines;
use aegis_updates_model::plans::gates::BlockedGate;
use aegis_updates_model::plans::origins::archive_digest;
use aegis_updates_model::plans::spec::{Kind, Release};
use aegis_updates_model::plans::strategy::Strategy;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::ToSchema;

use super::node_ref::NodeRef;
use super::plan::{Direction, Plan, PlanNode, PlanStatus};
use super::problem::Problem;
use crate::consent::MissingConsent;
use crate::member;
use crate::member::PreviewNode;
use crate::schema::{Lifetime, Url, Version};

/// A request to create a plan. Field names are compatible with Aegis's built-in updater.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct CreatePlan {
    /// The kind of plan. To create a rollback, use `POST /plans/{id}/rollback` instead.
    #[serde(default = "default_kind")]
    pub kind: Kind,
    /// The version to roll. Required for an update.
    #[schema(value_type = Option<Version>)]
    pub version: Option<String>,
    /// The release's URL. Defaults to the latest upload or roll of this version, and then to the
    /// cluster's `release_source`.
    #[schema(value_type = Option<Url>)]
    pub binary_url: Option<String>,
    /// The release's SHA-256 digest. Defaults to its entry in the checksum file next to it.
    #[schema(value_type = Option<Digest>)]
    pub sha256: Option<String>,
    /// The digest of the archive that contains the binary, if `sha256` is the digest of the binary
    /// itself.
    #[schema(value_type = Option<Digest>)]
    pub archive_sha256: Option<String>,
    /// Copy each node's data directory before the update, and restore the copy on rollback. Use
    /// this if the release changes the data format. A signed release declares this in its metadata.
    #[serde(default)]
    pub back_up_data: bool,
    /// The release changes the data irreversibly. Without a data-directory copy, the plan cannot be
    /// rolled back once a node has started the release.
    #[serde(default)]
    pub irreversible: bool,
    /// The nodes to act on. Defaults to every node that is registered when the plan is executed.
    pub nodes: Option<Vec<NodeRef>>,
    /// Select the nodes of this scope instead of `nodes`.
    pub scope: Option<ScopeName>,
    /// Restrict the selection to nodes that currently have all of these labels.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub labels: Vec<Label>,
    /// The maximum duration of a drain, such as `2h`.
    #[schema(value_type = Option<Lifetime>)]
    pub ttl: Option<String>,
    /// The update strategy. Omitted fields use their defaults, and each kind of invalid value has
    /// its own error code.
    #[schema(value_type = Option<Strategy>)]
    pub strategy: Option<Value>,
    /// Data models in which a loss does not stop the plan, such as `vault`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub accept_loss: Vec<String>,
    /// Skip the rehearsal of the binary on a copy of the data.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub skip_rehearsal: bool,
    /// End the plan after the rehearsal. It is then `Cancelled`, or `Failed` if data would be lost.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub rehearse_only: bool,
    /// Restore the models in `accept_loss` from this data-directory copy. Requires a restart of
    /// exactly one node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restore_copy: Option<CopyId>,
}

const fn default_kind() -> Kind {
    Kind::Update
}

#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Execute {
    #[schema(value_type = PlanId)]
    pub plan_id: String,
    /// The expected plan revision. The request fails if the plan has changed since.
    pub revision: Option<u64>,
    /// The `basis` from a preview. The request fails if the nodes, or the binaries they run, have
    /// changed since.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub basis: Option<Digest>,
}

#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Resume {
    pub direction: Option<Direction>,
}

/// Changes to a plan. Omitted fields are left unchanged.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct EditPlan {
    #[schema(value_type = Option<Deadlines>)]
    pub deadlines: Option<Value>,
    /// Another URL for the same file. Hosts that are still downloading it start again from this
    /// URL.
    #[schema(value_type = Option<Url>)]
    pub binary_url: Option<String>,
    /// The digest of a different file. Allowed only before the plan is executed. The caller becomes
    /// the plan's author.
    #[schema(value_type = Option<Digest>)]
    pub sha256: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Revisions {
    /// The current revision. Control actions such as pause and resume also increment it.
    pub revision: u64,
    /// The last ten edits, oldest first. The journal records all edits.
    pub edits: Vec<Edit>,
    pub stale_ms: Option<u64>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Edit {
    /// The plan's revision after the edit.
    pub revision: u64,
    pub by: String,
    pub reason: Option<String>,
    pub at: Option<String>,
    /// The changes, such as `verify 2m → 10m`.
    pub changes: Vec<String>,
}

#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Approve {
    /// The plan revision that the approver reviewed.
    pub revision: u64,
    /// The signature of the `statement` from `GET /plans/{id}/approvals`, made with the key of the
    /// caller's token.
    pub signature: Base64,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct RollBack {
    /// The nodes to roll back, for a plan that has ended. Defaults to all of its nodes.
    #[schema(value_type = Option<Vec<NodeName>>)]
    pub nodes: Option<Vec<String>>,
    /// Data models in which a loss does not stop the plan, such as `vault`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub accept_loss: Vec<String>,
    /// The nodes to which `accept_loss` applies. Defaults to all.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<Vec<NodeName>>)]
    pub accept_loss_on: Option<Vec<String>>,
    /// Skip the rehearsal of the binary on a copy of the data.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub skip_rehearsal: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct PlanResponse {
    pub plan: Plan,
    /// Null after a linearizable read.
    pub stale_ms: Option<u64>,
}

/// The result of a committed write to a plan. If the plan cannot be read back, `plan` contains only
/// its `id`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct PlanWriteResponse {
    pub plan: PlanRef,
}

/// The plan that a write affected: the full plan, or only its ID if it could not be read back.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(untagged)]
pub enum PlanRef {
    Whole(Box<Plan>),
    Named(PlanIdOnly),
}

/// A plan that was written but could not be read back. Read it with `GET /plans/{id}`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
// Otherwise a full plan would match both alternatives of `PlanRef`, which `oneOf` forbids.
#[serde(deny_unknown_fields)]
pub struct PlanIdOnly {
    pub id: PlanId,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Plans {
    /// The plans, newest first.
    pub plans: Vec<Plan>,
    pub next_cursor: Option<PlanId>,
    pub stale_ms: Option<u64>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct PlanNodes {
    pub nodes: Vec<PlanNode>,
    pub stale_ms: Option<u64>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Explanation {
    pub plan: PlanId,
    pub status: PlanStatus,
    pub detail: Option<String>,
    /// What an active plan is waiting for, and anything else in the cluster that needs an operator.
    /// Empty if there is nothing to wait for.
    pub waits: Vec<Wait>,
    pub stale_ms: Option<u64>,
}

/// What would happen if the plan were executed now.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Preview {
    /// The groups of nodes, in the order in which they would be updated.
    pub waves: Vec<Vec<PreviewNode>>,
    // The node that would take over leadership before the leader's own node is updated.
    pub handoff_to: Option<NodeName>,
    // The number of databases that must stay healthy while a node is down.
    pub min_available: usize,
    /// The estimated duration of the plan.
    pub takes_ms: u64,
    /// The part of `takes_ms` in which nodes soak.
    pub soak_ms: u64,
    /// Warnings about individual nodes to review before executing the plan.
    pub cautions: Vec<String>,
    /// The release's digest. To create exactly the previewed plan, send it with `archive_sha256`.
    pub sha256: Option<Digest>,
    pub archive_sha256: Option<Digest>,
    /// The release's full version, including build metadata.
    pub version: Option<String>,
    /// The release's URL, without its query string.
    pub binary_url: Option<String>,
    /// The path of the binary inside the archive, if it is known.
    pub binary_path: Option<String>,
    /// Where the URL and digest came from, such as `an earlier upload`.
    pub selected_by: Option<String>,
    /// Whether the release is that of an earlier plan or upload, so that its source was not read.
    pub release_reused: Option<bool>,
    // The safety checks that would block the first node.
    pub blocked: Vec<BlockedGate>,
    /// The consent without which hosts would refuse the plan after it has started.
    pub missing_consent: Vec<MissingConsent>,
    // Whether the plan could start now.
    pub ready: bool,
    /// A digest of the state that the preview is based on, for `POST /execute`. Null until every
    /// selected node has reported what it runs.
    pub basis: Option<Digest>,
    // The error that creating or executing the plan would return now.
    pub refused: Option<Problem>,
}

impl CreatePlan {
    /// Returns a request for a plan of `kind` on all nodes, with every option at its default.
    pub const fn new(kind: Kind) -> Self {
        Self {
            kind,
            version: None,
            binary_url: None,
            sha256: None,
            archive_sha256: None,
            back_up_data: false,
            irreversible: false,
            accept_loss: Vec::new(),
            skip_rehearsal: false,
            rehearse_only: false,
            restore_copy: None,
            nodes: None,
            scope: None,
            labels: Vec::new(),
            ttl: None,
            strategy: None,
        }
    }
}

impl PlanRef {
    pub fn id(&self) -> PlanId {
        match self {
            Self::Whole(plan) => plan.id,
            Self::Named(plan) => plan.id,
        }
    }
}

impl Preview {
    pub fn new(
        preview: member::Preview,
        release: Option<&Release>,
        refused: Option<Problem>,
    ) -> Self {
        let mut nodes = preview.waves.iter().flatten();
        let is_fetchable = nodes.all(|node| node.artifact_error.is_none());
        Self {
            missing_consent: MissingConsent::find(&preview.waves),
            waves: preview.waves,
            handoff_to: preview.handoff_to,
            min_available: preview.min_available,
            takes_ms: preview.takes_ms,
            soak_ms: preview.soak_ms,
            cautions: preview.cautions,
            version: release.map(|release| release.version.to_string()),
            binary_url: release.map(|release| redact_url(&release.url)),
            binary_path: preview.binary_path,
            selected_by: None,
            release_reused: None,
            sha256: release.map(|release| release.sha256),
            archive_sha256: release.and_then(|release| archive_digest(&release.url)),
            ready: preview.blocked.is_empty() && refused.is_none() && is_fetchable,
            blocked: preview.blocked,
            basis: preview.basis,
            refused,
        }
    }
}

/// The results of simulating a plan against the current cluster state, with one run per failure
/// scenario.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct DryRunResponse {
    // One outcome per scenario.
    pub played: Vec<DryRunOutcome>,
    /// A warning if a scope's rollback setting overrides the plan's strategy.
    pub caution: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct DryRunOutcome {
    /// A description of the simulated scenario, such as the loss of a host during its restart.
    pub when: String,
    /// The plan's final status. `Paused` means that it needs an operator.
    pub status: PlanStatus,
    /// The number of nodes on each version at the end of the run.
    pub runs: BTreeMap<String, usize>,
    /// The maximum number of nodes that were out of service at once.
    pub away_most: u32,
    pub took_ms: u64,
    pub detail: Option<String>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct RestoreRequest {
    /// Data models that no backup holds, and whose loss does not stop the plan, such as `vault`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub accept_loss: Vec<String>,
    /// The nodes to which `accept_loss` applies. Defaults to all.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<Vec<NodeName>>)]
    pub accept_loss_on: Option<Vec<String>>,
}

// The database backups that `rollback --restore` would restore.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct Restorable {
    /// The nodes that would be rolled back, each with the name of its database backup.
    pub backups: BTreeMap<NodeName, String>,
}

#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct Approvals {
    pub revision: u64,
    /// The token IDs of the approvers. While the plan is pending, only approvals that are still
    /// valid are listed.
    pub approved_by: Vec<String>,
    /// The total number of approvals required. 0 once the plan has been executed.
    pub needed: usize,
    /// The required approvers who have not approved yet. No other approver can substitute for them.
    pub missing: Vec<String>,
    /// The statement that an approver reviews and signs. Null if the plan has no release.
    pub statement: Option<String>,
    pub stale_ms: Option<u64>,
}

#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Drain {
    /// How long until the node automatically returns to service, such as `2h`.
    #[schema(value_type = Lifetime)]
    pub ttl: String,
    #[schema(value_type = Option<Strategy>)]
    pub strategy: Option<Value>,
    /// The data models that stopping the database may lose. The drain fails if it would lose any other.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub accept_loss: Vec<String>,
}

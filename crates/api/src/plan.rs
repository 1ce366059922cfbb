//! The API representation of one plan and its nodes.
//!
//! The first fields of `Plan` match the updater that is built into the Aegis database, so that
//! existing scripts can read it. The remaining fields add everything else that the cluster knows
//! about the plan. Types that are qualified with `plan::` or `progress::` belong to the replicated
//! state, from which this file converts.
//!
//! Field names are part of the wire format. These need explanation:
//!
//! - `takes_back` is the plan that this plan rolls back.
//! - `turned_for` is the class of the failure that made this plan start rolling back.
//! - `rollback_in_ms` is the time until an announced automatic rollback starts.
//! - `mixed` is true if the plan has ended with its nodes on different versions.
//! - `in_hand` is true while the node counts against the limit on nodes that may be down at once.
//! - `for_ms` is how long the node has had its status.
//!
//! Remaining and elapsed times come from `run_ms`, the replicated clock that advances only while
//! the cluster has a quorum.

use std::collections::{BTreeMap, BTreeSet};

use aegis_updates_cluster::advice::attention::check_pending_plan;
use aegis_updates_cluster::advice::wait_reasons::{plan_detail, risks_before_start};
use aegis_updates_cluster::state_machine::commands::plan::roll_back_plan;
use aegis_updates_cluster::state_machine::state::State;
use aegis_updates_cluster::state_machine::{approvals, plan_losses};
use aegis_updates_model::base::address::redact_url;
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::failure::Class;
use aegis_updates_model::base::ids::{NodeName, PlanId, SnapshotId};
use aegis_updates_model::base::text::format_names;
use aegis_updates_model::data::status::LostData;
use aegis_updates_model::plans::approval::{maintenance_statement, statement};
use aegis_updates_model::plans::balancer_waits::BalancerWait;
use aegis_updates_model::plans::cost::Cost;
use aegis_updates_model::plans::data_policy::DataPolicy;
use aegis_updates_model::plans::findings::{FindingKind, NodeFinding};
use aegis_updates_model::plans::outlook::Outlook;
use aegis_updates_model::plans::progress::{Progress, Step};
use aegis_updates_model::plans::review::{REVIEW_PAUSE, Risk};
use aegis_updates_model::plans::spec::{Binary, Kind, Release};
use aegis_updates_model::plans::strategy::Strategy;
use aegis_updates_model::plans::{plan, progress, version};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::nodes::Hosts;
use crate::outcome::PlanOutcome;
use crate::timestamp::rfc3339;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Plan {
    pub id: PlanId,
    /// The release's version. Null for a rollback plan, as are `binary_url` and `sha256`.
    pub version: Option<String>,
    /// The release's URL. Its query string may contain a signature, so it is redacted as `?…`.
    pub binary_url: Option<String>,
    pub sha256: Option<Digest>,
    pub created_at: Option<String>,
    pub status: PlanStatus,
    /// The status of each node. See `nodes` for details.
    pub node_statuses: BTreeMap<NodeName, NodeStatus>,
    pub outcome: PlanOutcome,
    /// The unaccepted and unacknowledged losses of each node that lost data in this plan.
    pub losses: BTreeMap<NodeName, Vec<LostData>>,
    pub kind: Kind,
    pub nodes: Vec<PlanNode>,
    /// The requested nodes. Null means every node that is registered when the plan is executed.
    pub asked_nodes: Option<BTreeSet<NodeName>>,
    pub strategy: Strategy,
    /// The plan's revision, which is also its `ETag`.
    pub revision: u64,
    pub creator: String,
    /// The plan's approvers. While the plan is pending, only approvals that are still valid are
    /// listed.
    pub approved_by: Vec<String>,
    /// The number of approvals required to execute the plan. 0 once it has been executed.
    pub approvals_needed: usize,
    /// The approvers of the affected scopes who have not approved yet. No other approver can
    /// substitute for them.
    pub approvals_missing: Vec<String>,
    pub executed_at: Option<String>,
    pub ended_at: Option<String>,
    pub takes_back: Option<PlanId>,
    // The direction in which a paused plan was running, and whether a loss of quorum paused it.
    pub paused_from: Option<Direction>,
    pub quorum_lost: bool,
    /// The risks for which the plan is paused. Resuming it accepts them.
    pub paused_for: Vec<Risk>,
    pub cancelling: bool,
    /// Whether each node's data directory is copied before the new release starts.
    pub back_up_data: bool,
    /// The losses that the plan accepts. Null if it accepts none and has not started, or runs without data checks.
    pub data_policy: Option<DataPolicy>,
    /// The losses that an operator accepted when rolling the plan back while it was active.
    pub rollback_data_policy: Option<DataPolicy>,
    /// The waits that the operator set to their default value. No host skips them.
    pub kept_waits: Vec<BalancerWait>,
    /// Whether the plan has passed its point of no return. Null if the plan is reversible.
    pub point_of_no_return: Option<NoReturn>,
    /// The identity epoch in which the plan must start.
    pub epoch_fence: Option<u64>,
    /// The state snapshot taken before the first node is updated.
    pub snapshot: Option<SnapshotId>,
    pub rollback_in_ms: Option<u64>,
    pub turned_for: Option<Class>,
    /// The cause of the plan's rollback, otherwise a node's failure, otherwise its release's revocation.
    pub failure: Option<Class>,
    /// For a drain, the time until the node automatically returns to service.
    pub returns_in_ms: Option<u64>,
    pub detail: Option<String>,
    /// The reason in words, if `detail` is a code.
    pub detail_parts: Option<MessageParts>,
    // How long nodes were out of rotation, and how many at once.
    pub cost: Cost,
    /// The time from the plan's execution to its end.
    pub took_ms: Option<u64>,
    /// The plan's nodes by the version that their hosts last reported.
    pub versions: BTreeMap<String, Vec<NodeName>>,
    pub mixed: bool,
    /// Suggested next commands, without the `aegis-updates` prefix.
    pub next: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct PlanNode {
    pub node: NodeName,
    pub status: NodeStatus,
    pub step: Option<Step>,
    pub for_ms: u64,
    // The failure class, if the node failed, needs an operator or was rolled back for a failure.
    pub class: Option<Class>,
    pub detail: Option<String>,
    pub in_hand: bool,
    pub version: Option<String>,
    pub digest: Option<Digest>,
    pub healthy: Option<bool>,
    pub target: Option<Binary>,
    pub rollback_target: Option<Binary>,
    /// What the data checks found, and how clients' statements fared in the soak.
    pub data_notes: Vec<String>,
    /// The same findings, each with its kind and figures.
    pub findings: Vec<NodeFinding>,
    // What `data_notes` or `detail` imply.
    pub outlook: Option<Outlook>,
    /// The crashes that the host has seen during the plan.
    pub crashes: u32,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub enum PlanStatus {
    Pending,
    InProgress,
    Paused,
    RollingBack,
    Completed,
    Failed,
    RolledBack,
    Cancelled,
}

/// A node's current step while it is being updated, and otherwise its state or outcome in the plan.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub enum NodeStatus {
    Pending,
    // Staging downloads and verifies the release while the node still serves.
    Staging,
    Staged,
    // The leader has selected the node, but its host has not reported a step yet.
    Granted,
    Draining,
    Drained,
    Flushing,
    BackingUp,
    Swapping,
    Restarting,
    Verifying,
    Rejoining,
    // The node serves again, and must stay healthy for a set time.
    Soaking,
    Updated,
    Failed,
    RollingBack,
    RolledBack,
    Skipped,
    NeedsOperator,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum Direction {
    Forward,
    Rollback,
}

/// Whether a plan has reached its point of no return: the first restart with an irreversible
/// release.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum NoReturn {
    Ahead,
    Passed,
}

impl NoReturn {
    fn from_plan(plan: &plan::Plan) -> Option<Self> {
        if plan.past_point_of_no_return {
            Some(Self::Passed)
        } else {
            plan.is_irreversible().then_some(Self::Ahead)
        }
    }
}

/// The words for a text field that holds a code.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct MessageParts {
    pub cause: String,
}

impl Plan {
    /// Like `with_hosts`, without the losses that the hosts have yet to report.
    pub fn from_state(plan: &plan::Plan, state: &State) -> Self {
        Self::with_hosts(plan, state, &Hosts::new())
    }

    /// Read `hosts` before `state`. A loss moves from the first to the second, and could otherwise be
    /// in neither.
    pub fn with_hosts(plan: &plan::Plan, state: &State, hosts: &Hosts) -> Self {
        let losses = plan_losses::unacknowledged(state, plan, |name| {
            let sample = hosts.get(name).and_then(|host| host.sample.as_ref());
            let pending = sample.map(|it| it.remarks.data.pending_losses.as_slice());
            pending.unwrap_or_default()
        });
        let release = plan.release.as_ref();
        let nodes: Vec<_> = plan
            .nodes
            .iter()
            .map(|(name, progress)| PlanNode::from_progress(name, progress, plan, state))
            .collect();
        let (paused_from, quorum_lost) = match plan.status {
            plan::Status::Paused {
                direction: paused_direction,
                quorum_lost,
            } => (Some(paused_direction.into()), quorum_lost),
            _ => (None, false),
        };
        let versions = versions(&nodes);
        let remaining_ms = |until: u64| until.saturating_sub(state.run_ms());
        // Before execution, list only the approvals that are still valid. Afterwards, list all.
        let is_unexecuted = plan.executed_wall_ms.is_none();
        let valid_approvals: Vec<_> = approvals::valid_approvals(state, plan).collect();
        let approvals = plan.approvals.iter();
        let approvals =
            approvals.filter(|approval| !is_unexecuted || valid_approvals.contains(approval));
        let (approvals_needed, approvals_missing) = required_approvals(plan, state);
        let reason = plan_detail(plan);
        let (detail, detail_parts) = match risks_before_start(plan)[..] {
            [] => (reason, None),
            _ => (
                Some(REVIEW_PAUSE.to_owned()),
                reason.map(|cause| MessageParts { cause }),
            ),
        };
        Self {
            id: plan.id,
            version: release.map(|release| release.version.to_string()),
            binary_url: release.map(|release| redact_url(&release.url)),
            sha256: release.map(|release| release.sha256),
            created_at: rfc3339(plan.created_wall_ms),
            status: PlanStatus::from(&plan.status),
            node_statuses: node_statuses(plan, state, &nodes),
            outcome: PlanOutcome::of(plan, state.run_ms(), !losses.is_empty()),
            losses,
            kind: plan.kind,
            nodes,
            asked_nodes: plan.requested_nodes.clone(),
            strategy: plan.strategy.clone(),
            revision: plan.revision,
            creator: plan.creator.clone(),
            approved_by: approvals.map(|approval| approval.by.clone()).collect(),
            approvals_needed,
            approvals_missing,
            executed_at: plan.executed_wall_ms.and_then(rfc3339),
            ended_at: plan.ended_wall_ms.and_then(rfc3339),
            takes_back: plan.rolls_back,
            paused_from,
            quorum_lost,
            paused_for: plan.paused_for(),
            cancelling: plan.cancelling,
            back_up_data: plan.backs_up_data(),
            data_policy: plan.data.clone(),
            rollback_data_policy: plan.rollback_data.clone(),
            kept_waits: plan.kept_waits.iter().copied().collect(),
            point_of_no_return: NoReturn::from_plan(plan),
            epoch_fence: plan.epoch_fence,
            snapshot: plan.snapshot,
            rollback_in_ms: plan.rollback_notice_until_run_ms.map(remaining_ms),
            returns_in_ms: plan
                .drain_expiry
                .map(|until| until.run_ms.saturating_sub(state.run_ms())),
            failure: crate::scopes::failure(state, plan),
            turned_for: plan.rollback.as_ref().map(|cause| cause.class),
            detail_parts,
            detail,
            cost: plan.cost,
            took_ms: plan
                .ended_wall_ms
                .zip(plan.executed_wall_ms)
                .map(|(ended, executed)| ended.saturating_sub(executed)),
            mixed: plan.status.is_final() && versions.len() > 1,
            versions,
            next: next(plan, state),
        }
    }
}

impl Plan {
    /// Returns the release that the plan installs, or `None` if the plan has none.
    pub fn release(&self) -> Option<Release> {
        let version = self.version.as_ref()?.parse().ok()?;
        Some(Release::plain(
            version,
            self.binary_url.clone()?,
            self.sha256?,
        ))
    }

    /// Returns the reason for the plan's status in words, even if `detail` is a code.
    pub fn reason(&self) -> Option<&str> {
        let words = self.detail_parts.as_ref().map(|parts| &parts.cause);
        words.or(self.detail.as_ref()).map(String::as_str)
    }

    /// Returns the text that an approver signs. A client builds it from the plan that it reviewed,
    /// so that a member cannot obtain a signature for another plan.
    pub fn approval_statement(&self, cluster: &str) -> String {
        let (id, revision, data) = (self.id, self.revision, self.data_policy.as_ref());
        match self.release() {
            Some(release) => statement(cluster, id, revision, &release, data),
            None => {
                maintenance_statement(cluster, id, revision, self.kind, &self.strategy.hooks, data)
            }
        }
    }

    /// Returns true if this plan has drained its node for maintenance that has not expired. The plan
    /// stays active during the maintenance, so callers wait for this instead of for its end.
    pub fn is_drained(&self) -> bool {
        self.outcome == PlanOutcome::Drained
    }

    /// Describes the plan's losses and how to acknowledge them, if it has any.
    pub fn describe_losses(&self) -> Option<String> {
        let (first, losses) = self.losses.first_key_value()?;
        let headline = LostData::headline(losses);
        let losses = Vec::from_iter(losses.iter().map(ToString::to_string)).join("; ");
        let others = Vec::from_iter(self.losses.keys().skip(1).map(NodeName::as_str));
        let others = match others.is_empty() {
            true => String::new(),
            false => format!(". Do the same for {}", format_names(&others)),
        };
        Some(format!(
            "{headline} was reported on {first}: {losses}. Repair or review it (see \
             docs/runbooks/missing-data.md), then run `aegis-updates node acknowledge-loss {first}`{others}"
        ))
    }
}

impl PlanNode {
    fn from_progress(
        name: &NodeName,
        progress: &Progress,
        plan: &plan::Plan,
        state: &State,
    ) -> Self {
        let node = state.nodes.get(name);
        let (class, detail) = match &progress.status {
            progress::Status::Failed { class, detail }
            | progress::Status::NeedsOperator { class, detail } => (Some(*class), Some(detail)),
            progress::Status::Skipped { reason } => (None, Some(reason)),
            progress::Status::RollingBack { .. } | progress::Status::RolledBack => {
                (rollback_class(plan, name), None)
            }
            _ => (None, None),
        };
        let step = match progress.status {
            progress::Status::Updating { step } | progress::Status::RollingBack { step } => step,
            _ => None,
        };
        let mut findings = NodeFinding::join(&progress.data_notes, &progress.data_kinds);
        // An exit without a save outdates the comparison, or leaves it without a reference.
        findings.retain(|it| !(progress.has_unsaved_exit && it.kind == FindingKind::Checked));
        findings.extend(progress.statements.map(NodeFinding::from));
        Self {
            node: name.clone(),
            status: NodeStatus::from(&progress.status),
            step,
            for_ms: state.run_ms().saturating_sub(progress.since_run_ms),
            class,
            detail: detail.cloned(),
            in_hand: node.is_some_and(|node| node.slot.is_some()),
            version: node.and_then(|node| node.database.version.clone()),
            digest: node.and_then(|node| node.database.digest),
            healthy: node.map(|node| node.database.healthy),
            target: plan.target_of(name),
            rollback_target: progress.rollback_target.clone(),
            // A fallback belongs to the failure, which a retry replaces.
            outlook: progress
                .outlook
                .filter(|it| *it != Outlook::FallsBack || class.and(detail).is_some()),
            data_notes: findings.iter().map(|it| it.text.clone()).collect(),
            findings,
            crashes: progress.crashes,
        }
    }
}

/// Returns each node's status. A pending plan has no progress yet, so the nodes that it would
/// update are listed as `Pending`.
fn node_statuses(
    plan: &plan::Plan,
    state: &State,
    nodes: &[PlanNode],
) -> BTreeMap<NodeName, NodeStatus> {
    if plan.status != plan::Status::Pending {
        return nodes
            .iter()
            .map(|node| (node.node.clone(), node.status))
            .collect();
    }
    let all_nodes = || state.nodes.keys().cloned().collect();
    let names = plan.requested_nodes.clone().unwrap_or_else(all_nodes);
    names
        .into_iter()
        .map(|name| (name, NodeStatus::Pending))
        .collect()
}

/// Returns why a node was rolled back, if the rollback named that node. A rollback of all nodes
/// does not record which one failed.
fn rollback_class(plan: &plan::Plan, node: &NodeName) -> Option<Class> {
    let cause = plan.rollback.as_ref()?;
    matches!(&cause.scope, plan::Scope::Nodes(nodes) if nodes.contains(node)).then_some(cause.class)
}

/// Returns the number of approvals that a pending plan needs, and the required approvers who have
/// not approved it yet.
fn required_approvals(plan: &plan::Plan, state: &State) -> (usize, Vec<String>) {
    if plan.status == plan::Status::Pending {
        (
            approvals::required_for(state, plan),
            approvals::missing_approvers(state, plan),
        )
    } else {
        (0, Vec::new())
    }
}

/// Groups the nodes by version, treating equivalent spellings of a version as one.
fn versions(nodes: &[PlanNode]) -> BTreeMap<String, Vec<NodeName>> {
    let mut versions: BTreeMap<String, Vec<_>> = BTreeMap::new();
    for node in nodes {
        let version = node.version.clone();
        let version = version.unwrap_or_else(|| "unknown".to_owned());
        let existing = versions
            .keys()
            .find(|existing| version::is_same(existing, &version));
        let version = existing.cloned().unwrap_or(version);
        versions.entry(version).or_default().push(node.node.clone());
    }
    versions
}

/// Suggests the commands that an operator can run next, given the plan's status.
fn next(plan: &plan::Plan, state: &State) -> Vec<String> {
    let id = plan.id;
    let mut statuses = plan.nodes.values().map(|node| &node.status);
    let has_failed_node = statuses.any(|status| matches!(status, progress::Status::Failed { .. }));
    let commands: &[&str] = match &plan.status {
        plan::Status::Pending if check_pending_plan(state, plan).is_err() => {
            &["explain ID", "plan cancel ID"]
        }
        plan::Status::Pending if approvals::check(state, plan).is_err() => &[
            "plan approve ID --key FILE --token-file FILE",
            "plan cancel ID",
        ],
        plan::Status::Pending => &["plan execute ID", "plan cancel ID"],
        plan::Status::InProgress | plan::Status::RollingBack => {
            &["watch ID", "explain ID", "plan pause ID"]
        }
        plan::Status::Paused {
            direction: plan::Direction::Back,
            ..
        } => &["plan resume ID"],
        plan::Status::Paused {
            quorum_lost: true, ..
        } if plan.past_point_of_no_return => &["plan resume ID --forward", "plan cancel ID"],
        plan::Status::Paused { .. } if plan.past_point_of_no_return => {
            &["plan resume ID", "plan cancel ID"]
        }
        plan::Status::Paused {
            quorum_lost: true, ..
        } => &[
            "plan resume ID --forward",
            "plan resume ID --rollback",
            "plan cancel ID",
        ],
        // Resuming would pause the plan again. `explain` names the node to retry.
        plan::Status::Paused { .. } if has_failed_node => {
            &["explain ID", "rollback ID", "plan cancel ID"]
        }
        plan::Status::Paused { .. } => &["plan resume ID", "rollback ID", "plan cancel ID"],
        plan::Status::Completed
        | plan::Status::Failed
        | plan::Status::Cancelled
        | plan::Status::RolledBack => match roll_back_plan::targets(state, plan).is_empty() {
            // A rollback is not itself rolled back. To undo it, install the version again.
            _ if plan.is_rollback_plan() || plan.past_point_of_no_return => &[],
            // No node is left to roll back.
            true => &[],
            false => &["rollback ID"],
        },
    };
    commands
        .iter()
        .map(|command| command.replace("ID", &id.to_string()))
        .collect()
}

impl From<&plan::Status> for PlanStatus {
    fn from(status: &plan::Status) -> Self {
        match status {
            plan::Status::Pending => Self::Pending,
            plan::Status::InProgress => Self::InProgress,
            plan::Status::Paused { .. } => Self::Paused,
            plan::Status::RollingBack => Self::RollingBack,
            plan::Status::Completed => Self::Completed,
            plan::Status::Failed => Self::Failed,
            plan::Status::RolledBack => Self::RolledBack,
            plan::Status::Cancelled => Self::Cancelled,
        }
    }
}

impl From<&progress::Status> for NodeStatus {
    fn from(status: &progress::Status) -> Self {
        match status {
            progress::Status::Pending => Self::Pending,
            progress::Status::Staging => Self::Staging,
            progress::Status::Staged => Self::Staged,
            progress::Status::Updating { step: None } => Self::Granted,
            progress::Status::Updating { step: Some(step) } => Self::from(*step),
            progress::Status::Updated => Self::Updated,
            progress::Status::Failed { .. } => Self::Failed,
            progress::Status::RollingBack { .. } => Self::RollingBack,
            progress::Status::RolledBack => Self::RolledBack,
            progress::Status::Skipped { .. } => Self::Skipped,
            progress::Status::NeedsOperator { .. } => Self::NeedsOperator,
        }
    }
}

impl From<Step> for NodeStatus {
    fn from(step: Step) -> Self {
        match step {
            Step::Staging => Self::Staging,
            Step::Draining => Self::Draining,
            Step::Drained => Self::Drained,
            Step::Flushing => Self::Flushing,
            Step::BackingUp => Self::BackingUp,
            Step::Swapping => Self::Swapping,
            Step::Restarting => Self::Restarting,
            Step::Verifying => Self::Verifying,
            Step::Rejoining => Self::Rejoining,
            Step::Soaking => Self::Soaking,
        }
    }
}

impl From<plan::Direction> for Direction {
    fn from(direction: plan::Direction) -> Self {
        match direction {
            plan::Direction::Forward => Self::Forward,
            plan::Direction::Back => Self::Rollback,
        }
    }
}

impl From<Direction> for plan::Direction {
    fn from(direction: Direction) -> Self {
        match direction {
            Direction::Forward => Self::Forward,
            Direction::Rollback => Self::Back,
        }
    }
}

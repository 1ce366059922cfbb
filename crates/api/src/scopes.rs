//! Request and response types for scopes. A scope is a named group of nodes with its own approvers
//! and rollback setting.
//!
//! A scope's `residency` tells whether none, some or all of its nodes run the target release, and
//! its `transition` is the operation in progress. The methods on `Scope` select the plan that a
//! scope-level approval or rollback applies to.

use std::collections::BTreeSet;

use aegis_updates_cluster::state_machine::scope_status::{
    Residency, ScopeStatus, Transition, relevant_plans,
};
use aegis_updates_cluster::state_machine::state::State;
use aegis_updates_model::base::failure::Class;
use aegis_updates_model::base::ids::{NodeName, PlanId, ScopeName};
use aegis_updates_model::base::nullable;
use aegis_updates_model::plans::plan;
use aegis_updates_model::plans::plan::Plan;
use aegis_updates_model::plans::progress::Status;
use aegis_updates_model::scopes;
use aegis_updates_model::scopes::RollbackPreference;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::journal::Record;

/// A group of nodes: those in `scope` and those in `nodes`, or every node if both are null.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct SelectNodes {
    /// The name of a scope.
    pub scope: Option<ScopeName>,
    /// The names of nodes.
    pub nodes: Option<Vec<String>>,
}

#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct PutScopeRequest {
    #[schema(value_type = Vec<NodeName>)]
    pub nodes: BTreeSet<NodeName>,
    /// The IDs of the approvers' tokens, each of which needs a key. All of them must approve an
    /// update in this scope, and no other token can. If omitted or null, the scope keeps its
    /// approvers. An empty list removes them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<Vec<String>>)]
    pub approvers: Option<BTreeSet<String>>,
    /// The scope's rollback setting. If omitted, the scope keeps its setting. Null removes it, so
    /// that each plan's strategy applies.
    #[serde(default, deserialize_with = "nullable::deserialize")]
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<RollbackPreference>)]
    pub rollback: Option<Option<RollbackPreference>>,
}

/// A change to a scope's nodes that keeps its approvers and rollback setting.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct EditScopeRequest {
    /// The nodes to add.
    #[serde(default)]
    #[schema(value_type = Vec<NodeName>)]
    pub add: BTreeSet<NodeName>,
    /// The nodes to remove, which may be among `removed_nodes`. At least one node must remain.
    #[serde(default)]
    #[schema(value_type = Vec<NodeName>)]
    pub remove: BTreeSet<NodeName>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Scopes {
    pub scopes: Vec<Scope>,
    pub stale_ms: Option<u64>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ScopeResponse {
    pub scope: Scope,
    pub stale_ms: Option<u64>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Partitions {
    /// The scope's most recently executed update. Null if there is none.
    pub plan: Option<PlanId>,
    /// The journal records of hosts becoming unreachable or reachable again during that update,
    /// newest first.
    pub records: Vec<Record>,
    /// The journal records of quorum losses during that update, newest first. Without a quorum, the
    /// cluster cannot record which hosts are unreachable.
    pub quorum_losses: Vec<Record>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Scope {
    pub name: ScopeName,
    pub kind: ScopeKind,
    pub nodes: BTreeSet<NodeName>,
    pub approvers: BTreeSet<String>,
    /// The scope's rollback setting. Null if each plan's strategy applies.
    pub rollback: Option<RollbackPreference>,
    /// The versions that the scope's nodes run.
    pub versions: BTreeSet<String>,
    pub residency: Residency,
    pub transition: Transition,
    /// The latest update of the scope's nodes.
    pub plan: Option<PlanId>,
    /// The pending updates that include any of the scope's nodes.
    pub waiting: Vec<PlanId>,
    /// The most recently executed update.
    pub begun: Option<PlanId>,
    /// Why `plan` failed, is rolling back or was rolled back.
    pub failure: Option<Class>,
    /// Whether `plan` is a hard fork, so that updated nodes must not communicate with nodes on an
    /// older release.
    pub partition_required: bool,
    /// The nodes that are not members of the cluster now. Each returns to `nodes` if it joins again.
    #[schema(value_type = Vec<NodeName>)]
    pub removed_nodes: BTreeSet<NodeName>,
}

/// The kind of scope, derived from its approvers and nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum ScopeKind {
    /// A single node that uses the cluster's approval rule.
    Node,
    /// A group, zone or tenant that uses the cluster's approval rule.
    Context,
    /// Nodes with a single owner, who must approve updates.
    Authority,
    /// Nodes with several participants, all of whom must approve updates.
    ManagedQuorum,
}

impl Scope {
    pub fn from_state(scope: &scopes::Scope, state: &State) -> Self {
        let scopes::Scope {
            name,
            nodes,
            approvers,
            rollback,
        } = scope;
        let (members, removed_nodes): (BTreeSet<_>, _) = nodes
            .iter()
            .cloned()
            .partition(|it| state.nodes.contains_key(it));
        let nodes = &members;
        let ScopeStatus {
            residency,
            transition,
        } = ScopeStatus::compute(state, nodes);
        let (_, update) = relevant_plans(state, nodes);
        // The updates that include any of the scope's nodes. One that names no nodes includes all.
        let updates = || {
            state.plans.values().filter(|plan| {
                let names = plan.requested_nodes.as_ref();
                plan.is_update() && names.is_none_or(|names| !names.is_disjoint(nodes))
            })
        };
        let waiting = updates().filter(|plan| plan.status == plan::Status::Pending);
        // Pair each ID with its execution time, so that `max` finds the most recent.
        let begun = updates().filter_map(|plan| Some((plan.executed_wall_ms?, plan.id)));
        let scope_nodes = nodes.iter().filter_map(|name| state.nodes.get(name));
        Self {
            name: name.clone(),
            kind: match (approvers.len(), nodes.len()) {
                (0, 1) => ScopeKind::Node,
                (0, _) => ScopeKind::Context,
                (1, _) => ScopeKind::Authority,
                _ => ScopeKind::ManagedQuorum,
            },
            partition_required: update.is_some_and(|plan| plan.strategy.hard_fork),
            nodes: nodes.clone(),
            removed_nodes,
            approvers: approvers.clone(),
            rollback: *rollback,
            versions: scope_nodes
                .filter_map(|node| node.database.version.clone())
                .collect(),
            residency,
            transition,
            plan: update.map(|plan| plan.id),
            waiting: waiting.map(|plan| plan.id).collect(),
            begun: begun.max().map(|(_, id)| id),
            failure: update.and_then(|plan| failure(state, plan)),
        }
    }
}

/// Returns the failure class of `plan`: the cause of its rollback, otherwise a node's failure,
/// otherwise the revocation of its release.
pub(crate) fn failure(state: &State, plan: &Plan) -> Option<Class> {
    let node_failure = || {
        plan.nodes.values().find_map(|node| match node.status {
            Status::Failed { class, .. } | Status::NeedsOperator { class, .. } => Some(class),
            _ => None,
        })
    };
    let revoked = || {
        let entry = state.quarantine.get(&plan.release.as_ref()?.sha256)?;
        entry.is_revoked().then_some(Class::ReleaseRevoked)
    };
    let rollback_cause = plan.rollback.as_ref().map(|cause| cause.class);
    rollback_cause.or_else(node_failure).or_else(revoked)
}

//! Counts a plan's approvals and checks that it has enough to start.
//!
//! The cluster settings require a number of approvals. A scope can also require specific approvers.
//! Updates, named hooks and restores of database backups or data-directory copies need approval. An
//! ordinary rollback never waits for an approver. See invariant I16 in
//! `docs/internals/invariants.md`.

use std::collections::BTreeSet;

use aegis_updates_model::access::principal::Principal;
use aegis_updates_model::base::ids::NodeName;
use aegis_updates_model::base::limits::APPROVAL_TTL;
use aegis_updates_model::plans::approval::Approval;
use aegis_updates_model::plans::data_policy::DataPolicy;
use aegis_updates_model::plans::plan::Plan;
use aegis_updates_model::plans::spec::Kind;
use aegis_updates_model::plans::strategy::Strategy;
use aegis_updates_model::scopes::Scope;

use super::refusal::Refusal;
use super::state::State;

/// Returns the number of approvals that the cluster settings require, not counting the plan's
/// creator.
pub fn required_count(state: &State) -> usize {
    let cluster = state.head.cluster.as_ref();
    cluster.map_or(0, |cluster| cluster.settings.approvals)
}

/// Returns whether a new plan of this kind and strategy needs approval, where that is required.
pub(crate) fn applies_to(kind: Kind, strategy: &Strategy) -> bool {
    match kind {
        Kind::Update => true,
        Kind::Restart | Kind::Drain => !strategy.hooks.is_empty(),
        // Its hooks were approved with the update.
        Kind::Rollback => false,
    }
}

fn needs_approval(plan: &Plan) -> bool {
    let restores_backups =
        || plan.is_rollback_plan() && plan.nodes.values().any(|node| node.backup.is_some());
    let restores_copy = |data: &DataPolicy| data.restore_copy.is_some();
    applies_to(plan.kind, &plan.strategy)
        || plan.data.as_ref().is_some_and(restores_copy)
        || restores_backups()
}

/// Returns whether the cluster settings or any scope require approvals.
pub(crate) fn are_required(state: &State) -> bool {
    let mut scopes = state.scopes.values();
    required_count(state) > 0 || scopes.any(|scope| !scope.approvers.is_empty())
}

/// Returns the token IDs of the approvers of every scope that contains one of the plan's nodes.
pub(crate) fn scope_approvers(state: &State, plan: &Plan) -> BTreeSet<String> {
    approvers_of(state, plan.requested_nodes.as_ref())
}

/// Returns the approvers of every scope that contains one of `nodes` (`None` for all).
fn approvers_of(state: &State, nodes: Option<&BTreeSet<NodeName>>) -> BTreeSet<String> {
    let overlaps = |scope: &&Scope| nodes.is_none_or(|nodes| !nodes.is_disjoint(&scope.nodes));
    let affected_scopes = state.scopes.values().filter(overlaps);
    affected_scopes
        .flat_map(|scope| scope.approvers.clone())
        .collect()
}

/// Returns the scope approvers who have not approved the plan. Its creator is not required to
/// approve it.
pub fn missing_approvers(state: &State, plan: &Plan) -> Vec<String> {
    if !needs_approval(plan) {
        return Vec::new();
    }
    let approved_by: BTreeSet<&String> = valid_approvals(state, plan)
        .map(|approval| &approval.by)
        .collect();
    let is_creator = |id: &String| plan.creator == format!("token {id}");
    let mut missing: Vec<String> = scope_approvers(state, plan).into_iter().collect();
    missing.retain(|id| !approved_by.contains(id) && !is_creator(id));
    missing
}

/// Returns the total number of approvals that the plan needs.
pub fn required_for(state: &State, plan: &Plan) -> usize {
    if !needs_approval(plan) {
        return 0;
    }
    let valid_count = valid_approvals(state, plan).count();
    required_count(state).max(valid_count + missing_approvers(state, plan).len())
}

/// If a plan for `nodes` (`None` for all) requires approvals, checks that its creator authenticated
/// with a token.
///
/// Otherwise an approver could create a plan from a host without a token, and then approve their
/// own plan.
pub fn check_creator(
    state: &State,
    creator: &Principal,
    nodes: Option<&BTreeSet<NodeName>>,
) -> Result<(), Refusal> {
    match creator {
        Principal::Token { .. } => Ok(()),
        _ if required_count(state) == 0 && approvers_of(state, nodes).is_empty() => Ok(()),
        _ => Err(Refusal::MakerUnknown),
    }
}

/// Counts the approvers who have a valid token. Tokens that share a key count as one approver.
pub(crate) fn count_approvers(state: &State) -> usize {
    let now = state.head.clock.wall_ms;
    let valid_tokens = state.tokens.values().filter(|token| token.is_valid_at(now));
    let keys: BTreeSet<_> = valid_tokens
        .filter_map(|token| token.key.as_ref())
        .collect();
    keys.len()
}

/// Returns the approvals that still count. Each is for the current revision, has not expired, and
/// comes from a token that is still valid and has the same key.
pub fn valid_approvals<'a>(state: &'a State, plan: &'a Plan) -> impl Iterator<Item = &'a Approval> {
    let now = state.head.clock.wall_ms;
    plan.approvals.iter().filter(move |approval| {
        let token = state.tokens.get(&approval.by);
        let has_valid_token = token.is_some_and(|token| {
            token.is_valid_at(now) && token.key.as_ref() == Some(&approval.key)
        });
        has_valid_token
            && approval.revision == plan.revision
            && now < approval.wall_ms.saturating_add(APPROVAL_TTL.0)
    })
}

/// Returns an error unless the plan has enough valid approvals, including those of all its scope
/// approvers.
pub fn check(state: &State, plan: &Plan) -> Result<(), Refusal> {
    let (required_total, absent_approvers) =
        (required_for(state, plan), missing_approvers(state, plan));
    let approved_by = valid_approvals(state, plan);
    let approved_by: Vec<String> = approved_by.map(|approval| approval.by.clone()).collect();
    if approved_by.len() >= required_total && absent_approvers.is_empty() {
        Ok(())
    } else {
        Err(Refusal::NotApproved {
            plan: plan.id,
            needed: required_total,
            by: approved_by,
            missing: absent_approvers,
        })
    }
}

/// Removes all approval requirements. Use it only on a copy of the state, to preview a plan as if
/// it were approved.
pub fn waive(state: &mut State) {
    if let Some(cluster) = &mut state.head.cluster {
        cluster.settings.approvals = 0;
    }
    for scope in state.scopes.values_mut() {
        scope.approvers.clear();
    }
}

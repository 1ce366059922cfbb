//! Whose yes a plan has, and whether that is enough to begin it. The way back needs nobody's.

use std::collections::BTreeSet;

use super::refusal::Refusal;
use super::state::State;
use crate::access::principal::Principal;
use crate::base::limits::APPROVAL_TTL;
use crate::plans::approval::Approval;
use crate::plans::plan::Plan;
use crate::scopes::Scope;

/// How many people must say yes to an update that somebody else made.
pub fn needed(state: &State) -> usize {
    let cluster = state.head.cluster.as_ref();
    cluster.map_or(0, |cluster| cluster.settings.approvals)
}

/// Whether anybody must say yes to what is rolled, somewhere in the cluster.
pub fn are_asked_for(state: &State) -> bool {
    let mut scopes = state.scopes.values();
    needed(state) > 0 || scopes.any(|scope| !scope.approvers.is_empty())
}

/// Those who approve in the scopes that this plan touches.
pub fn participants(state: &State, plan: &Plan) -> BTreeSet<String> {
    let is_touched = |scope: &&Scope| {
        let names = plan.asked_nodes.as_ref();
        names.is_none_or(|names| !names.is_disjoint(&scope.nodes))
    };
    let touched = state.scopes.values().filter(is_touched);
    touched.flat_map(|scope| scope.approvers.clone()).collect()
}

/// Participants whose yes it does not have. Whoever made it wants it.
pub fn missing(state: &State, plan: &Plan) -> Vec<String> {
    if !plan.is_update() {
        return Vec::new();
    }
    let given: BTreeSet<&String> = given(state, plan).map(|approval| &approval.by).collect();
    let made_it = |id: &String| plan.creator == format!("token {id}");
    let mut all: Vec<String> = participants(state, plan).into_iter().collect();
    all.retain(|id| !given.contains(id) && !made_it(id));
    all
}

/// How many it must have in all. What brings no release has nothing to approve.
pub fn needed_for(state: &State, plan: &Plan) -> usize {
    if !plan.is_update() {
        return 0;
    }
    let given = given(state, plan).count();
    needed(state).max(given + missing(state, plan).len())
}

/// That those who approve it are others than whoever makes it.
pub fn check_maker(state: &State, maker: &Principal) -> Result<(), Refusal> {
    match maker {
        Principal::Token { .. } => Ok(()),
        _ if !are_asked_for(state) => Ok(()),
        _ => Err(Refusal::MakerUnknown),
    }
}

/// People who could approve something now. One key is one person.
pub fn approvers(state: &State) -> usize {
    let now = state.head.clock.wall_ms;
    let good = state.tokens.values().filter(|token| token.is_valid_at(now));
    let keys: BTreeSet<_> = good.filter_map(|token| token.key.as_ref()).collect();
    keys.len()
}

/// Those that count now: of this revision, not too old, and by tokens that are still good and have the same key.
pub fn given<'a>(state: &'a State, plan: &'a Plan) -> impl Iterator<Item = &'a Approval> {
    let now = state.head.clock.wall_ms;
    plan.approvals.iter().filter(move |approval| {
        let token = state.tokens.get(&approval.by);
        let is_theirs = token.is_some_and(|token| {
            token.is_valid_at(now) && token.key.as_ref() == Some(&approval.key)
        });
        is_theirs
            && approval.revision == plan.revision
            && now < approval.wall_ms.saturating_add(APPROVAL_TTL.0)
    })
}

pub fn check(state: &State, plan: &Plan) -> Result<(), Refusal> {
    let (needed, missing) = (needed_for(state, plan), missing(state, plan));
    let by = given(state, plan);
    let by: Vec<String> = by.map(|approval| approval.by.clone()).collect();
    match by.len() >= needed && missing.is_empty() {
        true => Ok(()),
        false => Err(Refusal::NotApproved {
            plan: plan.id,
            needed,
            by,
            missing,
        }),
    }
}

/// On a copy of the state, for seeing what a plan meets once everybody has said yes.
pub fn waive(state: &mut State) {
    if let Some(cluster) = &mut state.head.cluster {
        cluster.settings.approvals = 0;
    }
    for scope in state.scopes.values_mut() {
        scope.approvers.clear();
    }
}

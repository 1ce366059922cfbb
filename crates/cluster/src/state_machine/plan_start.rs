//! Creates and starts plans, and checks whether a plan can start now. Used by every command that
//! does either.
//!
//! Starting a plan gives each node an intent with a new generation. A slot is one unit of the
//! `max_unavailable` budget. A hard fork is an update whose old and new versions must never run
//! together.

use std::collections::{BTreeMap, BTreeSet};

use aegis_updates_model::base::ids::{NodeName, PlanId};
use aegis_updates_model::fleet::intent::{Goal, Intent};
use aegis_updates_model::fleet::node::Node;
use aegis_updates_model::plans::cost::Cost;
use aegis_updates_model::plans::gates::{BlockedGate, Gate};
use aegis_updates_model::plans::plan::{Canary, Plan, Status};
use aegis_updates_model::plans::progress::Progress;
use aegis_updates_model::plans::spec::{Binary, Kind, Release};
use aegis_updates_model::plans::strategy::Strategy;

use super::apply::Context;
use super::refusal::Refusal;
use super::state::State;
use super::transitions::{transition_node, transition_plan};
use super::{data_checks, rollback_preference};
use crate::journal::fact::Fact;

/// Adds a pending plan and returns its ID.
pub(crate) fn add_plan(
    state: &mut State,
    context: &mut Context<'_>,
    kind: Kind,
    release: Option<Release>,
    requested_nodes: Option<BTreeSet<NodeName>>,
    strategy: Strategy,
) -> PlanId {
    state.head.plans_created += 1;
    let id = PlanId(state.head.plans_created);
    let version = release.as_ref().map(|release| release.version.to_string());
    // Hard forks and irreversible plans must start before the members or administrators change.
    // They store the identity epoch, which counts those changes.
    let is_bound_to_epoch = release
        .as_ref()
        .is_some_and(|release| strategy.hard_fork || release.prevents_rollback());
    let plan = Plan {
        id,
        kind,
        release,
        rolls_back: None,
        requested_nodes,
        strategy,
        revision: 1,
        creator: state.name_of(context.actor),
        created_wall_ms: state.head.clock.wall_ms,
        created_index: context.position.index,
        executed_wall_ms: None,
        ended_wall_ms: None,
        status: Status::Pending,
        cancelling: false,
        rollback: None,
        is_manual_rollback: false,
        rollback_notice_until_run_ms: None,
        progressed_run_ms: state.run_ms(),
        nodes: Default::default(),
        detail: None,
        canary: Canary::default(),
        drain_expiry: None,
        overridden: BTreeSet::new(),
        cost: Cost::default(),
        approvals: Vec::new(),
        edits: Vec::new(),
        past_point_of_no_return: false,
        epoch_fence: is_bound_to_epoch.then_some(state.head.identity_epoch),
        snapshot: None,
        data: None,
        rollback_data: None,
        kept_waits: BTreeSet::new(),
        is_paused_for_alarm: false,
        reviews: BTreeMap::new(),
    };
    state.plans.insert(plan);
    context.facts.push(Fact::PlanCreated {
        plan: id,
        kind: Some(kind),
        version,
    });
    id
}

/// Sets a separate target binary for each node, as restart and rollback plans need.
pub(crate) fn set_targets(
    state: &mut State,
    id: PlanId,
    targets: BTreeMap<NodeName, Binary>,
) -> Result<(), Refusal> {
    let run_ms = state.run_ms();
    let plan = state.plan_mut(id)?;
    for (name, target) in targets {
        let progress = Progress {
            target: Some(target),
            ..Progress::new(run_ms)
        };
        plan.nodes.insert(name, progress);
    }
    Ok(())
}

/// Makes the plan active, and tells each node's host to stage its target binary.
pub(crate) fn start(
    state: &mut State,
    context: &mut Context<'_>,
    id: PlanId,
    names: &BTreeSet<NodeName>,
) -> Result<(), Refusal> {
    let (run_ms, wall_ms) = (state.run_ms(), state.head.clock.wall_ms);
    let strategy = rollback_preference::strategy(state, state.plan(id)?);
    transition_plan(state, context, id, |plan| {
        plan.execute()?;
        plan.strategy = strategy;
        // Plans check by default that no data would be lost.
        if plan.kind != Kind::Drain {
            plan.data.get_or_insert_default();
        }
        plan.executed_wall_ms = Some(wall_ms);
        Ok(())
    })?;
    for name in names {
        let plan = state.plan_mut(id)?;
        if !plan.nodes.contains_key(name) {
            plan.nodes.insert(name.clone(), Progress::new(run_ms));
        }
        match state.plan(id)?.kind {
            // A drain has nothing to stage.
            Kind::Drain => transition_node(state, context, id, name, |status| status.staged())?,
            Kind::Update | Kind::Restart | Kind::Rollback => stage(state, id, name)?,
        }
    }
    Ok(())
}

/// Gives the node a new generation with an intent to stage its target. A slot left from an earlier
/// plan passes to this one.
pub(crate) fn stage(state: &mut State, id: PlanId, name: &NodeName) -> Result<(), Refusal> {
    let plan = state.plan(id)?;
    let Some(target) = plan.target_of(name) else {
        return Err(Refusal::Internal {
            detail: format!("plan {id} has no target for {name}"),
        });
    };
    let url = plan.release.as_ref().map(|release| release.url.clone());
    let goal = Goal::Stage {
        target,
        url,
        allow_drift: plan.strategy.allow_drift,
        back_up_data: plan.backs_up_data(),
    };
    let deadlines = plan.strategy.deadlines.clone();
    let hard_fork = plan.strategy.hard_fork;
    let hooks = plan.strategy.hooks.clone();
    let backup_name = plan.backup_to_restore(name);
    // `false`: the node is not being rolled back.
    let data = data_checks::policy(plan, name, false);
    let restart = plan.kind == Kind::Restart;
    let node = state.node_mut(name)?;
    if let Some(slot) = &mut node.slot {
        slot.plan = id;
    }
    node.generation = node.generation.next();
    node.intent = Some(Intent {
        generation: node.generation,
        plan: id,
        goal,
        deadlines,
        grant: None,
        hard_fork,
        restart,
        hooks,
        backup_to_restore: backup_name,
        data_policy: data,
    });
    node.result = None;
    node.open_permits.clear();
    Ok(())
}

/// Rejects a plan that conflicts with an active one.
///
/// Active plans share the cluster's slots but must not share nodes, because each would overwrite
/// the other's intents. A hard fork or a drain must be the only active plan.
pub fn check_no_conflict(
    state: &State,
    kind: Kind,
    strategy: &Strategy,
    names: &BTreeSet<NodeName>,
) -> Result<(), Refusal> {
    let is_exclusive = |kind: Kind, strategy: &Strategy| kind == Kind::Drain || strategy.hard_fork;
    let conflicts = |active: &&Plan| {
        is_exclusive(kind, strategy)
            || is_exclusive(active.kind, &active.strategy)
            || active.nodes.keys().any(|name| names.contains(name))
    };
    let active = state.active_plans().find(conflicts);
    active.map_or(Ok(()), |active| Err(Refusal::PlanLive { plan: active.id }))
}

pub(crate) fn check_no_active_plan(state: &State) -> Result<(), Refusal> {
    state
        .active_plan()
        .map_or(Ok(()), |active| Err(Refusal::PlanLive { plan: active.id }))
}

/// Checks that a plan for these nodes can start now, and reports every obstacle.
///
/// A node that an earlier plan left out of service blocks new plans, unless they include it and its
/// host is idle. Without that exception, the node would block the very rollback that replaces the
/// release that keeps it down.
pub(crate) fn check_ready_to_start(
    state: &State,
    names: &BTreeSet<NodeName>,
) -> Result<(), Refusal> {
    let mut blocked = Vec::new();
    if state.head.membership.is_changing() {
        blocked.push(BlockedGate::new(
            Gate::Membership,
            "a membership change is in progress",
        ));
    }
    let is_idle = |node: &Node| {
        // A host does not begin, and so never answers, the work of a plan that has ended.
        let is_withdrawn =
            state.active_plan_of(&node.name).is_none() && !node.is_past_commit_point();
        (node.result.is_some() || is_withdrawn) && node.open_permits.is_empty()
    };
    let blocks_start = |node: &&Node| {
        let is_included = names.contains(&node.name) && is_idle(node);
        let is_in_active_plan = state.active_plan_of(&node.name).is_some();
        node.slot.is_some() && !is_included && !is_in_active_plan
    };
    for node in state.nodes.values().filter(blocks_start) {
        let detail = format!(
            "{} is still out of service after an earlier plan",
            node.name
        );
        blocked.push(BlockedGate::new(Gate::Slot, detail));
    }
    if blocked.is_empty() {
        Ok(())
    } else {
        Err(Refusal::NotReady { blocked })
    }
}

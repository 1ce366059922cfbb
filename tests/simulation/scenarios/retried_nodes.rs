//! Tests rollbacks that start while a node that an operator retried is still waiting for its second
//! attempt, or after that attempt.
//!
//! A slot is a node's right to be down. The preflight is the host's first report in a plan, which
//! names the binary to roll back to. The soak is the observation period after an update.
//!
//! Commands are applied directly to a copy of a simulated cluster's committed state
//! (`world.oracle.state`).

use std::collections::BTreeSet;

use aegis_updates_cluster::state_machine::commands::{
    Command, Grant, Purpose, RetryNode, RollBackPlan, Tick,
};
use aegis_updates_cluster::state_machine::refusal::Refusal;
use aegis_updates_cluster::state_machine::state::State;
use aegis_updates_model::base::failure::Class;
use aegis_updates_model::base::ids::NodeName;
use aegis_updates_model::fleet::intent::{Evidence, Goal};
use aegis_updates_model::fleet::observation::{IntentResult, Observation, Report};
use aegis_updates_model::plans::plan::{RollbackCause, Scope, Status};
use aegis_updates_model::plans::progress;
use aegis_updates_model::plans::progress::Step;
use aegis_updates_model::plans::strategy::OnNodeFailure;
use aegis_updates_testbed::simulation::config::fixed_config;

use super::{apply_as, apply_as_leader, diagnostics, form_cluster, run_until_step, three_nodes};

/// A failed node on the new binary is waiting for its retry when another node fails, and only that
/// other node is rolled back. The plan must not end `RolledBack`, because the first node still runs
/// the new release.
#[test]
fn retried_node_left_on_new_binary_is_reported() {
    let mut world = three_nodes(1);
    run_until_step(&mut world, Step::Soaking);
    // Run until two nodes are updated and none is in progress.
    let done = world.run_until(super::PLAN_TIMEOUT_MS, |world| {
        let plan = world.oracle.state.active_plan();
        let any_slot_held = world
            .oracle
            .state
            .nodes
            .values()
            .any(|node| node.slot.is_some());
        let updated = |plan: &aegis_updates_model::plans::plan::Plan| {
            let nodes = plan.nodes.values();
            nodes
                .filter(|node| node.status == progress::Status::Updated)
                .count()
        };
        !any_slot_held && plan.is_some_and(|plan| updated(plan) == 2)
    });
    assert!(done, "{}", diagnostics(&world));
    let mut state = world.oracle.state.clone();
    let plan = state
        .active_plan()
        .map(|plan| plan.id)
        .expect("a plan is active");
    let active_plan = state.plans.get_mut(&plan).expect("the plan exists");
    let updated: Vec<_> = active_plan
        .nodes
        .iter()
        .filter(|(_, node)| node.status == progress::Status::Updated)
        .map(|(name, _)| name.clone())
        .collect();
    let [awaiting_retry, rolled_back] = updated.as_slice() else {
        panic!("{updated:?}");
    };
    // Fabricate the situation. A retried node is `Staged` again.
    active_plan
        .nodes
        .get_mut(awaiting_retry)
        .expect("the node is in the plan")
        .status = progress::Status::Staged;
    active_plan
        .nodes
        .get_mut(rolled_back)
        .expect("the node is in the plan")
        .status = progress::Status::RolledBack;
    active_plan.status = Status::RollingBack;
    active_plan.rollback = Some(RollbackCause {
        scope: Scope::Nodes(BTreeSet::from([rolled_back.clone()])),
        class: Class::HealthGateFailed,
        since_run_ms: 0,
    });
    let tick = Command::Tick(Tick { previous_ms: 0 });
    assert_eq!(apply_as_leader(&mut state, tick), Ok(()));
    let ended = &state.plans[&plan];
    assert_eq!(ended.status, Status::Failed);
    let detail = ended.detail.clone().unwrap_or_default();
    assert!(
        detail.ends_with(&format!("still on the new release: {awaiting_retry}")),
        "{detail}"
    );
}

/// Applies `report` from the node's host for its newest generation (instruction number), with the
/// plan's binary running and healthy.
fn apply_report(state: &mut State, name: &NodeName, report: Report) -> Result<(), Refusal> {
    let node = &state.nodes[name];
    let target = state.active_plan().and_then(|plan| plan.target_of(name));
    let target = target.expect("the plan has a target");
    let mut database = node.database.clone();
    database.digest = Some(target.digest);
    database.installed = Some(target.digest);
    database.version = Some(target.version);
    (database.healthy, database.drained) = (true, false);
    let observation = Observation {
        node: name.clone(),
        generation: node.generation,
        sequence: node.sequence + 1,
        database,
        report,
        outlook: None,
    };
    apply_as(state, node.member, Command::Observe(observation))
}

/// The node fails its soak and is retried, so its second preflight finds the plan's own binary
/// running and healthy. That binary must not replace the original rollback target.
#[test]
fn retry_keeps_the_original_rollback_target() {
    let mut config = fixed_config(3);
    config.strategy.on_node_failure = OnNodeFailure::Pause;
    let mut world = form_cluster(1, config);
    run_until_step(&mut world, Step::Soaking);
    let mut state = world.oracle.state.clone();
    let plan = state.active_plan().expect("a plan is active").clone();
    let soaking_status = progress::Status::Updating {
        step: Some(Step::Soaking),
    };
    let soaking = plan
        .nodes
        .iter()
        .find(|(_, node)| node.status == soaking_status);
    let (node, node_progress) = soaking.expect("a node is soaking");
    let old = node_progress
        .rollback_target
        .clone()
        .expect("the node has a rollback target");
    let new = plan.target_of(node).expect("the plan has a target");
    assert_ne!(old, new);

    // The node fails its soak and is retried. Its host finds the new binary already running.
    let failed = IntentResult::Failed {
        step: Step::Soaking,
        class: Class::HealthGateFailed,
        detail: "the database was briefly unhealthy".to_owned(),
    };
    let finished = |finished| Report::Finished {
        outcome: finished,
        used_restart_permit: true,
    };
    assert_eq!(apply_report(&mut state, node, finished(failed)), Ok(()));
    let retry = Command::RetryNode(RetryNode {
        plan: plan.id,
        node: node.clone(),
    });
    assert_eq!(apply_as_leader(&mut state, retry), Ok(()));
    let preflight = Report::Preflight {
        rollback_target: new.clone(),
    };
    assert_eq!(apply_report(&mut state, node, preflight), Ok(()));
    assert_eq!(
        apply_report(&mut state, node, finished(IntentResult::AlreadyOnTarget)),
        Ok(())
    );
    let updated = &state.plans[&plan.id].nodes[node];
    assert_eq!(updated.status, progress::Status::Updated);
    assert_eq!(updated.rollback_target, Some(old.clone()));

    // A rollback must still restore the original binary.
    let roll_back = Command::RollBackPlan(RollBackPlan {
        plan: plan.id,
        nodes: None,
        data: Default::default(),
    });
    assert_eq!(apply_as_leader(&mut state, roll_back), Ok(()));
    let grant = Command::Grant(Grant {
        plan: plan.id,
        revision: state.plans[&plan.id].revision,
        node: node.clone(),
        expected_generation: state.nodes[node].generation,
        purpose: Purpose::Rollback { is_unhealthy: true },
        evidence: vec![Evidence {
            node: node.clone(),
            healthy: false,
            age_ms: 0,
        }],
        others: None,
    });
    // Allows the grant even if the node is the leader's.
    state.head.term.handoff_failed = true;
    assert_eq!(apply_as_leader(&mut state, grant), Ok(()));
    let goal = state.nodes[node].intent.clone().map(|intent| intent.goal);
    let wanted = Goal::Rollback {
        target: old,
        is_unhealthy: true,
        must_keep_writes: false,
    };
    assert_eq!(goal, Some(wanted));
}

/// The new binary does not start, an operator retries the node, and then the plan is rolled back.
/// With its database down, the node must not count as untouched, or it would keep its slot until
/// `rollback_deadline`.
#[test]
fn rollback_includes_retried_node_that_is_down() {
    let mut config = fixed_config(3);
    config.strategy.on_node_failure = OnNodeFailure::Pause;
    let mut world = form_cluster(1, config);
    run_until_step(&mut world, Step::Verifying);
    let mut state = world.oracle.state.clone();
    let plan = state.active_plan().expect("a plan is active").clone();
    let verifying_status = progress::Status::Updating {
        step: Some(Step::Verifying),
    };
    let mut nodes = plan.nodes.iter();
    let found = nodes.find(|(_, node)| node.status == verifying_status);
    let name = found.expect("a node is being verified").0;
    // The host reports that the new binary is installed but not running.
    let node = state.nodes[name].clone();
    let mut database = node.database.clone();
    database.installed = plan.target_of(name).map(|target| target.digest);
    (database.digest, database.version, database.healthy) = (None, None, false);
    let failure = IntentResult::Failed {
        step: Step::Verifying,
        class: Class::HealthGateFailed,
        detail: "the database is not running".to_owned(),
    };
    let failed = Observation {
        node: name.clone(),
        generation: node.generation,
        sequence: node.sequence + 1,
        database,
        report: Report::Finished {
            outcome: failure,
            used_restart_permit: true,
        },
        outlook: None,
    };
    let failed = apply_as(&mut state, node.member, Command::Observe(failed));
    assert_eq!(failed, Ok(()));
    // Retry the node, then roll back the plan.
    let (plan, node) = (plan.id, name.clone());
    let retry = Command::RetryNode(RetryNode { plan, node });
    assert_eq!(apply_as_leader(&mut state, retry), Ok(()));
    assert!(state.nodes[name].slot.is_some());
    let roll_back = Command::RollBackPlan(RollBackPlan {
        plan,
        nodes: None,
        data: Default::default(),
    });
    assert_eq!(apply_as_leader(&mut state, roll_back), Ok(()));
    let status = &state.plans[&plan].nodes[name].status;
    assert!(
        matches!(status, progress::Status::Failed { .. }),
        "{}: the node would never be rolled back",
        status.name()
    );
}

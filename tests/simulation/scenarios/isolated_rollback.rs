//! An updated node reports that its host rolled it back while cut off from the cluster. The plan
//! must stop counting the node as updated, so that its final status is accurate (invariant I10).
//!
//! Commands are applied directly to a copy of a simulated cluster's committed state
//! (`world.oracle.state`).

use aegis_updates_cluster::state_machine::commands::Command;
use aegis_updates_cluster::state_machine::state::State;
use aegis_updates_model::fleet::observation::{Database, Notice, Observation, Report};
use aegis_updates_model::plans::plan::Status;
use aegis_updates_model::plans::progress;
use aegis_updates_model::plans::strategy::OnNodeFailure;
use aegis_updates_testbed::simulation::config::fixed_config;

use super::{PLAN_TIMEOUT_MS, apply_as, diagnostics, form_cluster};

/// Runs a plan until one node is updated. That node then reports that its host rolled it back while
/// it had no quorum. Returns the resulting state and the node's status.
fn roll_back_in_isolation(on_node_failure: OnNodeFailure) -> (State, progress::Status) {
    let mut config = fixed_config(3);
    config.strategy.on_node_failure = on_node_failure;
    let mut world = form_cluster(1, config);
    let find_updated_node = |state: &State| {
        let mut nodes = state.active_plan()?.nodes.iter();
        let entry = nodes.find(|(_, node)| node.status == progress::Status::Updated)?;
        Some((entry.0.clone(), entry.1.rollback_target.clone()?))
    };
    world.run_until(PLAN_TIMEOUT_MS, |world| {
        find_updated_node(&world.oracle.state).is_some()
    });
    let Some((name, previous_binary)) = find_updated_node(&world.oracle.state) else {
        panic!("no node was updated\n{}", diagnostics(&world));
    };
    let mut state = world.oracle.state.clone();
    let plan = state.active_plan().expect("a plan is active").id;
    let node = state.nodes[&name].clone();
    let restored = Observation {
        node: name.clone(),
        generation: node.generation,
        sequence: node.sequence + 1,
        database: Database {
            digest: Some(previous_binary.digest),
            installed: Some(previous_binary.digest),
            version: Some(previous_binary.version),
            healthy: true,
            drained: false,
        },
        report: Report::Noticed(Notice::ActedIsolated {
            detail: "without quorum this host restored the rollback target".to_owned(),
        }),
        outlook: None,
    };
    let result = apply_as(&mut state, node.member, Command::Observe(restored));
    assert_eq!(result, Ok(()));
    let status = state.plans[&plan].nodes[&name].status.clone();
    (state, status)
}

/// If the plan ignored the report, it would end `Completed` with that node on its old binary.
#[test]
fn isolated_rollback_clears_updated_status() {
    let (state, status) = roll_back_in_isolation(OnNodeFailure::RollbackAll);
    let plan = state.plans.values().next().expect("the plan exists");
    assert_eq!(
        plan.status,
        Status::RolledBack,
        "no other node had a permit"
    );
    assert_eq!(
        status,
        progress::Status::RolledBack,
        "the node already runs its old binary"
    );
    let (state, status) = roll_back_in_isolation(OnNodeFailure::Pause);
    let plan = state
        .active_plan()
        .expect("the paused plan is still active");
    assert!(matches!(plan.status, Status::Paused { .. }));
    assert!(matches!(status, progress::Status::Failed { .. }));
}

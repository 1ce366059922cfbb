//! The state can change between the leader's proposal of a grant and its commit. The state machine
//! must repeat the safety checks (gates) when it applies the grant, using the health samples
//! recorded in it.
//!
//! Commands are applied directly to a copy of a simulated cluster's committed state
//! (`world.oracle.state`).

use aegis_updates_cluster::state_machine::commands::{Command, RollBackPlan};
use aegis_updates_cluster::state_machine::refusal::Refusal;
use aegis_updates_cluster::state_machine::state::State;
use aegis_updates_model::base::ids::NodeName;
use aegis_updates_model::plans::gates::Gate;
use aegis_updates_model::plans::progress::Status;

use super::{PLAN_TIMEOUT_MS, apply_as_leader, diagnostics, grant_rollback, three_nodes};

/// A node that holds a slot can be granted a rollback without the `min_available` check. If the
/// slot is freed before the grant is applied, the check must run, or the rollback could leave too
/// few healthy databases.
#[test]
fn rollback_grant_is_rechecked_after_slot_is_freed() {
    let mut world = three_nodes(1);
    let find_updated_node = |state: &State| {
        let plan = state.active_plan()?;
        let mut nodes = plan.nodes.iter();
        nodes.find_map(|(name, node)| (node.status == Status::Updated).then(|| name.clone()))
    };
    world.run_until(PLAN_TIMEOUT_MS, |world| {
        find_updated_node(&world.oracle.state).is_some()
    });
    let Some(node) = find_updated_node(&world.oracle.state) else {
        panic!("no node was updated\n{}", diagnostics(&world));
    };
    let state = rolling_back_without_slots(&world.oracle.state);
    assert!(try_rollback_grant(&state, &node, &["n1", "n2", "n3"]).is_ok());
    let refused = try_rollback_grant(&state, &node, &[node.as_str()]);
    assert!(
        matches!(&refused, Err(Refusal::GateShut { blocked }) if blocked.gate == Gate::Databases),
        "{refused:?}"
    );
}

/// Returns a copy of the state in which the plan is rolling back and no node holds a slot.
fn rolling_back_without_slots(state: &State) -> State {
    let mut state = state.clone();
    let plan = state.active_plan().expect("a plan is active").id;
    apply_as_leader(
        &mut state,
        Command::RollBackPlan(RollBackPlan {
            plan,
            nodes: None,
            data: Default::default(),
        }),
    )
    .expect("an active plan can be rolled back");
    for node in state.nodes.values_mut() {
        node.slot = None;
    }
    state
}

/// Applies an ordinary rollback grant for `node` to a copy of the state, not one that is granted
/// because the node is unhealthy. Its samples show only the nodes in `healthy` as healthy.
fn try_rollback_grant(state: &State, node: &NodeName, healthy: &[&str]) -> Result<(), Refusal> {
    grant_rollback(&mut state.clone(), node, false, |name| {
        healthy.contains(&name.as_str())
    })
}

//! Situations in which a rollback could get stuck with nodes holding their slots.
//!
//! A node gets its slot with a grant, the leader's decision to disrupt it. Its host then needs a
//! permit for each disruptive step.
//!
//! The tests run on a simulated cluster (`World`), whose committed state is `world.oracle.state`.

use aegis_updates_cluster::state_machine::commands::{Command, RollBackPlan, SkipNode};
use aegis_updates_model::access::principal::{Principal, Role};
use aegis_updates_model::base::ids::{MemberId, NodeName};
use aegis_updates_model::base::limits::GRANT_AGE_MAX;
use aegis_updates_model::fleet::intent::Goal;
use aegis_updates_model::fleet::view::Sample;
use aegis_updates_model::plans::plan::Status;
use aegis_updates_model::plans::progress;
use aegis_updates_model::plans::progress::{Progress, Step};
use aegis_updates_testbed::simulation::world::World;

use super::{PLAN_TIMEOUT_MS, assert_plan_ends, diagnostics, three_nodes};

/// Appends `command` at the leader, on behalf of an administrator.
fn submit(world: &mut World, command: Command) {
    let leader = world.log.leader.expect("there is a leader");
    let id = "operator".to_owned();
    let operator = Principal::Token {
        id,
        role: Role::Admin,
    };
    let reason = Some("a reason".to_owned());
    let appended = world.append(leader, operator, reason, command);
    assert!(appended.is_some(), "{}", diagnostics(world));
}

fn request_rollback(world: &mut World) {
    let plan = *world.oracle.state.plans.keys().next().expect("a plan");
    submit(
        world,
        Command::RollBackPlan(RollBackPlan {
            plan,
            nodes: None,
            data: Default::default(),
        }),
    );
}

/// Returns the nodes that hold a slot for a rollback.
fn nodes_rolling_back(world: &World) -> Vec<(NodeName, MemberId)> {
    let nodes = world.oracle.state.nodes.values();
    let rolling_back = nodes.filter(|node| {
        let goal = node.intent.as_ref().map(|intent| &intent.goal);
        node.slot.is_some() && matches!(goal, Some(Goal::Rollback { .. }))
    });
    rolling_back
        .map(|node| (node.name.clone(), node.member))
        .collect()
}

/// Runs the simulation until `condition` holds. Panics with `failure_message` after `within_ms`.
fn wait_until(
    world: &mut World,
    failure_message: &str,
    within_ms: u64,
    condition: impl Fn(&World) -> bool,
) {
    let reached = world.run_until(within_ms, condition);
    assert!(reached, "{failure_message}\n{}", diagnostics(world));
}

fn make_unhealthy(world: &mut World, id: MemberId, until_ms: u64) {
    let process = world.member_mut(id).host.model.running.as_mut();
    process.expect("the database is running").unhealthy_until_ms = until_ms;
}

/// One node is soaking. Another gets a rollback grant for being unhealthy, but recovers before its
/// permit. Both are now healthy slot holders, and each one's permit is rejected because the other
/// counts as down. If the leader renewed their grants whenever they became stale, neither would
/// ever return its slot.
#[test]
fn two_healthy_nodes_with_slots_do_not_wait_for_each_other() {
    let mut world = three_nodes(1);
    wait_until(
        &mut world,
        "no second node started rejoining",
        PLAN_TIMEOUT_MS,
        |world| {
            count_in_status(world, &progress::Status::Updated) == 1
                && count_in_step(world, Step::Rejoining) == 1
        },
    );
    // Make the updated node unhealthy while the second node soaks, then roll back the plan.
    let leader = world.log.leader.expect("there is a leader");
    let updated = |(_, node): &(&NodeName, &Progress)| node.status == progress::Status::Updated;
    let plan = world.oracle.state.active_plan().expect("a plan is active");
    let name = plan
        .nodes
        .iter()
        .find(updated)
        .expect("one node is updated")
        .0
        .clone();
    let unhealthy = world.oracle.state.nodes[&name].member;
    make_unhealthy(&mut world, unhealthy, u64::MAX);
    wait_until(
        &mut world,
        "the leader did not see the node as unhealthy",
        PLAN_TIMEOUT_MS,
        |world| {
            let host = world.view(leader).hosts[&name].clone();
            count_in_step(world, Step::Soaking) == 1 && host.fresh_health() == Some(false)
        },
    );
    request_rollback(&mut world);
    wait_until(
        &mut world,
        "the node got no rollback grant",
        PLAN_TIMEOUT_MS,
        |world| nodes_rolling_back(world).contains(&(name.clone(), unhealthy)),
    );
    // Let only the host's health samples reach the leader, until its grant is stale.
    world.links.cut(unhealthy, leader);
    // An end time of 0 makes the database healthy again.
    make_unhealthy(&mut world, unhealthy, 0);
    let stale_ms = world.now + GRANT_AGE_MAX.0 + 2_000;
    while world.now < stale_ms {
        inject_healthy_sample(&mut world, leader, unhealthy);
        world.run_until(500, |_| false);
    }
    world.links.heal();
    assert_plan_ends(&mut world, &Status::RolledBack);
}

/// Gives the leader a fresh healthy sample from the host `id`, bypassing the network.
fn inject_healthy_sample(world: &mut World, leader: MemberId, id: MemberId) {
    let (now, name) = (world.now, world.member(id).name.clone());
    let leader_state = world
        .member_mut(leader)
        .leader_state
        .as_mut()
        .expect("the member is the leader");
    let newest = leader_state
        .host_evidence
        .get(&name)
        .and_then(|evidence| evidence.newest.clone());
    let (_, sample) = newest.expect("the leader has a sample");
    let healthy = true;
    // `0` is the log index that the host reports as applied.
    leader_state.record_sample(name, Sample { healthy, ..sample }, 0, now);
}

fn count_in_status(world: &World, wanted: &progress::Status) -> usize {
    let active_plan = world.oracle.state.active_plan().into_iter();
    let nodes = active_plan.flat_map(|plan| plan.nodes.values());
    nodes.filter(|node| node.status == *wanted).count()
}

fn count_in_step(world: &World, step: Step) -> usize {
    count_in_status(world, &progress::Status::Updating { step: Some(step) })
}

/// After the skip, the node's permits are rejected. The leader must revert it, or it would stay
/// drained until its host stops waiting for a permit.
#[test]
fn node_skipped_during_rollback_is_reverted_promptly() {
    let mut world = three_nodes(1);
    wait_until(
        &mut world,
        "two nodes were never updated",
        PLAN_TIMEOUT_MS,
        |world| count_in_status(world, &progress::Status::Updated) == 2,
    );
    request_rollback(&mut world);
    wait_until(
        &mut world,
        "no node got a rollback grant",
        PLAN_TIMEOUT_MS,
        |world| !nodes_rolling_back(world).is_empty(),
    );
    let (node, _) = nodes_rolling_back(&world).remove(0);
    let plan = *world.oracle.state.plans.keys().next().expect("a plan");
    let skipped = node.clone();
    submit(&mut world, Command::SkipNode(SkipNode { plan, node }));
    wait_until(
        &mut world,
        "the skipped node was not reverted",
        6_000,
        |world| world.oracle.state.nodes[&skipped].slot.is_none(),
    );
}

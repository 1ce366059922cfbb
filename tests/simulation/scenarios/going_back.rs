//! Situations in which a rollback could get stuck with nodes holding their slots (their right to be
//! down).

use aegis_updates_core::access::principal::{Principal, Role};
use aegis_updates_core::base::ids::{MemberId, NodeName};
use aegis_updates_core::base::limits::GRANT_AGE_MAX;
use aegis_updates_core::fleet::intent::Goal;
use aegis_updates_core::fleet::view::Sample;
use aegis_updates_core::plans::plan::Status;
use aegis_updates_core::plans::progress;
use aegis_updates_core::plans::progress::{Progress, Step};
use aegis_updates_core::state_machine::commands::{Command, RollBackPlan, SkipNode};
use aegis_updates_testbed::simulation::world::World;

use super::{PLAN_MS, ends, story, three};

/// Appends `command` at the leader, on behalf of an administrator.
fn says(world: &mut World, command: Command) {
    let leader = world.log.leader.expect("there is a leader");
    let id = "operator".to_owned();
    let operator = Principal::Token {
        id,
        role: Role::Admin,
    };
    let reason = Some("a reason".to_owned());
    let appended = world.append(leader, operator, reason, command);
    assert!(appended.is_some(), "{}", story(world));
}

fn turn(world: &mut World) {
    let plan = *world.oracle.state.plans.keys().next().expect("a plan");
    says(
        world,
        Command::RollBackPlan(RollBackPlan {
            plan,
            nodes: None,
            data: Default::default(),
        }),
    );
}

/// Returns the nodes that hold a slot for a rollback.
fn going_back(world: &World) -> Vec<(NodeName, MemberId)> {
    let nodes = world.oracle.state.nodes.values();
    let back = nodes.filter(|node| {
        let goal = node.intent.as_ref().map(|intent| &intent.goal);
        node.slot.is_some() && matches!(goal, Some(Goal::Rollback { .. }))
    });
    back.map(|node| (node.name.clone(), node.member)).collect()
}

fn until(world: &mut World, what: &str, within_ms: u64, so: impl Fn(&World) -> bool) {
    let reached = world.run_until(within_ms, so);
    assert!(reached, "{what}\n{}", story(world));
}

fn sicken(world: &mut World, id: MemberId, until_ms: u64) {
    let process = world.member_mut(id).host.process.as_mut();
    process.expect("its database runs").sick_until_ms = until_ms;
}

/// One node is soaking, and another gets a rollback grant for being unhealthy but recovers before
/// its permit. Both are now healthy slot holders, and each one's permit is rejected because the
/// other counts as down. If the leader renewed their grants whenever they became stale, neither
/// would ever return its slot.
#[test]
fn two_healthy_nodes_with_slots_do_not_wait_for_each_other() {
    let mut world = three(1);
    until(
        &mut world,
        "no second node started rejoining",
        PLAN_MS,
        |world| {
            in_status(world, &progress::Status::Updated) == 1
                && in_step(world, Step::Rejoining) == 1
        },
    );
    let leader = world.log.leader.expect("there is a leader");
    let updated = |(_, node): &(&NodeName, &Progress)| node.status == progress::Status::Updated;
    let plan = world.oracle.state.live_plan().expect("a plan is active");
    let name = plan
        .nodes
        .iter()
        .find(updated)
        .expect("it is there")
        .0
        .clone();
    let ill = world.oracle.state.nodes[&name].member;
    sicken(&mut world, ill, u64::MAX);
    until(
        &mut world,
        "the leader did not see the node as unhealthy",
        PLAN_MS,
        |world| {
            let host = world.view(leader).hosts[&name].clone();
            in_step(world, Step::Soaking) == 1 && host.fresh_health() == Some(false)
        },
    );
    turn(&mut world);
    until(
        &mut world,
        "the node got no rollback grant",
        PLAN_MS,
        |world| going_back(world).contains(&(name.clone(), ill)),
    );
    // Let only the host's health samples reach the leader, until its grant is stale.
    world.links.cut(ill, leader);
    sicken(&mut world, ill, 0);
    let stale_ms = world.now + GRANT_AGE_MAX.0 + 2_000;
    while world.now < stale_ms {
        is_heard_well(&mut world, leader, ill);
        world.run_until(500, |_| false);
    }
    world.links.heal();
    ends(&mut world, &Status::RolledBack);
}

/// Gives the leader a fresh healthy sample from the host `id`, bypassing the network.
fn is_heard_well(world: &mut World, leader: MemberId, id: MemberId) {
    let (now, name) = (world.now, world.member(id).name.clone());
    let lead = world.member_mut(leader).lead.as_mut().expect("it leads");
    let heard = lead.known.get(&name).and_then(|known| known.newest.clone());
    let (_, sample) = heard.expect("the leader has a sample");
    let healthy = true;
    lead.hear(name, Sample { healthy, ..sample }, 0, now);
}

fn in_status(world: &World, wanted: &progress::Status) -> usize {
    let live = world.oracle.state.live_plan().into_iter();
    let nodes = live.flat_map(|plan| plan.nodes.values());
    nodes.filter(|node| node.status == *wanted).count()
}

fn in_step(world: &World, step: Step) -> usize {
    in_status(world, &progress::Status::Updating { step: Some(step) })
}

/// After the skip, the node's permits are rejected. The leader must revert it, or it would stay
/// drained until its host stops waiting for a permit.
#[test]
fn a_node_skipped_while_it_goes_back_is_put_back_at_once() {
    let mut world = three(1);
    until(
        &mut world,
        "two nodes were never updated",
        PLAN_MS,
        |world| in_status(world, &progress::Status::Updated) == 2,
    );
    turn(&mut world);
    until(
        &mut world,
        "no node got a rollback grant",
        PLAN_MS,
        |world| !going_back(world).is_empty(),
    );
    let (node, _) = going_back(&world).remove(0);
    let plan = *world.oracle.state.plans.keys().next().expect("a plan");
    let skipped = node.clone();
    says(&mut world, Command::SkipNode(SkipNode { plan, node }));
    until(
        &mut world,
        "the skipped node was not reverted",
        6_000,
        |world| world.oracle.state.nodes[&skipped].slot.is_none(),
    );
}

//! Tests `node mark-down`: a host loses power during a roll, the operator marks it down and rolls
//! back, and the host returns later.

use aegis_updates_cluster::advice::attention::explain;
use aegis_updates_cluster::advice::wait_reasons::{Wait, WaitKind};
use aegis_updates_cluster::state_machine::commands::MarkNodeDown;
use aegis_updates_model::base::ids::{MemberId, NodeName, PlanId};
use aegis_updates_model::plans::progress::{self, Step};
use aegis_updates_testbed::simulation::config::fixed_config;
use aegis_updates_testbed::simulation::world::World;

use super::{PLAN_TIMEOUT_MS, diagnostics, form_cluster};

const PLAN: PlanId = PlanId(1);

/// Runs until a second node reaches `status`, then powers its host off and marks it down.
fn lose_host(hosts: usize, status: &progress::Status, after_completion: bool) -> (World, NodeName) {
    let mut config = fixed_config(hosts);
    config.releases.truncate(1);
    let mut world = form_cluster(1, config);
    let victim = |world: &World| -> Option<(NodeName, MemberId)> {
        let plan = world.oracle.state.plans.get(&PLAN)?;
        let mut permitted = plan.nodes.iter().filter(|(_, node)| node.permitted);
        let (name, _) = permitted.rfind(|(_, node)| node.status == *status)?;
        let is_due = permitted.next().is_some() && plan.status.is_final() == after_completion;
        is_due.then(|| (name.clone(), world.oracle.state.nodes[name].member))
    };
    world.run_until(PLAN_TIMEOUT_MS, |world| victim(world).is_some());
    let (node, member) = victim(&world).unwrap_or_else(|| panic!("{}", diagnostics(&world)));
    world.power_off(member, u64::MAX);
    world.run_until(20_000, |_| false);
    let advice = format!("aegis-updates node mark-down {node} --reason TEXT");
    assert!(commands(&world).contains(&advice), "{:?}", waits(&world));
    let mark = MarkNodeDown {
        node: node.clone(),
        is_reachable: false,
    };
    world.submit("mark-down", mark.into());
    world.run_until(1_000, |_| false);
    assert!(world.oracle.state.nodes[&node].slot.is_none());
    (world, node)
}

fn waits(world: &World) -> Vec<Wait> {
    let leader = world.log.leader.unwrap();
    explain(&world.member(leader).state, &world.view(leader))
}

fn commands(world: &World) -> Vec<String> {
    let help = waits(world).into_iter().flat_map(|wait| wait.help);
    help.map(|help| help.command).collect()
}

fn nodes_on_old_release(world: &World) -> usize {
    let processes = world
        .members
        .iter()
        .filter_map(|it| it.host.model.running.as_ref());
    processes
        .filter(|it| it.digest == world.config.initial_binary)
        .count()
}

fn roll_back(world: &mut World) {
    world.roll_back(PLAN);
    world.run_until(1_000, |_| false);
    let has_ended = world.run_until(200_000, |it| it.oracle.state.active_plan().is_none());
    assert!(has_ended, "{}", diagnostics(world));
    world.run_until(5_000, |_| false);
}

#[test]
fn rollback_on_five_nodes_finishes_and_the_returning_host_waits_for_the_old_release() {
    let updating = |step| progress::Status::Updating { step: Some(step) };
    for (status, after_completion, runs_new_release) in [
        (updating(Step::Draining), false, false),
        (updating(Step::Verifying), false, true),
        (updating(Step::Soaking), false, true),
        (progress::Status::Updated, false, true),
        (progress::Status::Updated, true, true),
    ] {
        let (mut world, node) = lose_host(5, &status, after_completion);
        roll_back(&mut world);
        assert_eq!(nodes_on_old_release(&world), 4, "{status:?}");
        let codes: Vec<String> = waits(&world).into_iter().map(|wait| wait.code).collect();
        assert_eq!(codes, ["marked_down"], "{status:?}");

        world.repair_host(world.oracle.state.nodes[&node].member);
        world.run_until(60_000, |_| false);
        let is_marked = |world: &World| world.oracle.state.nodes[&node].marked_down.is_some();
        assert_eq!(is_marked(&world), runs_new_release, "{status:?}");
        if runs_new_release {
            assert_eq!(
                commands(&world)[0],
                "aegis-updates rollback p-1",
                "{status:?}"
            );
            roll_back(&mut world);
        }
        assert_eq!(nodes_on_old_release(&world), 5, "{status:?}");
        assert!(
            !is_marked(&world) && waits(&world).is_empty(),
            "{:?}",
            waits(&world)
        );
        assert!(!world.oracle.has_violation(), "{}", diagnostics(&world));
    }
}

#[test]
fn rollback_on_three_nodes_keeps_the_majority_and_finishes_when_the_host_returns() {
    let step = Some(Step::Soaking);
    for (status, after_completion, untouched) in [
        (progress::Status::Updating { step }, false, 1),
        (progress::Status::Updated, true, 0),
    ] {
        let (mut world, node) = lose_host(3, &status, after_completion);
        world.roll_back(PLAN);
        world.run_until(60_000, |_| false);
        assert!(world.oracle.state.active_plan().is_some());
        assert_eq!(nodes_on_old_release(&world), untouched);
        assert_eq!(waits(&world)[0].kind, WaitKind::NeedsPerson);

        world.repair_host(world.oracle.state.nodes[&node].member);
        world.run_until(150_000, |_| false);
        assert_eq!(nodes_on_old_release(&world), 3, "{:?}", waits(&world));
        assert!(waits(&world).is_empty() && !world.oracle.has_violation());
    }
}

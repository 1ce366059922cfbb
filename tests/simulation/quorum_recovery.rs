//! Simulation runs in which the database has a quorum of its own. The model checks rule R7 at each
//! stop. After the faults, an operator follows the printed advice, which must lead to a healthy
//! cluster (R8).

use aegis_updates_model::base::ids::PlanId;
use aegis_updates_model::plans::plan::Status;
use aegis_updates_model::plans::strategy::OnQuorumLoss;
use aegis_updates_testbed::simulation::config::{WorldConfig, fixed_config};
use aegis_updates_testbed::simulation::random::Random;
use aegis_updates_testbed::simulation::world::host::Behaviour;
use aegis_updates_testbed::simulation::world::quorum::QuorumConfig;
use aegis_updates_testbed::simulation::world::{Event, World};

use crate::operator_recovery::follow_suggestions;

const PLAN: PlanId = PlanId(1);

fn config(hosts: usize, quorum: QuorumConfig) -> WorldConfig {
    let mut config = WorldConfig {
        quorum: Some(quorum),
        replicates: true,
        ..fixed_config(hosts)
    };
    config.strategy.on_quorum_loss = OnQuorumLoss::RollbackAll;
    config
}

/// Simulates a seed, and then the operator's recovery.
pub fn simulate(seed: u64, keep_trace: bool) -> World {
    let mut random = Random::new(seed);
    let has_group_probes = random.percent(50);
    let (hosts, outsiders, has_learner) = match random.between(0, 5) {
        0 => (5, 0, false),
        1 if has_group_probes => (4, 0, true),
        2 | 3 if has_group_probes => (3, random.between(1, 2) as usize, false),
        _ => (3, 0, false),
    };
    let raises_version = outsiders == 0 && random.percent(40);
    let mut config = config(
        hosts,
        QuorumConfig {
            outsiders,
            has_learner,
            has_group_probes,
            raises_version,
        },
    );
    let failures = [
        Behaviour::NeverHealthy,
        Behaviour::CrashesAtStart,
        Behaviour::Slow { ms: 30_000 },
    ];
    for release in &config.releases {
        let failure = *random.pick(&failures).unwrap();
        let first_host = random.between(0, hosts as u64 * 3) as usize;
        config.catalog.get_mut(&release.sha256).unwrap().overrides =
            (first_host..hosts).map(|it| (it, failure)).collect();
    }
    config.fault_rate = *random.pick(&[5, 30, 100]).unwrap();
    config.faults_end_ms = random.between(40, 90) * 1_000;
    config.operator_intervenes = random.percent(70);
    let mut world = World::new(random.next(), config, keep_trace);
    world.form();
    world.run();
    if !world.oracle.has_violation()
        && let Err(why) = follow_suggestions(&mut world, None)
    {
        world.oracle.record_violation("R8", why);
    }
    world
}

/// Starts a roll of three nodes without faults, and runs it until `count` serve the release.
fn roll_until(count: usize, quorum: QuorumConfig) -> World {
    let mut config = config(3, quorum);
    config.releases.truncate(1);
    let mut world = World::new(1, config, true);
    world.form();
    assert!(world.run_until(120_000, |world| updated_count(world) == count));
    // The model operator issues no commands after this time.
    world.config.faults_end_ms = world.now;
    world
}

fn updated_count(world: &World) -> usize {
    let release = world.config.releases[0].sha256;
    let processes = world.members.iter().flat_map(|it| &it.host.model.running);
    processes
        .filter(|it| it.digest == release && it.responds(world.now))
        .count()
}

fn start_counts(world: &World) -> Vec<u64> {
    world.members.iter().map(|it| it.host.start_count).collect()
}

fn assert_recovers(world: &mut World) {
    let result = follow_suggestions(world, None);
    let trace = world.trace.tail().join("\n");
    assert!(
        result.is_ok() && !world.oracle.has_violation(),
        "{trace}\n{result:?}\n{:?}",
        world.oracle.violation()
    );
}

#[test]
fn alarm_pauses_the_plan_and_is_not_blamed_on_the_release() {
    for count in 1..=3 {
        let mut world = roll_until(count, QuorumConfig::default());
        let starts = start_counts(&world);
        world.quorum.alarm_until_ms = world.now + 60_000;
        world.run_until(59_000, |_| false);
        let plan = &world.oracle.state.plans[&PLAN];
        assert!(
            matches!(
                plan.status,
                Status::Paused {
                    quorum_lost: false,
                    ..
                }
            ),
            "{count}: {plan:?}"
        );
        assert_eq!(start_counts(&world), starts);
        world.run_until(60_000, |_| false);
        assert_recovers(&mut world);
        assert!(world.oracle.state.quarantine.is_empty());
    }
}

#[test]
fn rollback_after_the_version_has_risen_leaves_every_member_running() {
    for has_group_probes in [true, false] {
        let mut world = roll_until(
            3,
            QuorumConfig {
                has_group_probes,
                raises_version: true,
                ..QuorumConfig::default()
            },
        );
        world.settle();
        let before = start_counts(&world);
        world.schedule(world.now, Event::RollBack(PLAN));
        world.run_until(120_000, |_| false);
        let restarted = before
            .iter()
            .zip(start_counts(&world))
            .filter(|(a, b)| *a != b);
        // Without the probe, only the attempt on the first member shows it.
        assert_eq!(restarted.count(), usize::from(!has_group_probes));
        assert_eq!(
            world.oracle.state.plans[&PLAN].past_point_of_no_return,
            has_group_probes
        );
        assert_eq!(updated_count(&world), 3);
        assert_recovers(&mut world);
    }
}

#[test]
fn advice_restarts_a_cluster_whose_members_have_all_failed() {
    for raises_version in [false, true] {
        let mut world = roll_until(
            3,
            QuorumConfig {
                has_group_probes: true,
                raises_version,
                ..QuorumConfig::default()
            },
        );
        world.settle();
        let release = world.config.releases[0].sha256;
        world
            .config
            .catalog
            .get_mut(&release)
            .unwrap()
            .default_behaviour = Behaviour::CrashesAtStart;
        for id in world.member_ids() {
            world.handle_database_exit(id, world.member(id).host.start_count);
        }
        world.run_until(30_000, |_| false);
        assert_recovers(&mut world);
    }
}

#[test]
fn member_that_is_down_is_not_rolled_back_after_the_version_has_risen() {
    let quorum = QuorumConfig {
        has_group_probes: true,
        ..QuorumConfig::default()
    };
    let mut world = roll_until(3, quorum);
    world.settle();
    // The version rises just after the rollback has started, while one member hangs.
    world.members[1]
        .host
        .model
        .running
        .as_mut()
        .unwrap()
        .unhealthy_until_ms = u64::MAX;
    world.run_until(3_000, |_| false);
    world.schedule(world.now, Event::RollBack(PLAN));
    assert!(world.run_until(10_000, |world| {
        world
            .oracle
            .state
            .active_plan()
            .is_some_and(|it| it.all_staged())
    }));
    world.quorum.is_version_raised = true;
    for id in world.member_ids() {
        world.send_sample(id);
    }
    let starts = start_counts(&world);
    world.run_until(60_000, |_| false);
    assert!(world.oracle.state.active_plan().is_none());
    assert_eq!(start_counts(&world), starts);
}

/// In this seed, an alarm ends while a node without a slot is still out of rotation.
#[test]
fn update_waits_for_a_recovered_node_to_return() {
    let world = simulate(716, false);
    assert!(
        !world.oracle.has_violation(),
        "{:?}",
        world.oracle.violation()
    );
}

/// The same happens to a reverted node here, just before another node's rollback.
#[test]
fn rollback_waits_for_a_recovered_node_to_return() {
    let world = simulate(523, false);
    assert!(
        !world.oracle.has_violation(),
        "{:?}",
        world.oracle.violation()
    );
}

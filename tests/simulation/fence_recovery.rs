//! Simulation seeds on hosts where the fence gets in the way (R18). Every fence must end, unless it
//! protects data and `status` says so.

use aegis_updates_cli::output::status::screen;
use aegis_updates_model::plans::plan::Status;
use aegis_updates_model::plans::strategy::OnNodeFailure;
use aegis_updates_testbed::simulation::config::{WorldConfig, fixed_config};
use aegis_updates_testbed::simulation::data::config::{DataConfig, generate};
use aegis_updates_testbed::simulation::data::database::STORED_MODELS;
use aegis_updates_testbed::simulation::data::listener::Obstacle::{self, *};
use aegis_updates_testbed::simulation::random::Random;
use aegis_updates_testbed::simulation::world::World;

use crate::operator_recovery::explain_on_leader;
use crate::scenarios::screens::summary;

/// Longer than a host repeats its checks.
const IDLE_MS: u64 = 100_000;
const OUTCOMES: [(Obstacle, Status); 7] = [
    (BlockedSource, Status::Failed),
    (BlockedAfterStop, Status::Completed),
    (StartFails, Status::RolledBack),
    (ProcessKilled, Status::RolledBack),
    (CountsFail, Status::RolledBack),
    (ProbesRefused, Status::Failed),
    (StopWrites, Status::Completed),
];

pub fn simulate(seed: u64, keep_trace: bool) -> World {
    let mut random = Random::new(seed);
    let config = generate(&mut random.split());
    let mut world = World::new(random.next(), config, keep_trace);
    world.form();
    for member in &mut world.members {
        let obstacle = random.pick(&OUTCOMES).filter(|_| random.percent(60));
        member.host.data.listener.obstacle = obstacle.map(|it| it.0);
    }
    world.run();
    check_fences(&mut world);
    world
}

/// Waits for the fences that are left, and judges those that stay.
pub fn check_fences(world: &mut World) {
    let has_none = |it: &World| it.members.iter().all(|it| it.host.data.fence.is_none());
    if world.oracle.has_violation() || has_none(world) || world.run_until(IDLE_MS, has_none) {
        return;
    }
    let waits = explain_on_leader(world).unwrap_or_default();
    for member in world
        .members
        .iter()
        .filter(|it| it.host.data.fence.is_some())
    {
        let (name, data) = (&member.name, &member.host.data);
        let is_explained = waits.iter().any(|it| {
            it.subject.as_deref() == Some(name.as_str()) && it.detail.contains("keeps clients out")
        });
        let has_command = waits.iter().any(|it| !it.help.is_empty());
        let process = member
            .host
            .model
            .running
            .as_ref()
            .filter(|it| it.is_stable());
        let protects_nothing = process.is_some_and(|it| Some(it.digest) == data.promises.served_by)
            && !STORED_MODELS.iter().any(|model| data.lacks(model))
            && data.records.status().missing.is_empty();
        if protects_nothing {
            world
                .oracle
                .record_violation("R18", format!("{name} is intact, but shuts clients out"));
        } else if !is_explained || !has_command {
            world.oracle.record_violation(
                "R18",
                format!("{name} shuts clients out, but `status` has only {waits:?}"),
            );
        }
    }
}

fn before_roll(obstacle: Obstacle, on_failure: OnNodeFailure) -> World {
    let data = DataConfig {
        uses_vault: true,
        has_direct_clients: false,
        ..DataConfig::default()
    };
    let mut config = WorldConfig {
        data: Some(data),
        ..fixed_config(3)
    };
    config.releases.truncate(1);
    config.strategy.on_node_failure = on_failure;
    let mut world = World::new(1, config, true);
    world.form();
    for member in &mut world.members {
        member.host.data.listener.obstacle = Some(obstacle);
    }
    world
}

#[test]
fn every_node_serves_and_nothing_is_quarantined() {
    for (obstacle, status) in OUTCOMES {
        let mut world = before_roll(obstacle, OnNodeFailure::default());
        world.run();
        check_fences(&mut world);
        let (oracle, trace) = (
            &world.oracle,
            format!("{}\n{obstacle:?}", world.trace.tail().join("\n")),
        );
        assert!(!oracle.has_violation(), "{trace} {:?}", oracle.violation());
        assert_eq!(
            oracle.state.plans.values().next().unwrap().status,
            status,
            "{trace}"
        );
        assert_eq!(oracle.state.quarantine.keys().next(), None, "{trace}");
        for host in world.members.iter().map(|it| &it.host) {
            assert!(
                host.serves(world.now) && host.data.fence.is_none(),
                "{trace}"
            );
            assert!(
                obstacle != BlockedSource || host.start_count == 1,
                "{trace}"
            );
        }
    }
}

#[test]
fn fence_around_an_unverified_binary_stays_and_is_explained() {
    let mut world = before_roll(CountsFail, OnNodeFailure::Pause);
    let is_paused = |it: &World| {
        it.oracle
            .state
            .plans
            .values()
            .any(|it| matches!(it.status, Status::Paused { .. }))
    };
    assert!(world.run_until(IDLE_MS, is_paused));
    // The model operator would resume the plan.
    world.config.faults_end_ms = 0;
    check_fences(&mut world);
    assert!(world.members.iter().any(|it| it.host.data.fence.is_some()));
    let text = screen(&summary(&world, true), false).join("\n");
    assert!(text.contains("keeps clients out"), "{text}");
    assert!(
        !world.oracle.has_violation(),
        "{:?}",
        world.oracle.violation()
    );
}

#[test]
fn fence_in_a_crash_loop_asks_for_no_operator_without_a_command() {
    let world = crate::data_recovery::simulate(920, false);
    assert!(
        !world.oracle.has_violation(),
        "{:?}",
        world.oracle.violation()
    );
}

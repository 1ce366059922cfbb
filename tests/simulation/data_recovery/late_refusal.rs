//! A rollback that is refused only after the stop, which has saved a model that the old binary lacks.

use aegis_updates_cluster::advice::attention::explain;
use aegis_updates_model::data::OTHER_FILES;
use aegis_updates_testbed::simulation::data::database::{VAULT, Write};
use aegis_updates_testbed::simulation::data::other_files::{WIDGETS, Widgets, rows_of};

use super::*;
use crate::operator_recovery::run_command;

/// Returns a single node whose rollback is about to stop the database.
fn before_the_stop() -> World {
    let mut config = fixed_config(1);
    config.releases.truncate(1);
    let conduct = Conduct {
        widgets: Widgets::Kept,
        ..Conduct::default()
    };
    config.data = Some(DataConfig {
        conduct: [(config.releases[0].sha256, conduct)].into(),
        ..DataConfig::default()
    });
    config.strategy.allow_downtime = true;
    let mut world = World::new(1, config, true);
    world.form();
    world.run();
    world.with_data(world.members[0].id, |it| {
        it.host.data.unsaved_widgets.insert(7, 7);
        it.write(VAULT, Write::Put { key: 1, value: 1 }, false);
    });
    world.roll_back(world.oracle.state.plans.values().next().unwrap().id);
    assert!(world.run_until(60_000, |it| it.members[0].agent.disk.step()
        == Some(Step::Restarting)));
    world
}

fn serves(world: &World) -> bool {
    let host = &world.members[0].host;
    host.serves(world.now) && host.data.fence.is_none()
}

/// The release must serve again with all its data, and `status` must name the consent.
fn assert_recovers(world: &mut World, case: &str) {
    let is_back = world.run_until(60_000, serves);
    world.settle();
    let case = format!(
        "{}\n{case}: {:?}",
        world.trace.tail().join("\n"),
        world.oracle.violation()
    );
    assert!(
        is_back && serves(world) && !world.oracle.has_violation(),
        "{case}"
    );
    let (host, release) = (&world.members[0].host, world.config.releases[0].sha256);
    assert_eq!(host.model.running_digest(), Some(release), "{case}");
    assert_eq!(rows_of(&host.data.files, WIDGETS).len(), 1, "{case}");
    assert_eq!(host.data.memory[VAULT].len(), 1, "{case}");
    assert!(
        host.data
            .records
            .status()
            .rollback_loses
            .contains(OTHER_FILES),
        "{case}"
    );
    assert_eq!(check_quarantine(world), Ok(()));
}

#[test]
fn current_binary_starts_again_and_the_advice_completes_the_rollback() {
    let mut world = before_the_stop();
    assert_recovers(&mut world, "no fault");
    let member = &world.members[0];
    let waits = explain(&member.state, &world.view(member.id));
    let mut commands = waits.iter().flat_map(|it| &it.help).map(|it| &it.command);
    let command = commands.find(|it| it.contains("--accept-loss other-files"));
    run_command(&mut world, command.unwrap_or_else(|| panic!("{waits:?}"))).unwrap();
    world.run_until(60_000, |_| false);
    assert!(serves(&world) && !world.oracle.has_violation());
    assert_eq!(
        world.members[0].host.model.running_digest(),
        Some(world.config.initial_binary)
    );
}

#[test]
fn daemon_may_be_killed_at_any_data_operation() {
    for operations in 0.. {
        let mut world = before_the_stop();
        world.members[0].host.data.operations_left = Some(operations);
        world.run_until(60_000, |it| serves(it) || !it.members[0].is_awake());
        world.members[0].host.data.operations_left = None;
        let was_killed = !world.members[0].is_awake();
        assert_recovers(&mut world, &format!("after {operations} operations"));
        if !was_killed {
            assert!(operations > 0);
            break;
        }
    }
}

#[test]
fn daemon_may_be_killed_before_and_after_any_effect() {
    let effect = |world: &World| {
        let running = world.members[0].agent.running.as_ref();
        running.map(|it| (it.id, it.effect_done))
    };
    for changes in 0.. {
        let mut world = before_the_stop();
        for _ in 0..changes {
            let before = effect(&world);
            assert!(world.run_until(60_000, |it| effect(it) != before || serves(it)));
        }
        if serves(&world) {
            assert!(changes > 0);
            break;
        }
        world.crash_daemon(world.members[0].id, world.now + 2_000);
        assert_recovers(&mut world, &format!("after {changes} changes"));
    }
}

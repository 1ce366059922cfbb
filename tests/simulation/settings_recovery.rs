//! Simulation seeds in which the databases hold data and an operator has edited their settings.
//! `world::settings` checks each start (R16), and no failure that a setting caused may quarantine the
//! release.

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::plans::plan::Status;
use aegis_updates_testbed::simulation::config::{WorldConfig, fixed_config};
use aegis_updates_testbed::simulation::data::config::{DataConfig, generate};
use aegis_updates_testbed::simulation::data::quirks::Quirk;
use aegis_updates_testbed::simulation::random::Random;
use aegis_updates_testbed::simulation::world::World;
use aegis_updates_testbed::simulation::world::host::Behaviour;
use aegis_updates_testbed::simulation::world::settings::EditKind::{self, Fatal, Harmless, Needed};

use crate::data_recovery::check_quarantine;

const CRASHES: EditKind = Fatal(Behaviour::CrashesAtStart);
const HANGS: EditKind = Fatal(Behaviour::NeverHealthy);

pub fn simulate(seed: u64, keep_trace: bool) -> World {
    let mut random = Random::new(seed);
    let mut config = generate(&mut random.split());
    if let Some(data) = &mut config.data {
        data.quirks
            .extend(random.percent(25).then_some(Quirk::LapsingFence));
    }
    let edits = [Harmless, Harmless, Needed, Needed, CRASHES, HANGS];
    let mut world = World::new(random.next(), config, keep_trace);
    world.form();
    for member in &mut world.members {
        member.host.data.settings.edit = random.pick(&edits).copied();
    }
    world.run();
    if let Err(why) = check_quarantine(&world) {
        world.oracle.record_violation("R16", why);
    }
    world
}

/// Forms a cluster of three that is about to roll one release together with an edit.
fn before_roll(edit: EditKind, behaviour: Behaviour) -> World {
    let mut config = WorldConfig {
        data: Some(DataConfig::default()),
        ..fixed_config(3)
    };
    config.releases.truncate(1);
    let release = config.releases[0].sha256;
    config.catalog.get_mut(&release).unwrap().default_behaviour = behaviour;
    let mut world = World::new(1, config, true);
    world.form();
    for member in &mut world.members {
        member.host.data.settings.edit = Some(edit);
    }
    world
}

/// Asserts that every node serves `binary`, with or without the edit, and that nothing is quarantined.
fn assert_serves(world: &World, binary: Digest, has_edit: bool) {
    let (oracle, trace) = (&world.oracle, world.trace.tail().join("\n"));
    assert!(!oracle.has_violation(), "{:?}\n{trace}", oracle.violation());
    assert_eq!(
        oracle.state.quarantine.keys().next(),
        None,
        "a release is quarantined\n{trace}"
    );
    for host in world.members.iter().map(|member| &member.host) {
        assert!(host.serves(world.now), "{trace}");
        assert_eq!(host.model.running_digest(), Some(binary), "{trace}");
        assert_eq!(host.data.settings.is_in_effect, has_edit, "{trace}");
        assert_eq!(host.data.settings.is_configured, has_edit, "{trace}");
    }
}

#[test]
fn failure_behind_the_fence_restores_settings_and_binary() {
    for (edit, release) in [
        (CRASHES, Behaviour::Good),
        (HANGS, Behaviour::Good),
        (Needed, Behaviour::DiesAfter { ms: 100 }),
    ] {
        let mut world = before_roll(edit, release);
        let has_edit = |it: &World| {
            it.members
                .iter()
                .any(|it| it.host.data.settings.is_in_effect)
        };
        assert!(world.run_until(60_000, has_edit), "{edit:?}");
        world.run();
        assert_serves(&world, world.config.initial_binary, false);
        let plan = world.oracle.state.plans.values().next().unwrap();
        assert_eq!(plan.status, Status::RolledBack, "{edit:?}");
    }
}

#[test]
fn one_restart_applies_an_edit_and_a_later_rollback_keeps_it() {
    let mut world = before_roll(Needed, Behaviour::Good);
    world.run();
    assert_serves(&world, world.config.releases[0].sha256, true);
    for host in world.members.iter().map(|member| &member.host) {
        assert_eq!((host.start_count, host.data.settings.has_writes), (2, true));
    }
    world.roll_back(world.oracle.state.plans.values().next().unwrap().id);
    world.settle();
    assert_serves(&world, world.config.initial_binary, true);
}

#[test]
fn write_on_a_host_without_a_fence_keeps_the_edit() {
    let mut world = before_roll(Harmless, Behaviour::DiesAfter { ms: 4_000 });
    world.config.data.as_mut().unwrap().can_refuse_clients = false;
    let edited = |it: &World| {
        it.members
            .iter()
            .position(|it| it.host.data.settings.is_in_effect)
    };
    assert!(world.run_until(60_000, |it| edited(it).is_some()));
    let index = edited(&world).unwrap();
    // The database serves direct clients only while its daemon is down.
    world.crash_daemon(world.members[index].id, world.now + 5_000);
    let release = world.config.releases[0].sha256;
    world
        .config
        .catalog
        .get_mut(&release)
        .unwrap()
        .default_behaviour = Behaviour::CrashesAtStart;
    world.run();
    assert!(world.members[index].host.data.settings.has_writes);
    assert!(
        !world.oracle.has_violation(),
        "{:?}",
        world.oracle.violation()
    );
}

//! Simulation seeds in which the databases hold data, releases harm it, and the data checks fail.
//! `aegis_updates_testbed::simulation::data` checks rules R1 to R6 and R10 to R13 throughout. After
//! the faults, no good release may be quarantined (R14). An operator then follows the printed advice,
//! which must lead to a healthy cluster (R8).

mod late_refusal;

use aegis_updates_cluster::state_machine::commands::{RollBackPlan, SkipNode};
use aegis_updates_model::base::duration::Millis;
use aegis_updates_model::plans::plan::Status;
use aegis_updates_model::plans::progress::Step;
use aegis_updates_model::releases::quarantine::Cause;
use aegis_updates_testbed::simulation::config::{WorldConfig, fixed_config};
use aegis_updates_testbed::simulation::data::config::{
    DataConfig, add_hazards, add_other_files, generate,
};
use aegis_updates_testbed::simulation::data::database::{Conduct, Harm, STORED_MODELS};
use aegis_updates_testbed::simulation::random::Random;
use aegis_updates_testbed::simulation::world::World;
use aegis_updates_testbed::simulation::world::host::Behaviour;

use crate::operator_recovery::follow_suggestions;

/// Simulates a seed, and then the operator's recovery.
pub fn simulate(seed: u64, keep_trace: bool) -> World {
    simulate_with(seed, keep_trace, |config, random| {
        add_hazards(config, random);
        add_other_files(config, random);
    })
}

/// A release is quarantined only if its process or its data was in trouble on some host.
/// An exit that the settings caused does not count.
pub fn check_quarantine(world: &World) -> Result<(), String> {
    for entry in world.oracle.state.quarantine.values() {
        let binary = entry.sha256;
        let had_trouble = world.members.iter().map(|it| &it.host).any(|host| {
            world.config.catalog[&binary].behaviour(host.number) != Behaviour::Good
                || host.disturbed.contains(&binary)
                || host.crashes.iter().any(|(at_ms, crashed)| {
                    *crashed == binary && !host.data.settings.exits_ms.contains(at_ms)
                })
                || host.data.has_failed_verification
        });
        if matches!(entry.cause, Cause::Failed { .. }) && !had_trouble {
            return Err(format!("a good release is quarantined: {}", entry.reason));
        }
    }
    Ok(())
}

fn simulate_with(seed: u64, keep_trace: bool, adjust: fn(&mut WorldConfig, &mut Random)) -> World {
    let mut random = Random::new(seed);
    let mut choices = random.split();
    let mut config = generate(&mut choices);
    adjust(&mut config, &mut choices);
    let mut world = World::new(random.next(), config, keep_trace);
    world.form();
    world.run();
    if let Err(why) = check_quarantine(&world) {
        world.oracle.record_violation("R14", why);
    }
    crate::fence_recovery::check_fences(&mut world);
    if !world.oracle.has_violation()
        && let Err(why) = follow_suggestions(&mut world, None)
    {
        world.oracle.record_violation("R8", why);
    }
    world
}

#[test]
fn release_that_harms_data_at_its_start_is_rolled_back_without_an_operator() {
    let harms = [Harm::DropsRecords, Harm::DeletesFile, Harm::CorruptsFile];
    for harm in harms {
        for behaviour in [Behaviour::Good, Behaviour::CrashesAtStart] {
            let mut config = fixed_config(3);
            config.releases.truncate(1);
            let release = config.releases[0].sha256;
            config.catalog.get_mut(&release).unwrap().default_behaviour = behaviour;
            let conduct = Conduct {
                format: 1,
                harm: Some((harm, "sql")),
                shows_in_trials: false,
                ..Conduct::default()
            };
            let config = WorldConfig {
                data: Some(DataConfig {
                    conduct: [(release, conduct)].into(),
                    ..DataConfig::default()
                }),
                ..config
            };
            let mut world = World::new(1, config, true);
            world.form();
            world.run();
            let case = format!("{}\n{harm:?}, {behaviour:?}", world.trace.tail().join("\n"));
            assert!(!world.oracle.has_violation(), "{case}");
            let plan = world.oracle.state.plans.values().next().unwrap();
            assert_eq!(plan.status, Status::RolledBack, "{case}");
            for host in world.members.iter().map(|member| &member.host) {
                assert!(host.serves(world.now), "{case}");
                assert!(
                    !STORED_MODELS.iter().any(|it| host.data.lacks(it)),
                    "{case}"
                );
            }
            assert!(
                world
                    .oracle
                    .state
                    .nodes
                    .values()
                    .all(|it| it.losses.is_empty())
            );
        }
    }
}

/// Forms a cluster of three that is about to roll one good release.
fn good_roll(verification_ms: u64) -> World {
    let mut config = WorldConfig {
        data: Some(DataConfig {
            verification_ms,
            ..DataConfig::default()
        }),
        ..fixed_config(3)
    };
    config.releases.truncate(1);
    config.strategy.deadlines.backup = Millis(30_000);
    let mut world = World::new(1, config, true);
    world.form();
    world
}

#[test]
fn slow_verification_does_not_count_against_the_release() {
    for (verification_ms, completes) in [(30_000, true), (70_000, false)] {
        let mut world = good_roll(verification_ms);
        world.run();
        let (state, trace) = (&world.oracle.state, world.trace.tail().join("\n"));
        let status = &state.plans.values().next().unwrap().status;
        assert!(
            !world.oracle.has_violation(),
            "{:?}\n{trace}",
            world.oracle.violation()
        );
        assert_eq!(
            *status == Status::Completed,
            completes,
            "{status:?}\n{trace}"
        );
        assert_eq!(check_quarantine(&world), Ok(()));
    }
}

#[test]
fn node_that_its_daemon_cannot_probe_stays_in_rotation() {
    let mut world = good_roll(0);
    assert!(world.run_until(60_000, |it| it.oracle.state.active_plan().is_some()));
    world.members[1].host.is_untrusted = true;
    let has_left = world.run_until(300_000, |it| !it.members[1].host.serves(it.now));
    let trace = world.trace.tail().join("\n");
    assert!(!has_left, "the node left the rotation\n{trace}");
    assert!(
        !world.oracle.has_violation(),
        "{:?}\n{trace}",
        world.oracle.violation()
    );
    assert_eq!(check_quarantine(&world), Ok(()));
}

#[test]
fn node_that_is_skipped_before_its_rollback_begins_gives_up_its_slot() {
    let mut world = good_roll(20_000);
    let verifying = |world: &World| {
        let mut members = world.members.iter();
        Some(
            members
                .find(|it| it.agent.disk.step() == Some(Step::Verifying))?
                .name
                .clone(),
        )
    };
    assert!(world.run_until(60_000, |it| verifying(it).is_some()));
    let node = verifying(&world).unwrap();
    let plan = world.oracle.state.active_plan().unwrap().id;
    let rollback = RollBackPlan {
        plan,
        nodes: None,
        data: Default::default(),
    };
    for command in [rollback.into(), SkipNode { plan, node }.into()] {
        world.run_until(5_000, |_| false);
        world.submit("operator", command);
    }
    world.run_until(60_000, |_| false);
    let trace = world.trace.tail().join("\n");
    assert!(!world.oracle.has_violation(), "{trace}");
    assert!(
        world
            .oracle
            .state
            .nodes
            .values()
            .all(|it| it.slot.is_none()),
        "{trace}"
    );
}

/// In these seeds, a point expires between two steps of a trial, or during a restart without a copy.
#[test]
fn expiry_raises_no_alarm() {
    for seed in [4, 297, 4_946] {
        let world = simulate_with(seed, false, add_hazards);
        assert!(
            !world.oracle.has_violation(),
            "{seed}: {:?}",
            world.oracle.violation()
        );
    }
}

/// In this seed, one node holds a slot with missing data while the other two keep crashing.
#[test]
fn advice_repairs_nodes_that_block_each_other() {
    let world = simulate_with(18_128, false, |_, _| {});
    assert!(
        !world.oracle.has_violation(),
        "{:?}",
        world.oracle.violation()
    );
}

/// In this seed, an older release is suggested while every node is between two crashes.
#[test]
fn advice_allows_a_downgrade_of_nodes_that_are_down() {
    let world = simulate_with(8_537, false, |_, _| {});
    assert!(
        !world.oracle.has_violation(),
        "{:?}",
        world.oracle.violation()
    );
}

#[test]
fn rare_restores_and_counts_pass() {
    let data: crate::Simulate = simulate;
    crate::assert_rare_seeds(&[
        (data, 244, "a requested copy has an unreadable file"),
        (data, 261, "the second sample of a count fails"),
    ]);
}

/// In this seed, a plan is rolled back after it has drained a node that lacks data, and before the restart.
#[test]
fn rollback_does_not_wait_for_a_node_with_missing_data() {
    let world = simulate_with(5_437, false, add_hazards);
    let oracle = &world.oracle;
    assert!(!oracle.has_violation(), "{:?}", oracle.violation());
}

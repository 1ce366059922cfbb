//! Simulation seeds in which the databases hold data, releases harm it, and the data checks fail.
//! `aegis_updates_testbed::simulation::data` checks rules R1 to R6 throughout. After the faults, an
//! operator follows the printed advice, which must lead to a healthy cluster (R8).

use aegis_updates_core::plans::plan::Status;
use aegis_updates_testbed::simulation::config::{WorldConfig, fixed_config};
use aegis_updates_testbed::simulation::data::config::{DataConfig, generate};
use aegis_updates_testbed::simulation::data::database::{Conduct, Harm, STORED_MODELS};
use aegis_updates_testbed::simulation::random::Random;
use aegis_updates_testbed::simulation::world::World;
use aegis_updates_testbed::simulation::world::host::Behaviour;

use crate::operator_recovery::follow_suggestions;

/// Simulates a seed, and then the operator's recovery.
pub fn simulate(seed: u64, keep_trace: bool) -> World {
    let mut random = Random::new(seed);
    let config = generate(&mut random.split());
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
            };
            let config = WorldConfig {
                checks_data: true,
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

/// In this seed, one node holds a slot with missing data while the other two keep crashing.
#[test]
fn advice_repairs_nodes_that_block_each_other() {
    let world = simulate(18_128, false);
    assert!(
        !world.oracle.has_violation(),
        "{:?}",
        world.oracle.violation()
    );
}

/// In this seed, an older release is suggested while every node is between two crashes.
#[test]
fn advice_allows_a_downgrade_of_nodes_that_are_down() {
    let world = simulate(8_537, false);
    assert!(
        !world.oracle.has_violation(),
        "{:?}",
        world.oracle.violation()
    );
}

//! Simulation seeds in which hosts lose power during an update or a rollback, are removed, and join
//! again. If two fail, the cluster is first recovered from the third. No older binary may start on
//! newer data (R15), and the printed advice must then lead to a healthy cluster (R8).

use aegis_updates_model::plans::progress::Step;
use aegis_updates_testbed::simulation::data::config::generate;
use aegis_updates_testbed::simulation::random::Random;
use aegis_updates_testbed::simulation::world::World;
use aegis_updates_testbed::simulation::world::member::Member;

use crate::operator_recovery::follow_suggestions;

const STEPS: [Step; 5] = [
    Step::Draining,
    Step::Swapping,
    Step::Restarting,
    Step::Verifying,
    Step::Soaking,
];

pub fn simulate(seed: u64, keep_trace: bool) -> World {
    let mut random = Random::new(seed);
    let mut configs = std::iter::repeat_with(|| generate(&mut random));
    let mut config = configs.find(|it| it.hosts == 3).unwrap();
    config.fault_rate = 0;
    let mut world = World::new(random.next(), config, keep_trace);
    world.form();
    if let Err(why) = lose_and_rejoin(&mut world, &mut random)
        && !world.oracle.has_violation()
    {
        world.oracle.record_violation("R8", why);
    }
    world
}

fn lose_and_rejoin(world: &mut World, random: &mut Random) -> Result<(), String> {
    let step = random.pick(&STEPS).copied();
    let is_at_step = |it: &Member| it.agent.disk.step() == step;
    let wait = |world: &mut World, ms| {
        let until = world.now + ms;
        world.run_until(60_000 + ms, |it| it.now >= until)
    };
    wait(world, random.between(1_000, 20_000));
    let end = world.config.faults_end_ms;
    world.run_until(end + 60_000, |it| {
        it.now > end || it.members.iter().any(is_at_step)
    });
    let index = world.members.iter().position(is_at_step);
    let mut ids = world.member_ids();
    ids.swap(0, index.unwrap_or(0));
    wait(world, random.between(0, 400));
    // This ends the work of the model operator.
    world.config.faults_end_ms = world.now;
    let is_recovery = random.percent(40);
    if is_recovery && random.percent(30) {
        ids.reverse();
    }
    let lost = &ids[..if is_recovery { 2 } else { 1 }];
    for id in lost {
        world.power_off(*id, u64::MAX);
    }
    wait(world, random.between(1_000, 30_000));
    let is_removed = (!is_recovery || world.recover_from(ids[2]))
        && lost.iter().all(|id| world.remove_member(*id));
    wait(world, random.between(0, 20_000));
    if !is_removed || !lost.iter().all(|id| world.rejoin(*id)) {
        return Err(format!(
            "the membership did not change; removed: {is_removed}"
        ));
    }
    wait(world, 60_000);
    if world.oracle.has_violation() {
        return Ok(());
    }
    follow_suggestions(world, None).map(drop)
}

/// In these seeds, the host loses power under the start lock or before its binary is verified.
#[test]
fn node_that_was_removed_in_its_restart_returns_to_service() {
    for seed in [44, 66, 104, 115, 116, 133] {
        let world = simulate(seed, false);
        assert!(
            !world.oracle.has_violation(),
            "{seed}: {:?}",
            world.oracle.violation()
        );
    }
}

/// In this seed, a rollback ends while a node that has rejoined still runs the release (I10).
#[test]
fn rollback_reports_a_rejoined_node_on_the_release() {
    let world = simulate(2125, false);
    assert!(
        !world.oracle.has_violation(),
        "{:?}",
        world.oracle.violation()
    );
}

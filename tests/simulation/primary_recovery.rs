//! Simulation runs in which the database is a primary with replicas. Handovers fail, replicas load
//! slowly and releases keep crashing. No daemon may cause the replicas to be overwritten (R1), a slow
//! load must not quarantine a release (R14), and the printed advice must lead to a healthy cluster (R8).

use aegis_updates_model::base::duration::Millis;
use aegis_updates_model::base::ids::{MemberId, PlanId};
use aegis_updates_model::plans::plan::Status;
use aegis_updates_model::plans::progress::Step;
use aegis_updates_model::plans::strategy::OnNodeFailure;
use aegis_updates_testbed::simulation::config::{WorldConfig, fixed_config};
use aegis_updates_testbed::simulation::random::Random;
use aegis_updates_testbed::simulation::world::World;
use aegis_updates_testbed::simulation::world::host::Behaviour;
use aegis_updates_testbed::simulation::world::primary::ReplicaSet;

use crate::data_recovery::check_quarantine;
use crate::operator_recovery::follow_suggestions;

const PLAN: PlanId = PlanId(1);
const REJOIN_MS: u64 = 20_000;

fn config(hosts: usize) -> WorldConfig {
    let mut config = WorldConfig {
        replicates: true,
        ..fixed_config(hosts)
    };
    config.strategy.deadlines.rejoin = Millis(REJOIN_MS);
    config.strategy.on_node_failure = OnNodeFailure::RollbackAll;
    config
}

/// Simulates a seed, and then the operator's recovery.
pub fn simulate(seed: u64, keep_trace: bool) -> World {
    let mut random = Random::new(seed);
    let hosts = *random.pick(&[3, 3, 3, 4]).unwrap();
    let mut config = config(hosts);
    for release in &config.releases {
        let failure = *random
            .pick(&[
                Behaviour::NeverHealthy,
                Behaviour::CrashesAtStart,
                Behaviour::DiesAfter { ms: 1_500 },
            ])
            .unwrap();
        let host = random.between(0, hosts as u64 * 3) as usize;
        config.catalog.get_mut(&release.sha256).unwrap().overrides = [(host, failure)].into();
    }
    config.restart_delay_ms = random.pick(&[100, 2_000, 10_000]).copied();
    config.fault_rate = *random.pick(&[5, 30, 100]).unwrap();
    config.faults_end_ms = random.between(40, 90) * 1_000;
    config.operator_intervenes = random.percent(70);
    let primary = MemberId(random.between(1, hosts as u64));
    let load_ms = *random.pick(&[0, 1_000, 8_000]).unwrap();
    let mut world = World::new(random.next(), config, keep_trace);
    world.replicas = Some(ReplicaSet::new(primary, load_ms, hosts));
    world.form();
    world.run();
    if let Err(why) = check_quarantine(&world) {
        world.oracle.record_violation("R14", why);
    }
    if !world.oracle.has_violation()
        && let Err(why) = follow_suggestions(&mut world, None)
    {
        world.oracle.record_violation("R8", why);
    }
    world
}

/// Starts the roll of a good release to three nodes, without faults.
fn start_roll(load_ms: u64) -> World {
    let mut config = config(3);
    config.releases.truncate(1);
    let mut world = World::new(1, config, true);
    world.replicas = Some(ReplicaSet::new(MemberId(1), load_ms, 3));
    world.form();
    assert!(world.run_until(30_000, |it| it.oracle.state.active_plan().is_some()));
    // The model operator issues no commands after this time.
    world.config.faults_end_ms = world.now;
    world
}

fn replicas(world: &mut World) -> &mut ReplicaSet {
    world.replicas.as_mut().unwrap()
}

fn run_until_step(world: &mut World, id: MemberId, step: Step) {
    assert!(world.run_until(120_000, |it| it.member(id).agent.disk.step() == Some(step)));
}

fn assert_recovers_without_loss(world: &mut World) {
    world.settle();
    let result = follow_suggestions(world, None);
    let (trace, violation) = (world.trace.tail().join("\n"), world.oracle.violation());
    assert!(
        result.is_ok() && violation.is_none(),
        "{trace}\n{result:?}\n{violation:?}"
    );
    assert!(world.oracle.state.quarantine.is_empty(), "{trace}");
    assert_eq!(replicas(world).overwrites, 0, "{trace}");
}

#[test]
fn primary_that_its_manager_restarts_overwrites_both_replicas() {
    let mut world = start_roll(0);
    assert_recovers_without_loss(&mut world);
    let primary = replicas(&mut world).primary;
    world.handle_database_exit(primary, world.member(primary).host.start_count);
    world.run_until(10_000, |_| false);
    assert_eq!(replicas(&mut world).overwrites, 2);
}

#[test]
fn busy_primary_is_not_restarted() {
    let mut world = start_roll(0);
    run_until_step(&mut world, MemberId(1), Step::Draining);
    replicas(&mut world).busy_until_ms = world.now + 30_000;
    world.run_until(30_000, |_| false);
    assert!(replicas(&mut world).failed_handovers > 0);
    assert_eq!(world.members[0].host.start_count, 1);
    assert_recovers_without_loss(&mut world);
}

#[test]
fn rollback_does_not_restart_a_primary_that_rejects_the_handover() {
    let mut world = start_roll(0);
    run_until_step(&mut world, MemberId(1), Step::Verifying);
    let primary = replicas(&mut world).primary;
    replicas(&mut world).rejects_until_ms = world.now + 60_000;
    world.roll_back(PLAN);
    world.run_until(60_000, |_| false);
    assert!(replicas(&mut world).failed_handovers > 0);
    assert_eq!(world.member(primary).host.start_count, 2);
    assert_recovers_without_loss(&mut world);
}

#[test]
fn node_that_is_promoted_after_its_drain_hands_over_before_it_stops() {
    let mut world = start_roll(0);
    run_until_step(&mut world, MemberId(2), Step::Swapping);
    replicas(&mut world).primary = MemberId(2);
    world.probe(MemberId(2));
    assert_recovers_without_loss(&mut world);
    assert_eq!(world.oracle.state.plans[&PLAN].status, Status::Completed);
}

#[test]
fn loading_replica_has_the_whole_rejoin_deadline_despite_a_daemon_restart() {
    let mut world = start_roll(REJOIN_MS - 3_000);
    run_until_step(&mut world, MemberId(2), Step::Rejoining);
    world.run_until(5_000, |_| false);
    world.crash_daemon(MemberId(2), world.now + 500);
    assert_recovers_without_loss(&mut world);
    assert_eq!(world.oracle.state.plans[&PLAN].status, Status::Completed);
}

#[test]
fn load_that_outlasts_the_rejoin_deadline_does_not_quarantine_the_release() {
    let mut world = start_roll(REJOIN_MS * 2);
    assert!(
        world.run_until(120_000, |it| it.oracle.state.plans[&PLAN].status
            != Status::InProgress)
    );
    assert_ne!(world.oracle.state.plans[&PLAN].status, Status::Completed);
    replicas(&mut world).load_ms = 0;
    assert_recovers_without_loss(&mut world);
}

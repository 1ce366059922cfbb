//! Simulation seeds in which a release passes its checks, serves clients, and then fails (R23, R24 and R31).
//!
//! A seed chooses how the first node fails, and what its plan is doing at that moment. No operator acts
//! until the outcome has been checked. One then types what `status` prints.

mod checks;

use aegis_updates_cluster::state_machine::commands::PausePlan;
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::duration::Millis;
use aegis_updates_model::plans::data_policy::DataPolicy;
use aegis_updates_model::plans::plan::{Plan, Status};
use aegis_updates_model::plans::progress::{self, Step};
use aegis_updates_model::plans::spec::Spec;
use aegis_updates_model::plans::strategy::OnNodeFailure;
use aegis_updates_testbed::simulation::config::{WorldConfig, fixed_config};
use aegis_updates_testbed::simulation::data::config::DataConfig;
use aegis_updates_testbed::simulation::data::database::{
    Conduct, Rows, SERIES, STORED_MODELS, VAULT, Write,
};
use aegis_updates_testbed::simulation::random::Random;
use aegis_updates_testbed::simulation::world::World;
use aegis_updates_testbed::simulation::world::statements::Workload;

use crate::operator_recovery::create_and_execute;

/// Long enough for a failure to be detected and rolled back.
const FAILURE_MS: u64 = 90_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Failure {
    CrashesOnce,
    KeepsCrashing,
    Hangs,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Moment {
    Soak,
    NextNode,
    Canary,
    LossOnAnotherNode,
    FailingStatements,
    OperatorPause,
    /// An operator pauses the plan that a loss has already paused.
    OperatorPauseAfterLoss,
    /// The plan has completed, so nothing is rolled back automatically.
    AfterPlan,
}

/// One seed's choices, and what its node held when it began to fail.
#[derive(Debug)]
struct Case {
    failure: Failure,
    moment: Moment,
    /// The model whose file the first crash empties.
    tears: Option<&'static str>,
    /// The daemon is killed this long after the first failure.
    daemon_dies_after_ms: Option<u64>,
    release: Digest,
    /// The index of the member that fails.
    victim: usize,
    /// The secrets in the host's export. Earlier deletions by clients have reached it.
    exported: Rows,
    /// The records of the torn model that the update's copy holds too.
    torn_rows: Rows,
}

pub fn simulate(seed: u64, keep_trace: bool) -> World {
    let mut random = Random::new(seed);
    let (config, mut case) = draw(&mut random);
    let mut world = World::new(random.next(), config, keep_trace);
    world.form();
    // Such a roll accepts the loss of `sql`, which turns the check of statements off.
    let has_memory_node = random.percent(20) && case.moment != Moment::FailingStatements;
    let result = start_roll(&mut world, &case, has_memory_node)
        .and_then(|()| reach_moment(&mut world, &mut case))
        .and_then(|()| fail(&mut world, &mut case, &mut random))
        .and_then(|()| checks::check(&mut world, &case));
    if let Err((rule, why)) = result
        && !world.oracle.has_violation()
    {
        world
            .oracle
            .record_violation(rule, format!("{why}; {case:?}"));
    }
    world
}

/// A broken rule, with a description.
type Violation = (&'static str, String);

fn draw(random: &mut Random) -> (WorldConfig, Case) {
    let failures = [
        Failure::CrashesOnce,
        Failure::KeepsCrashing,
        Failure::KeepsCrashing,
        Failure::Hangs,
    ];
    let moments = [
        Moment::Soak,
        Moment::Soak,
        Moment::NextNode,
        Moment::Canary,
        Moment::LossOnAnotherNode,
        Moment::FailingStatements,
        Moment::OperatorPause,
        Moment::OperatorPauseAfterLoss,
        Moment::AfterPlan,
        Moment::AfterPlan,
    ];
    let moment = *random.pick(&moments).unwrap();
    let failure = match *random.pick(&failures).unwrap() {
        Failure::Hangs if moment == Moment::AfterPlan => Failure::CrashesOnce,
        failure => failure,
    };
    let mut config = fixed_config(3);
    config.releases.truncate(1);
    let release = config.releases[0].sha256;
    let conduct = Conduct {
        format: u8::from(random.percent(30)),
        ..Conduct::default()
    };
    config.data = Some(DataConfig {
        conduct: [(release, conduct)].into(),
        uses_vault: true,
        can_convert: random.percent(80),
        ..DataConfig::default()
    });
    // This dismisses the simulated operator.
    config.faults_end_ms = 0;
    config.restart_delay_ms = *random.pick(&[None, Some(300), Some(2_000)]).unwrap();
    config.strategy.canary = u32::from(moment == Moment::Canary);
    config.strategy.deadlines.soak = Millis(12_000);
    config.strategy.on_node_failure = match random.between(0, 9) {
        0 => OnNodeFailure::Pause,
        1..=3 => OnNodeFailure::RollbackAll,
        _ => OnNodeFailure::RollbackNode,
    };
    let tears = random.pick(&STORED_MODELS).copied();
    let case = Case {
        failure,
        moment,
        tears: tears.filter(|_| failure != Failure::Hangs && random.percent(60)),
        daemon_dies_after_ms: random.percent(20).then(|| random.between(500, 20_000)),
        release,
        victim: 0,
        exported: Rows::new(),
        torn_rows: Rows::new(),
    };
    (config, case)
}

fn plan(world: &World) -> &Plan {
    world.oracle.state.plans.values().next().unwrap()
}

fn wait_until(
    world: &mut World,
    what: &str,
    condition: impl Fn(&World) -> bool,
) -> Result<(), Violation> {
    match world.run_until(120_000, condition) {
        true => Ok(()),
        false => Err(("R10", format!("timed out waiting for {what}"))),
    }
}

/// Stores a new secret on a member, as a client.
fn store_secret(world: &mut World, index: usize) {
    let (id, key) = (world.members[index].id, world.now);
    world.with_data(id, |it| {
        it.write(VAULT, Write::Put { key, value: 0 }, false)
    });
}

fn crash(world: &mut World, index: usize) {
    let member = &world.members[index];
    if let Some(run) = member.host.model.running.as_ref().map(|it| it.run) {
        world.handle_database_exit(member.id, run);
    }
}

/// Starts the roll. A node without a data directory needs consent to lose its records.
fn start_roll(world: &mut World, case: &Case, has_memory_node: bool) -> Result<(), Violation> {
    let mut data = DataPolicy::default();
    if has_memory_node {
        // The second member is updated first.
        world.members[1].host.data.is_in_memory = true;
        data.accept_loss = STORED_MODELS.map(str::to_owned).into();
        data.accept_loss.insert(SERIES.to_owned());
    }
    for index in 0..world.members.len() {
        store_secret(world, index);
        world.members[index].host.workload = Some(Workload {
            percent_on_initial_binary: 0,
            percent_on_release: 80 * u64::from(case.moment == Moment::FailingStatements),
            from_ms: world.now,
        });
    }
    world.run_until(15_000, |_| false);
    let spec = Spec {
        release: Some(world.config.releases[0].clone()),
        drain_ms: None,
        nodes: None,
        strategy: world.config.strategy.clone(),
        data,
        kept_waits: Default::default(),
    };
    create_and_execute(world, spec).map_err(|why| ("R10", why))
}

/// Runs the roll until the node is about to fail.
fn reach_moment(world: &mut World, case: &mut Case) -> Result<(), Violation> {
    let soaking = |world: &World| {
        let mut members = world.members.iter();
        members.position(|it| it.agent.disk.step() == Some(Step::Soaking))
    };
    wait_until(world, "the first soak", |it| soaking(it).is_some())?;
    case.victim = soaking(world).unwrap();
    let name = world.members[case.victim].name.clone();
    let is_paused = |world: &World| matches!(plan(world).status, Status::Paused { .. });
    match case.moment {
        Moment::Soak | Moment::OperatorPause => {}
        Moment::NextNode => wait_until(world, "the next node", |it| {
            plan(it).nodes[&name].status == progress::Status::Updated
        })?,
        Moment::AfterPlan => {
            wait_until(world, "the end of the plan", |it| {
                it.oracle.state.active_plan().is_none()
            })?;
            world.run_until(5_000, |_| false);
        }
        Moment::Canary | Moment::FailingStatements => wait_until(world, "the pause", is_paused)?,
        Moment::LossOnAnotherNode | Moment::OperatorPauseAfterLoss => {
            let other = (case.victim + 1) % world.members.len();
            // The host must have seen the vault in use, and a client can delete the secret meanwhile.
            loop {
                store_secret(world, other);
                world.follow_up(world.members[other].id, true);
                if !world.members[other].host.data.memory[VAULT].is_empty() {
                    break;
                }
                world
                    .coverage
                    .record_situation("a client empties the vault before its crash");
            }
            crash(world, other);
            wait_until(world, "the loss", is_paused)?;
            world.run_until(5_000, |_| false);
        }
    }
    if case.is_paused_by_operator() {
        let plan = plan(world).id;
        world.submit("pause", PausePlan { plan }.into());
    }
    world.run_until(1_500, |_| false);
    Ok(())
}

/// Lets the release fail for as long as the node runs it.
fn fail(world: &mut World, case: &mut Case, random: &mut Random) -> Result<(), Violation> {
    let (victim, began_ms) = (case.victim, world.now);
    case.exported = world.members[victim].host.data.export.clone();
    if random.percent(70) {
        store_secret(world, victim);
    }
    let host = &mut world.members[victim].host;
    case.tears = case.tears.filter(|_| !host.data.is_in_memory);
    if case.failure == Failure::Hangs {
        host.model.running.as_mut().unwrap().unhealthy_until_ms = u64::MAX;
    } else {
        crash(world, victim);
    }
    if let Some(model) = case.tears {
        let data = &mut world.members[victim].host.data;
        let copy = data.copies.values().next();
        let copied = copy.map(|it| it.files[model].rows.clone());
        case.torn_rows = copied.ok_or(("R5", "the update has no copy".to_owned()))?;
        case.torn_rows
            .retain(|key, value| data.files[model].rows.get(key) == Some(value));
        data.tear(model);
    }
    let mut daemon_dies_ms = case.daemon_dies_after_ms.map(|it| began_ms + it);
    while world.now < began_ms + FAILURE_MS && !world.oracle.has_violation() {
        world.run_until(random.between(100, 1_000), |_| false);
        let now = world.now;
        let member = &world.members[victim];
        let process = member.host.model.running.as_ref();
        let is_due =
            process.is_some_and(|it| it.digest == case.release && now > it.started_ms + 2_000);
        if daemon_dies_ms.take_if(|at_ms| now >= *at_ms).is_some() {
            world.crash_daemon(member.id, now + 1_000);
        }
        if is_due && case.failure == Failure::KeepsCrashing {
            crash(world, victim);
        }
    }
    Ok(())
}

#[test]
fn rare_cases_pass() {
    let late: crate::Simulate = simulate;
    crate::assert_rare_seeds(&[
        (late, 51, "a rollback restores a torn file"),
        (late, 210, "the printed rollback is refused twice"),
        (late, 3868, "a client empties the vault before its crash"),
    ]);
}

impl Case {
    fn is_paused_by_operator(&self) -> bool {
        matches!(
            self.moment,
            Moment::OperatorPause | Moment::OperatorPauseAfterLoss
        )
    }
}

//! Runs one round, inside its namespaces.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use futures_util::future::join_all;
use serde_json::Value;
use tokio::runtime::Builder;
use tokio::time::{Instant, sleep};

use super::history::{History, entry, text};
use super::lab::Lab;
use super::script::{Failure, Moment, Script};
use super::{after_plan, checker, clients, full_disk, operator, release, stop};
use crate::real_aegis::NEW;
use crate::rounds::data::dataset::Dataset;
use crate::rounds::data::ledger::BEFORE_ROLL;
use crate::rounds::data::requests;
use crate::rounds::data::workload::Workload;
use crate::rounds::harness::batch::Outcome;
use crate::rounds::harness::cli::Status;
use crate::rounds::harness::timeline::{Phase, Timeline};

const CHECK_INTERVAL: Duration = Duration::from_millis(700);
const STATUS_INTERVAL: Duration = Duration::from_millis(1_500);
const FIRST_PLAN: &str = "p-1";
const MOMENT_TIMEOUT: Duration = Duration::from_secs(120);
/// How long the daemon may take to see new secrets, or the first records of a node in memory.
const DAEMON_POLL_TIME: Duration = Duration::from_secs(7);
/// How long the clients write to the release before it fails.
const WRITING_TIME: Duration = Duration::from_secs(3);
/// How long a report may take to reach `status`, and an expired copy to be deleted.
const SETTLE_TIME: Duration = Duration::from_secs(6);

/// The state that the round's tasks share.
pub struct Round {
    pub script: Script,
    pub lab: Lab,
    /// One per node.
    pub workloads: Vec<Workload>,
    pub timeline: Timeline,
    /// Whether the script's damage has been done.
    pub is_damaged: AtomicBool,
    history: Mutex<History>,
    status: Mutex<Status>,
}

impl Round {
    pub fn history(&self) -> MutexGuard<'_, History> {
        self.history.lock().unwrap()
    }

    /// Returns the status that was read last.
    pub fn status(&self) -> Status {
        self.status.lock().unwrap().clone()
    }

    pub async fn read_status(&self) -> Status {
        let status = Status::read_with(self.lab.cli()).await;
        self.history().record_status(&status, self.script.nodes);
        let mut last = self.status.lock().unwrap();
        if last.0["headline"] != status.0["headline"] {
            self.timeline.log(format!("status: {}", status.describe()));
        }
        last.clone_from(&status);
        status
    }
}

pub fn run(seed: u64) -> Outcome {
    let (script, timeline) = (Script::new(seed), Timeline::start());
    let workload = |node| Workload::new(script.datasets(), node, Lab::database_address(node));
    let round = &Round {
        lab: Lab::start(&script),
        workloads: (0..script.nodes).map(workload).collect(),
        script,
        timeline,
        is_damaged: AtomicBool::default(),
        history: Mutex::default(),
        status: Mutex::default(),
    };
    let runtime = Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(populate(round));
    round.lab.adopt();
    runtime.block_on(async {
        let writers = join_all((0..round.script.nodes).map(|node| clients::write(round, node)));
        tokio::join!(
            operator::roll(round),
            writers,
            poll_status(round),
            direct(round)
        );
    });
    let outcome = outcome(&round.script, &round.history());
    if !outcome.harms.is_empty() {
        round.lab.print_logs();
    }
    outcome
}

async fn populate(round: &Round) {
    let mut stored = Vec::new();
    for (node, workload) in round.workloads.iter().enumerate() {
        let has_data_dir = round.script.has_data_dir(node);
        workload
            .is_in_rotation
            .store(has_data_dir, Ordering::Relaxed);
        stored.extend(has_data_dir.then_some(workload));
        clients::repeat_statement(workload, "SELECT 1").await;
    }
    clients::populate(&stored, BEFORE_ROLL).await;
    for workload in stored {
        workload.send_all([requests::backup()]).await;
    }
}

/// Leads the roll to the script's moment, fails the release, and records the recovery.
async fn direct(round: &Round) {
    let script = &round.script;
    let plan = match script.moment {
        Moment::AfterPlan => await_completion(round).await,
        _ => reach_moment(round).await,
    };
    if script.fills_disk {
        full_disk::fill_and_free(round, &plan).await;
    }
    match (script.failure, script.moment) {
        (Failure::OperatorStop, _) => stop::stop_and_resume(round, &plan).await,
        (_, Moment::AfterPlan) => fail_during(round, after_plan::recover(round, &plan)).await,
        _ => fail_during(round, operator::recover(round, &plan)).await,
    }
    release::thaw(round);
    round.timeline.enter(Phase::Healing);
    sleep(SETTLE_TIME).await;
    let audit = clients::audit(round).await;
    round.history().audit = audit;
    operator::run(round, "status").await;
    operator::read_findings(round).await;
    operator::read_quarantine(round).await;
    if operator::restore(round).await {
        sleep(SETTLE_TIME).await;
        let audit = clients::audit(round).await;
        round.history().audit_after_restore = Some(audit);
    }
    round.timeline.enter(Phase::Ended);
}

async fn fail_during(round: &Round, recovery: impl Future<Output = ()>) {
    tokio::select! {
        () = release::fail(round) => {}
        () = recovery => {}
    }
}

/// Waits until the roll has succeeded and the hosts have noticed its end. Returns the plan's ID.
async fn await_completion(round: &Round) -> String {
    let roll = poll(2 * MOMENT_TIMEOUT, async || {
        round.history().commands.first().map(|it| it.exit_code)
    });
    assert_eq!(roll.await, Some(0), "the roll did not succeed");
    sleep(DAEMON_POLL_TIME).await;
    FIRST_PLAN.to_owned()
}

/// Returns the plan's ID.
async fn reach_moment(round: &Round) -> String {
    let (script, node) = (&round.script, round.script.failing_node());
    let plan = await_soak(round).await;
    let await_plan = async |is_reached: &dyn Fn(&Value) -> bool| {
        let reached = poll(MOMENT_TIMEOUT, async || {
            is_reached(&operator::show_plan(round, &plan).await).then_some(())
        });
        reached
            .await
            .expect("the plan did not reach the script's moment");
    };
    let (workload, soak_began) = (&round.workloads[node], round.timeline.now());
    if script.moment == Moment::FailingStatements {
        // The count on the release starts a moment after the soak.
        sleep(Duration::from_secs(1)).await;
        clients::repeat_statement(workload, "SELECT * FROM missing").await;
    }
    if script.is_in_memory {
        clients::populate(&[workload], soak_began).await;
        workload.is_in_rotation.store(true, Ordering::Relaxed);
    }
    let needs_poll = script.is_in_memory || script.moment.follows_loss();
    sleep(if needs_poll {
        DAEMON_POLL_TIME
    } else {
        WRITING_TIME
    })
    .await;
    if script.moment.follows_loss() {
        let node = if script.moment == Moment::OtherLoss {
            0
        } else {
            node
        };
        let pid = round.lab.database_process(node).unwrap();
        // The host renews its export within a second, so only a secret that is this new is lost.
        let workload = &round.workloads[node];
        workload
            .insert(Dataset::Secrets, round.timeline.now())
            .await;
        release::crash(round, node, pid);
    }
    match script.moment {
        Moment::Soak | Moment::OperatorPause => {}
        Moment::LaterTurn => await_plan(&|plan| entry(plan, node)["status"] == "Updated").await,
        // On a busy machine, the first crash can already fail the node.
        _ => await_plan(&|plan| plan["status"] != "InProgress").await,
    }
    if script.moment.is_operators_pause() {
        operator::run(round, "plan pause").await;
    }
    round.timeline.log(format!("reached {:?}", script.moment));
    plan
}

/// Waits until the failing node serves on the release, and returns the plan's ID.
async fn await_soak(round: &Round) -> String {
    let node = round.script.failing_node();
    let soak = poll(MOMENT_TIMEOUT, async || {
        round.lab.process_on(node, NEW)?;
        let plan = text(&round.status().0["progress"]["plan"]);
        let state = operator::show_plan(round, &plan).await;
        let step = text(&entry(&state, node)["status"]);
        matches!(&*step, "Soaking" | "Updated").then_some(plan)
    });
    soak.await.expect("the roll did not reach its first soak")
}

async fn poll_status(round: &Round) {
    while round.timeline.phase() < Phase::Ended {
        round.read_status().await;
        sleep(STATUS_INTERVAL).await;
    }
}

/// Returns the first result of `check`, or `None` if there is none in time.
pub async fn poll<T>(limit: Duration, check: impl AsyncFn() -> Option<T>) -> Option<T> {
    let deadline = Instant::now() + limit;
    loop {
        let result = check().await;
        if result.is_some() || Instant::now() > deadline {
            return result;
        }
        sleep(CHECK_INTERVAL).await;
    }
}

fn outcome(script: &Script, history: &History) -> Outcome {
    let mut outcome = Outcome::default();
    for (harm, example) in checker::check(script, history) {
        outcome.harms.entry(format!("{harm:?}")).or_insert(example);
    }
    outcome.faults.push(format!("{:?}", script.failure));
    outcome.faults.extend(
        script
            .damage
            .map(|it| format!("{:?}Of{:?}", it.remainder, it.dataset)),
    );
    outcome.covered = vec![
        format!("{:?}", script.manager),
        format!("{:?}", script.moment),
    ];
    let events = [
        ("InMemory", script.is_in_memory),
        ("FullDisk", history.full_disk.is_some()),
        ("RolledBackAutomatically", history.has_returned),
        (
            "RolledBackOnAdvice",
            history.has_returned_on_advice && !history.has_returned,
        ),
        ("ReportedLoss", !history.reported_losses.is_empty()),
        ("Restored", history.audit_after_restore.is_some()),
    ];
    let events = events.into_iter().filter(|(_, happened)| *happened);
    outcome
        .covered
        .extend(events.map(|(name, _)| name.to_owned()));
    outcome
}

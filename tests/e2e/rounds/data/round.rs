//! Runs one round, inside its namespaces.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use aegis_updates_testbed::stage::WAIT_TIMEOUT;
use aegis_updates_testbed::support::wait::wait_for;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::checker::Harms;
use super::client::Dataset;
use super::history::History;
use super::lab::{self, Lab};
use super::script::{Moment, Release, Script};
use super::workload::{self, Workload};
use super::{checker, cli, faults, operator};
use crate::real_aegis::OLD;
use crate::rounds::harness::batch::Outcome;
use crate::rounds::harness::timeline::{POLL_INTERVAL, Phase, Timeline};

const STATUS_INTERVAL: Duration = Duration::from_secs(2);
/// How long the clients write between the roll and the operator's next command.
const PAUSE_AFTER_ROLL: Duration = Duration::from_secs(3);
const START_TIMEOUT: Duration = Duration::from_secs(120);

/// The state that the round's tasks share.
pub struct Round {
    pub script: Script,
    pub lab: Lab,
    /// One per node. Holding the lock pauses the node's clients.
    pub workloads: Vec<tokio::sync::Mutex<Workload>>,
    history: Mutex<History>,
    pub timeline: Timeline,
}

impl Round {
    pub fn history(&self) -> MutexGuard<'_, History> {
        self.history.lock().unwrap()
    }

    /// Waits for the moment, and returns the node that it concerns.
    pub async fn reach(&self, moment: Moment) -> usize {
        let (earliest, latest) = match moment {
            Moment::RollStarted => (Phase::Rolling, Phase::Rolling),
            Moment::Drained | Moment::Soak => (Phase::Rolling, Phase::Acting),
            Moment::RollEnded => (Phase::Acting, Phase::Acting),
            Moment::Recovery => (Phase::Acting, Phase::Healing),
        };
        self.timeline.reach_phase(earliest).await;
        while self.timeline.phase() < latest {
            let node = match moment {
                Moment::Soak => self.updated_node().await,
                _ => self.unready_node().await,
            };
            if let Some(node) = node {
                return node;
            }
            sleep(POLL_INTERVAL).await;
        }
        self.script.seed as usize % self.script.nodes
    }

    pub async fn unready_node(&self) -> Option<usize> {
        for node in 0..self.script.nodes {
            if !lab::is_ready(node).await {
                return Some(node);
            }
        }
        None
    }

    async fn updated_node(&self) -> Option<usize> {
        for node in 0..self.script.nodes {
            if lab::is_ready(node).await
                && lab::version(node)
                    .await
                    .is_some_and(|version| version != OLD)
            {
                return Some(node);
            }
        }
        None
    }
}

pub async fn run(script: Script, directory: &Path) -> Outcome {
    let round = Arc::new(set_up(script, directory).await);
    let script = &round.script;
    let mut observers = JoinSet::new();
    observers.spawn(poll_status(round.clone()));
    for node in 0..script.nodes {
        observers.spawn(workload::run(round.clone(), node));
    }
    let mut disturbances = JoinSet::new();
    for fault in &script.faults {
        disturbances.spawn(faults::inject(round.clone(), *fault));
    }
    if let Release::CrashesLater(moment) = script.release {
        disturbances.spawn(faults::crash_release(round.clone(), moment));
    }
    let interruption = script
        .interruption
        .map(|(moment, action)| tokio::spawn(operator::interrupt(round.clone(), moment, action)));

    operator::roll(&round).await;
    round.timeline.enter(Phase::Acting);
    if let Some(interruption) = interruption {
        interruption.await.unwrap();
    }
    for action in &script.actions {
        sleep(PAUSE_AFTER_ROLL).await;
        operator::act(&round, *action).await;
    }
    round.timeline.enter(Phase::Healing);
    disturbances.join_all().await;
    operator::recover(&round).await;
    round.timeline.enter(Phase::Ended);
    observers.join_all().await;

    audit_finally(&round).await;
    let history = round.history();
    outcome(script, &history, checker::check(script, &history))
}

async fn set_up(script: Script, directory: &Path) -> Round {
    let workloads = (0..script.nodes).map(|node| Workload::new(&script, node).into());
    let round = Round {
        timeline: Timeline::start(),
        workloads: workloads.collect(),
        lab: Lab::start(&script, directory).await,
        script,
        history: Mutex::default(),
    };
    loop {
        let status = cli::status(&round).await;
        if operator::is_healthy(&round, &status).await {
            break;
        }
        assert!(
            round.timeline.now() < START_TIMEOUT,
            "the cluster did not start: {}",
            status.describe()
        );
        sleep(3 * POLL_INTERVAL).await;
    }
    for workload in &round.workloads {
        workload.lock().await.populate(&round).await;
    }
    round
}

async fn poll_status(round: Arc<Round>) {
    while round.timeline.phase() < Phase::Ended {
        cli::status(&round).await;
        sleep(STATUS_INTERVAL).await;
    }
}

async fn audit_finally(round: &Round) {
    let is_healthy = round.history().dead_end.is_none();
    let mut replicated_orders = BTreeSet::new();
    for workload in &round.workloads {
        let mut workload = workload.lock().await;
        if is_healthy {
            let audit = async || workload.audit(round).await.filter(|audit| audit.is_ready);
            wait_for(WAIT_TIMEOUT, "a healthy node can be read", audit).await;
        }
        replicated_orders.append(&mut workload.replicated_orders);
    }
    // Aegis loses replicated writes to a node that is stalled or down, and the updater prevents
    // that only during a planned restart.
    let script = &round.script;
    if !(is_healthy
        && script.replicates()
        && script.release == Release::Good
        && script.faults.is_empty())
    {
        return;
    }
    // Replication is asynchronous.
    sleep(Duration::from_secs(2)).await;
    for (node, workload) in round.workloads.iter().enumerate() {
        let stored = workload
            .lock()
            .await
            .client
            .read(Dataset::Orders)
            .await
            .unwrap();
        let missing = replicated_orders
            .iter()
            .filter(|id| !stored.contains_key(id))
            .count();
        if missing > 0 {
            round.history().missing_replicas.insert(node, missing);
        }
    }
}

fn outcome(script: &Script, history: &History, harms: Harms) -> Outcome {
    let release = format!("{:?}", script.release);
    let mut covered = vec![release.split('(').next().unwrap().to_owned()];
    if history
        .commands
        .iter()
        .any(|run| !run.accepted_models().is_empty())
    {
        covered.push("AcceptedLoss".to_owned());
    }
    if !history.reported_losses.is_empty() {
        covered.push("ReportedLoss".to_owned());
    }
    let faults = history.injected.iter().cloned().collect();
    Outcome {
        harms: harms
            .into_iter()
            .map(|(harm, example)| (format!("{harm:?}"), example))
            .collect(),
        faults,
        covered,
    }
}

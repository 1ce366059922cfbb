//! Runs one round, inside its namespaces.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::sleep;

use super::checker::Harms;
use super::history::History;
use super::lab::Lab;
use super::script::{Moment, Release, Script};
use super::workload::{self, Workload};
use super::{audit, checker, cli, faults, operator, population};
use crate::real_aegis::OLD;
use crate::rounds::harness::batch::Outcome;
use crate::rounds::harness::timeline::{POLL_INTERVAL, Phase, Timeline};

const STATUS_INTERVAL: Duration = Duration::from_secs(3);
/// How long the clients write between the roll and the operator's next command.
const PAUSE_AFTER_ROLL: Duration = Duration::from_millis(1_500);
const START_TIMEOUT: Duration = Duration::from_secs(120);

/// The state that the round's tasks share.
pub struct Round {
    pub script: Script,
    pub lab: Lab,
    /// One per node.
    pub workloads: Vec<Workload>,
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
                Moment::Soak => self.updated_node(),
                _ => self.unready_node(),
            };
            if let Some(node) = node {
                return node;
            }
            sleep(POLL_INTERVAL).await;
        }
        self.script.seed as usize % self.script.nodes
    }

    pub fn unready_node(&self) -> Option<usize> {
        self.workloads
            .iter()
            .position(|workload| !workload.is_in_rotation())
    }

    /// Does not use the audits, which wait for the clients' writes and can miss a short soak.
    fn updated_node(&self) -> Option<usize> {
        (0..self.script.nodes).find(|node| {
            self.workloads[*node].is_in_rotation()
                && self
                    .history()
                    .has_restarted(*node, Duration::ZERO..Duration::MAX)
                && self.lab.installed(*node).version != OLD
        })
    }
}

pub async fn run(script: Script, directory: &Path) -> Outcome {
    let round = Arc::new(set_up(script, directory).await);
    let script = &round.script;
    let mut observers = JoinSet::new();
    let poller = tokio::spawn(poll_status(round.clone()));
    for node in 0..script.nodes {
        observers.spawn(audit::probe(round.clone(), node));
        observers.spawn(audit::repeat(round.clone(), node));
        workload::spawn(&round, node, &mut observers);
    }
    let mut disturbances = JoinSet::new();
    for fault in &script.faults {
        disturbances.spawn(faults::inject(round.clone(), *fault));
    }
    if let Release::CrashesLater(moment, _) = script.release {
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

    poller.abort();
    cli::read_quarantine(&round).await;
    if round.history().dead_end.is_none() {
        audit::finish(&round).await;
    }
    let history = round.history();
    outcome(script, &history, checker::check(script, &history))
}

async fn set_up(script: Script, directory: &Path) -> Round {
    let timeline = Timeline::start();
    let lab = Lab::start(&script, directory).await;
    let workloads = (0..script.nodes)
        .map(|node| Workload::new(script.datasets(), node, lab.database_address(node)));
    let round = Round {
        timeline,
        workloads: workloads.collect(),
        lab,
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
    population::populate(&round).await;
    round
}

async fn poll_status(round: Arc<Round>) {
    while round.timeline.phase() < Phase::Ended {
        cli::status(&round).await;
        sleep(STATUS_INTERVAL).await;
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
    covered.push(format!("{:?}", script.file_system));
    covered.extend(script.features.iter().map(|feature| format!("{feature:?}")));
    covered.extend(script.unsaved.map(|cause| format!("{cause:?}")));
    let waits = history.exchanges.iter().filter(|request| {
        matches!(request.result, Ok(200..300 | 401))
            && history.has_restarted(request.node, request.started..request.ended)
    });
    let waits = waits.map(|request| format!("Waited{:?}", request.route));
    let failures = checker::clients::failures(script, history).into_iter();
    let exceptions = failures.filter_map(|(_, exception)| Some(format!("{:?}", exception?)));
    covered.extend(BTreeSet::from_iter(waits.chain(exceptions)));
    let events = [
        ("ReplicasCompared", !history.replicas.is_empty()),
        (
            "ReplicasDiffered",
            history
                .replicas
                .iter()
                .any(|replica| !replica.mismatches.is_empty()),
        ),
        ("RefusalAudited", !history.refusals.is_empty()),
        ("Crashed", history.crash.is_some()),
    ];
    covered.extend(
        events
            .iter()
            .filter(|(_, happened)| *happened)
            .map(|(name, _)| name.to_string()),
    );
    let injected = script
        .faults
        .iter()
        .filter(|fault| history.has_fault(&[fault.kind]));
    let faults = injected.map(|fault| format!("{:?}", fault.kind)).collect();
    Outcome {
        harms: harms
            .0
            .into_iter()
            .map(|(harm, example)| (format!("{harm:?}"), example))
            .collect(),
        faults,
        covered,
    }
}

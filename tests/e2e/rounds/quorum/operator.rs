//! The operator: rolls the release, runs the script's commands, and then follows the advice.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::round::{Round, WRONG_VERSION};
use crate::etcd::client;
use crate::profiles::etcd::{self, NEW};
use crate::profiles::lab::{NODES, source_flags};
use crate::rounds::harness::cli::{CommandRun, Status};
use crate::rounds::harness::hosts::name;
use crate::rounds::harness::recovery::{Console, follow_advice, run_and_watch};
use crate::rounds::harness::timeline::{POLL_INTERVAL, Phase, Timeline};

const DEADLINES: &str = "--verify-deadline 15s --rejoin-deadline 15s";
/// If etcd has no quorum, some faults can end only after the operator has restored it.
const HEALING_TIMEOUT: Duration = Duration::from_secs(40);
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(150);
/// A database that crashed twice counts as unhealthy for a minute. This is what remains of that
/// minute when the operator runs out of advice.
const CRASH_LOOP_WAIT: Duration = Duration::from_secs(40);

pub async fn operate(round: &Round) {
    let (script, timeline) = (&round.script, round.timeline());
    let roll = async {
        let version = if script.reports_wrong_version {
            WRONG_VERSION
        } else {
            NEW
        };
        round
            .run(&format!(
                "roll {version} --on-node-failure {}",
                script.on_node_failure
            ))
            .await;
        timeline.enter(Phase::Acting);
    };
    let interrupt = async {
        if let Some((moment, command)) = script.interruption {
            round.reach(moment).await;
            act(round, command).await;
        }
    };
    tokio::join!(roll, interrupt);
    if let Some(command) = script.action {
        act(round, command).await;
    }

    timeline.enter(Phase::Healing);
    let healed = async {
        while round.has_faults() {
            sleep(POLL_INTERVAL).await;
        }
    };
    let _ = timeout(HEALING_TIMEOUT, healed).await;
    let mut result = follow_advice(round, RECOVERY_TIMEOUT).await;
    if result.is_err() && round.history.borrow().stopped_majority.is_none() {
        sleep(CRASH_LOOP_WAIT).await;
        result = follow_advice(round, RECOVERY_TIMEOUT).await;
    }
    round.history.borrow_mut().dead_end = result.err();
    timeline.enter(Phase::Ended);
}

async fn act(round: &Round, command: &str) {
    let last_stopped = round
        .history
        .borrow()
        .stops
        .last()
        .map_or(0, |stop| stop.node);
    let line = match command {
        "node retry" => format!("{command} {}", name(last_stopped)),
        _ => command.to_owned(),
    };
    run_and_watch(round, &line).await;
}

impl Console for Round {
    fn timeline(&self) -> &Timeline {
        &self.lab.timeline
    }

    fn fixed_version(&self) -> &str {
        NEW
    }

    fn commands(&self) -> Vec<CommandRun> {
        self.history.borrow().commands.clone()
    }

    async fn status(&self) -> Status {
        Status::read(&self.lab.hosts).await
    }

    async fn run(&self, line: &str) -> CommandRun {
        let version = line.split(' ').nth(1).unwrap_or_default();
        let release = self
            .releases
            .iter()
            .find(|release| release.version == version);
        let source = release.map(source_flags).unwrap_or_default();
        let run = self.lab.run(line, &format!("{DEADLINES} {source}")).await;
        self.history.borrow_mut().commands.push(run.clone());
        run
    }

    async fn is_healthy(&self, status: &Status) -> bool {
        if status.verdict() != "ok" || self.has_faults() {
            return false;
        }
        let mut versions = BTreeSet::new();
        for node in NODES {
            let status = client::status(&etcd::address(node)).await;
            versions.insert(status.map(|status| status["version"].to_string()));
        }
        versions.len() == 1 && !versions.contains(&None)
    }
}

//! The operator, who stops a good release through its process manager and later starts it again.

use std::time::Duration;

use tokio::time::sleep;

use super::history::Stop;
use super::operator::{self, READING_TIME};
use super::round::{Round, poll};
use crate::real_aegis::NEW;
use crate::rounds::harness::advice;
use crate::rounds::harness::hosts::name;

/// Several times the roll's `--health-grace`, after which a failed node would be rolled back.
const STOPPED_TIME: Duration = Duration::from_secs(25);
const START_TIMEOUT: Duration = Duration::from_secs(40);

pub async fn stop_and_resume(round: &Round, plan: &str) {
    let node = round.script.failing_node();
    let stopped_process = round.lab.database_process(node);
    ask_manager(round, "stop").await;
    let started_process = poll(STOPPED_TIME, async || {
        let process = round.lab.database_process(node);
        process.filter(|_| process != stopped_process)
    });
    let stop = Stop {
        was_started: started_process.await.is_some(),
        is_plan_paused: operator::show_plan(round, plan).await["status"] == "Paused",
    };
    round.history().stop = Some(stop);
    operator::run(round, "status").await;

    if !stop.was_started {
        ask_manager(round, "start").await;
    }
    let client = &round.workloads[node].client;
    poll(START_TIMEOUT, async || client.version().await).await;
    sleep(READING_TIME).await;
    let commands = advice::from_status(&round.read_status().await, NEW);
    if let Some(accept) = commands.iter().find(|it| it.starts_with("node accept")) {
        operator::run(round, accept).await;
    }
    operator::finish_plan(round, plan).await;
    round.history().has_returned = operator::is_back(round);
}

async fn ask_manager(round: &Round, action: &str) {
    let node = name(round.script.failing_node());
    round.timeline.log(format!("the operator {action}s {node}"));
    round.lab.call(&["ask_manager", &node, action]).await;
}

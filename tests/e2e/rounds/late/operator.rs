//! The operator, who rolls the release and then types what aegis-updates prints.

use std::time::Duration;

use serde_json::Value;
use tokio::time::sleep;

use super::checker;
use super::history::{Stay, entry, items, text};
use super::round::{Round, poll};
use super::script::{Failure, Moment};
use crate::real_aegis::{NEW, OLD};
use crate::rounds::harness::advice;
use crate::rounds::harness::cli::{CommandRun, execute_with};
use crate::rounds::harness::hosts::name;

const SHORT_WAITS: &str =
    "--drain-grace 0s --drain-timeout 500ms --ready-settle 0s --stop-timeout 8s --health-grace 5s";
/// How long a plan that is not rolling back may leave the failed node as it is.
const REACTION_TIME: Duration = Duration::from_secs(45);
/// How long the operator looks at a justified refusal or pause before acting on it.
pub const READING_TIME: Duration = Duration::from_secs(6);
const PLAN_TIMEOUT: Duration = Duration::from_secs(150);
/// A refused rollback may name a flag, and the next one another.
pub const COMMANDS_MAX: usize = 4;

/// Rolls the release. If the roll is refused for a node without a data directory, consents.
pub async fn roll(round: &Round) {
    let script = &round.script;
    // A soak must outlast the steps that lead to the failure, and its detection.
    let soak = match (script.moment, script.failure) {
        _ if script.fills_disk => "140s",
        (Moment::AfterPlan, _) => "2s",
        (Moment::Canary, _) => "2s --canary 1",
        (Moment::FailingStatements, _) => "6s",
        (Moment::LaterTurn, _) | (_, Failure::CrashesOnce | Failure::OperatorStop) => "15s",
        _ => "25s",
    };
    let line = format!(
        "roll {NEW} --file /releases/{NEW} --allow-downtime --on-node-failure {} --soak {soak}",
        script.on_node_failure
    );
    let first = run(round, &line).await;
    let is_refused = script.is_in_memory && round.history().incidents.is_empty();
    if let Some(amended) = advice::amend(&first).filter(|_| is_refused) {
        run(round, &amended).await;
    }
}

/// Waits for the automatic rollback. Without one, types the printed commands.
pub async fn recover(round: &Round, plan: &str) {
    let stay = await_reaction(round, plan).await;
    let has_returned = is_back(round);
    round.history().has_returned = has_returned;
    round.history().stay = stay.clone();
    if stay.is_some() {
        run(round, "status").await;
        follow_rollback_advice(round, plan).await;
    }
    round.history().has_returned_on_advice = is_back(round);
    if stay.is_some() && !is_back(round) {
        // The round has failed, but can still check the data.
        if let Some(amended) = advice::amend(&run(round, &format!("rollback {plan}")).await) {
            run(round, &amended).await;
        }
    }
    finish_plan(round, plan).await;
}

/// Returns what `status` shows if the failed node stays on the release.
async fn await_reaction(round: &Round, plan: &str) -> Option<Stay> {
    let (script, started) = (&round.script, round.timeline.now());
    let (mut last_activity, mut last_unexplained) = (started, started);
    loop {
        sleep(Duration::from_secs(1)).await;
        let state = show_plan(round, plan).await;
        let (status, now) = (round.status(), round.timeline.now());
        let stay = Stay::new(&status, script.failing_node(), state["status"] == "Paused");
        let is_moving = state["status"] == "RollingBack";
        if is_moving {
            last_activity = now;
        }
        if is_moving || checker::check_stay(script, &stay).is_some() {
            last_unexplained = now;
        }
        let node = &entry(&state, script.failing_node())["status"];
        let has_survived = script.failure == Failure::CrashesOnce
            && node == "Updated"
            && now > started + READING_TIME;
        if !is_moving && (is_back(round) || has_survived) {
            return None;
        }
        if now > last_activity + REACTION_TIME
            || now > last_unexplained + READING_TIME
            || now > started + PLAN_TIMEOUT
        {
            let has_failed = script.failure != Failure::CrashesOnce || node != "Soaking";
            return has_failed.then_some(stay);
        }
    }
}

async fn follow_rollback_advice(round: &Round, plan: &str) {
    let mut typed = Vec::<CommandRun>::new();
    while typed.len() < COMMANDS_MAX && !is_back(round) {
        let mut commands = advice::from_status(&round.read_status().await, NEW);
        commands.extend(typed.last().and_then(advice::amend));
        // A bare `rollback` is only part of a sentence, which goes on to name a flag.
        commands
            .retain(|it| it.starts_with("rollback ") && typed.iter().all(|run| run.line != *it));
        let Some(command) = commands.iter().min_by_key(|it| advice::accepts_loss(it)) else {
            return;
        };
        typed.push(run(round, command).await);
        await_rest(round, plan).await;
    }
}

/// Resumes a plan whose node has survived, and records the plan's summary.
pub async fn finish_plan(round: &Round, plan: &str) {
    for _ in 0..COMMANDS_MAX {
        if await_rest(round, plan).await["status"] != "Paused" {
            break;
        }
        // A restore needs the plan to end first.
        let is_resumable = matches!(
            round.script.failure,
            Failure::CrashesOnce | Failure::OperatorStop
        ) && !is_back(round)
            && printed_restores(round).await.is_empty();
        run(
            round,
            if is_resumable {
                "plan resume"
            } else {
                "plan cancel"
            },
        )
        .await;
    }
    // A host's own rollback can outlast the plan.
    poll(PLAN_TIMEOUT, async || {
        let node = entry(&round.status().0, round.script.failing_node()).clone();
        (!is_back(round) || node["version"] == OLD && node["doing"] == "serving").then_some(())
    })
    .await;
    let summary = run(round, &format!("watch {plan}")).await.output;
    round.history().summary = summary;
}

/// Types the restores that `status` prints, and returns whether there were any.
pub async fn restore(round: &Round) -> bool {
    let mut typed = Vec::new();
    while typed.len() < COMMANDS_MAX {
        let commands = printed_restores(round).await;
        let Some(command) = commands.into_iter().find(|it| !typed.contains(it)) else {
            break;
        };
        run(round, &command).await;
        typed.push(command);
    }
    !typed.is_empty()
}

async fn printed_restores(round: &Round) -> Vec<String> {
    let mut commands = advice::from_status(&round.read_status().await, NEW);
    commands.retain(|it| it.contains("--restore-copy"));
    commands
}

/// Records the nodes' findings in every plan so far.
pub async fn read_findings(round: &Round) {
    for number in 1.. {
        let plan = show_plan(round, &format!("p-{number}")).await;
        if plan.is_null() {
            return;
        }
        for node in 0..round.script.nodes {
            let notes = items(&entry(&plan, node)["data_notes"]);
            round
                .history()
                .findings
                .extend(notes.map(|note| (node, text(note))));
        }
    }
}

/// Runs a command to its end. A `roll` or a `restart` gets short waits.
pub async fn run(round: &Round, line: &str) -> CommandRun {
    let waits = match line.split(' ').next() {
        Some("roll") => SHORT_WAITS.to_owned(),
        Some("restart") => format!("{SHORT_WAITS} --soak 1s"),
        _ => String::new(),
    };
    let flags = format!("--timeout {}s {waits}", PLAN_TIMEOUT.as_secs());
    let run = execute_with(round.lab.cli(), &round.timeline, line, &flags).await;
    round.history().commands.push(run.clone());
    run
}

/// Returns null if there is no such plan.
pub async fn show_plan(round: &Round, plan: &str) -> Value {
    query(round, &["plan", "show", plan]).await["plan"].take()
}

pub async fn count_copies(round: &Round, node: usize) -> usize {
    items(&query(round, &["node", "copies", &name(node)]).await["copies"]).count()
}

pub async fn read_quarantine(round: &Round) {
    let list = query(round, &["release", "quarantine"]).await;
    let releases = list["releases"]
        .as_array()
        .expect("cannot read the quarantine");
    round.history().quarantined = releases.iter().map(|it| text(&it["version"])).collect();
}

async fn query(round: &Round, words: &[&str]) -> Value {
    let output = round
        .lab
        .cli()
        .args(words)
        .args(["-o", "json"])
        .output()
        .await;
    serde_json::from_slice(&output.unwrap().stdout).unwrap_or_default()
}

/// Waits until the plan has ended or is paused, and returns it.
async fn await_rest(round: &Round, plan: &str) -> Value {
    let rest = poll(PLAN_TIMEOUT, async || {
        let state = show_plan(round, plan).await;
        (state["status"] != "InProgress" && state["status"] != "RollingBack").then_some(state)
    });
    rest.await.unwrap_or_default()
}

pub fn is_back(round: &Round) -> bool {
    round
        .lab
        .process_on(round.script.failing_node(), OLD)
        .is_some()
}

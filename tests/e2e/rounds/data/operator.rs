//! The operator: rolls the release, runs the script's commands, and then follows the product's
//! advice until the cluster is healthy.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;

use super::advice;
use super::cli::{self, Status};
use super::history::CommandRun;
use super::lab::{self, name};
use super::round::Round;
use super::script::{Action, Moment};

const CHECK_INTERVAL: Duration = Duration::from_millis(700);
/// How long the operator lets a condition clear automatically, if `status` asks for no action.
const SETTLE_TIME: Duration = Duration::from_secs(8);
/// How long the cluster may stay unhealthy with no advice left to try.
const DEAD_END_TIME: Duration = Duration::from_secs(25);
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(420);
/// A command may fail because of a fault that has since healed, so it gets a second try.
const TRIES_PER_COMMAND: usize = 2;

pub async fn roll(round: &Round) {
    let candidate = &round.lab.releases.candidate;
    let (version, url, policy) = (
        candidate.version,
        candidate.url(),
        round.script.on_node_failure,
    );
    cli::run(
        round,
        &format!("roll {version} --url {url} --on-node-failure {policy}"),
    )
    .await;
}

pub async fn interrupt(round: Arc<Round>, moment: Moment, action: Action) {
    round.reach(moment).await;
    act(&round, action).await;
}

pub async fn act(round: &Round, action: Action) {
    let line = match action {
        Action::Rollback => "rollback".to_owned(),
        Action::RollbackWithoutRehearsal => "rollback --skip-rehearsal".to_owned(),
        Action::RetryNode => format!(
            "node retry {}",
            name(round.unready_node().await.unwrap_or(0))
        ),
        Action::Restart => "restart".to_owned(),
        Action::RollInstead => format!("roll {} --instead", round.lab.releases.fixed.version),
        Action::CancelPlan => "plan cancel".to_owned(),
    };
    let run = run_and_watch(round, &line).await;
    if let Some(amended) = advice::amend(&run).filter(|_| round.script.insists) {
        run_and_watch(round, &amended).await;
    }
}

/// Follows advice until the cluster is healthy, or records a dead end.
pub async fn recover(round: &Round) {
    let deadline = round.now() + RECOVERY_TIMEOUT;
    let mut tries = BTreeMap::<String, usize>::new();
    let (mut idle_since, mut healthy_checks) = (round.now(), 0);
    while healthy_checks < 3 {
        sleep(CHECK_INTERVAL).await;
        let status = cli::status(round).await;
        if is_healthy(round, &status).await {
            healthy_checks += 1;
            continue;
        }
        healthy_checks = 0;
        if status.has_active_plan() && !status.needs_operator() {
            idle_since = round.now();
        }
        let idle_for = round.now() - idle_since;
        let is_due =
            (status.needs_operator() && idle_for > 3 * CHECK_INTERVAL) || idle_for > SETTLE_TIME;
        // If `status` is OK, the node is about to return to rotation and earlier advice is stale.
        let command = choose(round, &status, &tries).filter(|_| is_due && status.verdict() != "ok");
        if round.now() > deadline || (command.is_none() && idle_for > DEAD_END_TIME) {
            round.history().dead_end = Some(status.describe());
            return;
        }
        if let Some(command) = command {
            round.log(format!("status: {}", status.describe()));
            run_and_watch(round, &command).await;
            *tries.entry(command).or_default() += 1;
            idle_since = round.now();
        }
    }
}

/// Whether `status` is OK and every node serves the same version.
pub async fn is_healthy(round: &Round, status: &Status) -> bool {
    if status.verdict() != "ok" || round.unready_node().await.is_some() {
        return false;
    }
    let mut versions = BTreeSet::new();
    for node in 0..round.script.nodes {
        versions.insert(lab::version(node).await);
    }
    versions.len() == 1 && !versions.contains(&None)
}

/// Chooses among the commands that `status` and the operator's last commands suggest. Advice that
/// accepts a loss is followed only after all other advice was tried.
fn choose(round: &Round, status: &Status, tries: &BTreeMap<String, usize>) -> Option<String> {
    let fixed_version = round.lab.releases.fixed.version;
    let mut commands = advice::from_status(status, fixed_version);
    for run in round.history().commands.iter().rev().take(2) {
        commands.extend(advice::amend(run));
        // A command that succeeded suggests only how to undo it.
        if run.exit_code != 0 || commands.is_empty() {
            commands.extend(advice::from_text(&run.output, &run.output, fixed_version));
        }
    }
    let tried = |command: &String| tries.get(command).copied().unwrap_or(0);
    commands.retain(|command| tried(command) < TRIES_PER_COMMAND);
    commands.into_iter().min_by_key(|command| {
        (
            tried(command),
            advice::accepts_loss(command),
            advice::preference(command),
        )
    })
}

/// Runs a command, and waits for the plan if the command only set it in motion.
async fn run_and_watch(round: &Round, line: &str) -> CommandRun {
    let run = cli::run(round, line).await;
    if run.exit_code == 0 && cli::status(round).await.has_active_plan() {
        cli::run(round, "watch").await;
    }
    run
}

//! Follows the product's advice until the cluster is healthy.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::sleep;

use super::advice;
use super::cli::{CommandRun, Status};
use super::timeline::Timeline;

const CHECK_INTERVAL: Duration = Duration::from_millis(700);
/// How long the operator lets a condition clear automatically, if `status` asks for no action.
const SETTLE_TIME: Duration = Duration::from_secs(8);
/// How long the cluster may stay unhealthy with no advice left to try.
const DEAD_END_TIME: Duration = Duration::from_secs(25);
/// A command may fail because of a fault that has since healed, so it gets a second try.
const TRIES_PER_COMMAND: usize = 2;

/// What the operator can see and do in a round.
pub trait Console {
    fn timeline(&self) -> &Timeline;
    /// The version of a good release.
    fn fixed_version(&self) -> &str;
    /// The commands that have run, oldest first.
    fn commands(&self) -> Vec<CommandRun>;
    async fn status(&self) -> Status;
    async fn run(&self, line: &str) -> CommandRun;
    /// Whether `status` is OK and every node serves the same version.
    async fn is_healthy(&self, status: &Status) -> bool;
}

/// Returns the last status as an error if the advice does not lead to a healthy cluster.
pub async fn follow_advice(round: &impl Console, timeout: Duration) -> Result<(), String> {
    let deadline = round.timeline().now() + timeout;
    let mut tries = BTreeMap::<String, usize>::new();
    let (mut idle_since, mut healthy_checks) = (round.timeline().now(), 0);
    while healthy_checks < 3 {
        sleep(CHECK_INTERVAL).await;
        let status = round.status().await;
        if round.is_healthy(&status).await {
            healthy_checks += 1;
            continue;
        }
        healthy_checks = 0;
        if status.has_active_plan() && !status.needs_operator() {
            idle_since = round.timeline().now();
        }
        let idle_for = round.timeline().now() - idle_since;
        let is_due =
            (status.needs_operator() && idle_for > 3 * CHECK_INTERVAL) || idle_for > SETTLE_TIME;
        // If `status` is OK, the node is about to return to rotation and earlier advice is stale.
        let command = choose(round, &status, &tries).filter(|_| is_due && status.verdict() != "ok");
        if round.timeline().now() > deadline || (command.is_none() && idle_for > DEAD_END_TIME) {
            return Err(status.describe());
        }
        if let Some(command) = command {
            round
                .timeline()
                .log(format!("status: {}", status.describe()));
            run_and_watch(round, &command).await;
            *tries.entry(command).or_default() += 1;
            idle_since = round.timeline().now();
        }
    }
    Ok(())
}

/// Chooses among the commands that `status` and the operator's last commands suggest. Advice that
/// accepts a loss is followed only after all other advice was tried.
fn choose(
    round: &impl Console,
    status: &Status,
    tries: &BTreeMap<String, usize>,
) -> Option<String> {
    let fixed_version = round.fixed_version();
    let mut commands = advice::from_status(status, fixed_version);
    for run in round.commands().iter().rev().take(2) {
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
pub async fn run_and_watch(round: &impl Console, line: &str) -> CommandRun {
    let run = round.run(line).await;
    if run.exit_code == 0 && round.status().await.has_active_plan() {
        round.run("watch").await;
    }
    run
}

//! The operator: rolls the release, runs the script's commands, and then follows the product's
//! advice until the cluster is healthy.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use super::round::Round;
use super::script::{Action, Moment};
use super::{cli, lab};
use crate::rounds::harness::advice;
use crate::rounds::harness::cli::{CommandRun, Status};
use crate::rounds::harness::hosts::name;
use crate::rounds::harness::recovery::{Console, follow_advice, run_and_watch};
use crate::rounds::harness::timeline::Timeline;

const RECOVERY_TIMEOUT: Duration = Duration::from_secs(420);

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
    let result = follow_advice(round, RECOVERY_TIMEOUT).await;
    round.history().dead_end = result.err();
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

impl Console for Round {
    fn timeline(&self) -> &Timeline {
        &self.timeline
    }

    fn fixed_version(&self) -> &str {
        self.lab.releases.fixed.version
    }

    fn commands(&self) -> Vec<CommandRun> {
        self.history().commands.clone()
    }

    async fn status(&self) -> Status {
        cli::status(self).await
    }

    async fn run(&self, line: &str) -> CommandRun {
        cli::run(self, line).await
    }

    async fn is_healthy(&self, status: &Status) -> bool {
        is_healthy(self, status).await
    }
}

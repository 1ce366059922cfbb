//! The operator: rolls the release, runs the script's commands, and then follows the product's
//! advice until the cluster is healthy.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use super::round::Round;
use super::script::{Action, Feature, Moment};
use super::{cli, disk, refusals};
use crate::rounds::harness::advice;
use crate::rounds::harness::cli::{CommandRun, Status};
use crate::rounds::harness::hosts::name;
use crate::rounds::harness::recovery::{Console, follow_advice, run_and_watch};
use crate::rounds::harness::timeline::Timeline;

const RECOVERY_TIMEOUT: Duration = Duration::from_secs(240);

/// Rolls the candidate. If the plan is refused for a reason other than the release, the operator
/// makes space or adds the advised flag, and tries again.
pub async fn roll(round: &Round) {
    let candidate = &round.lab.releases.candidate;
    let (version, url, policy) = (
        candidate.version,
        candidate.url(),
        round.script.on_node_failure,
    );
    let line = format!("roll {version} --url {url} --on-node-failure {policy}");
    let (script, mut run) = (&round.script, cli::run(round, &line).await);
    if script.has(Feature::LittleSpace) {
        for node in 0..script.nodes {
            if run.exit_code == 0 {
                let lost =
                    refusals::restart_by_hand(round, node, &round.lab.releases.fixed.path).await;
                round.history().unsaved_after_roll.extend(lost);
            }
            disk::free(&round.lab.disk(node));
        }
        if run.lacks_space() {
            run = cli::run(round, &line).await;
        }
    }
    let blames_release = round
        .history()
        .refusals
        .iter()
        .any(|refusal| refusal.is_rollback || script.release.damages(refusal.model));
    let needs_consent = script.unsaved.is_some() || script.has(Feature::TransitKey);
    if let Some(amended) = advice::amend(&run).filter(|_| needs_consent && !blames_release) {
        cli::run(round, &amended).await;
    }
}

pub async fn interrupt(round: Arc<Round>, moment: Moment, action: Action) {
    round.reach(moment).await;
    act(&round, action).await;
}

pub async fn act(round: &Round, action: Action) {
    let line = match action {
        Action::Rollback => "rollback".to_owned(),
        Action::RollbackWithoutRehearsal => "rollback --skip-rehearsal".to_owned(),
        Action::RetryNode => format!("node retry {}", name(round.unready_node().unwrap_or(0))),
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
    if status.verdict() != "ok" {
        return false;
    }
    let mut versions = BTreeSet::new();
    for node in 0..round.script.nodes {
        if !round.lab.is_ready(node).await {
            return false;
        }
        versions.insert(round.workloads[node].client.version().await);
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

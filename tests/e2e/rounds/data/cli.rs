//! Runs the operator's commands and `status`, and records them in the history.

use super::client::Dataset;
use super::round::Round;
use super::script::Release;
use crate::rounds::harness::cli::{CommandRun, Status, execute};
use crate::rounds::harness::hosts::name;

/// Short waits for `roll` and `restart`.
const PLAN_FLAGS: &str = "--soak 3s --drain-grace 300ms --drain-timeout 3s --ready-settle 0s \
                          --health-grace 4s --rollback-notice 1s";

pub async fn status(round: &Round) -> Status {
    let started = round.timeline.now();
    let status = Status::read(&round.lab.hosts).await;
    let mut history = round.history();
    if status.verdict() == "ok" {
        history.ok_statuses.push((started, round.timeline.now()));
    }
    for wait in status.waits().filter(|wait| wait["code"] == "data_lost") {
        let text = format!("{} {}", wait["subject"], wait["detail"]);
        for node in (0..round.script.nodes).filter(|node| mentions(&text, &name(*node))) {
            for model in mentioned_models(&text) {
                history
                    .reported_losses
                    .entry((node, model))
                    .or_insert(started);
            }
        }
    }
    status
}

/// Runs a command to its end, with short waits added. A `roll` with `--url` installs the candidate,
/// and any other the best release of its version.
pub async fn run(round: &Round, line: &str) -> CommandRun {
    let flags = format!("--timeout 300s {}", added_flags(round, line));
    let run = execute(&round.lab.hosts, &round.timeline, line, &flags).await;
    round.history().commands.push(run.clone());
    run
}

fn added_flags(round: &Round, line: &str) -> String {
    let mut words = line.split(' ');
    let mut flags = match words.next() {
        Some("roll" | "restart") => PLAN_FLAGS.to_owned(),
        _ => return String::new(),
    };
    // A release that never starts may have to wait for this deadline. It also limits the
    // rehearsal, so a shorter one fails every roll on a loaded machine.
    if round.script.release != Release::Good {
        flags += " --verify-deadline 30s";
    }
    if round.script.nodes == 1 && !line.contains("--allow-downtime") {
        flags += " --allow-downtime";
    }
    let releases = &round.lab.releases;
    if line.contains("--url") {
        flags += &format!(" --sha256 {}", releases.candidate.sha256);
    } else if let Some(release) = words.next().and_then(|version| releases.find(version)) {
        flags += &format!(" --url {} --sha256 {}", release.url(), release.sha256);
    }
    flags
}

pub fn mentioned_models(text: &str) -> Vec<&'static str> {
    // A note about the vault's audit log does not refer to the model.
    let text = text.replace("vault's", "");
    let mut models = Vec::from_iter(Dataset::all().map(Dataset::model));
    models.dedup();
    models.retain(|model| mentions(&text, model));
    models
}

fn mentions(text: &str, word: &str) -> bool {
    text.split(|c: char| !c.is_alphanumeric())
        .any(|candidate| candidate == word)
}

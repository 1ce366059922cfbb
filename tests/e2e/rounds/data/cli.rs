//! Runs the operator's commands and `status`, and records them in the history.

use serde_json::Value;

use super::dataset::MODELS;
use super::refusals;
use super::releases::{Artifact, Releases};
use super::round::Round;
use super::script::{Moment, Release};
use crate::rounds::harness::cli::{CommandRun, Status, execute};
use crate::rounds::harness::hosts::name;

/// Short waits for `roll` and `restart`.
const PLAN_FLAGS: &str = "--drain-grace 300ms --drain-timeout 500ms --ready-settle 0s \
                          --stop-timeout 20s --health-grace 4s --rollback-notice 1s";

pub async fn status(round: &Round) -> Status {
    let started = round.timeline.now();
    let status = Status::read(&round.lab.hosts).await;
    let mut history = round.history();
    if status.verdict() == "ok" {
        history.ok_statuses.push((started, round.timeline.now()));
    }
    for wait in status.waits().filter(|wait| wait["code"] == "data_lost") {
        let text = format!("{} {}", wait["subject"], wait["detail"]);
        // `status` names this model in prose, in the singular or the plural.
        let text = text.replace("replicated write", "replicated-writes ");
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

/// Runs a command to its end, with short waits added, and audits its failure.
pub async fn run(round: &Round, line: &str) -> CommandRun {
    let flags = format!("--timeout 300s {}", added_flags(round, line));
    let run = execute(&round.lab.hosts, &round.timeline, line, &flags).await;
    round.history().commands.push(run.clone());
    if run.exit_code != 0 && !run.is_rejected() {
        refusals::audit(round, &run).await;
        read_quarantine(round).await;
    }
    run
}

/// Records whether a good release is quarantined.
pub async fn read_quarantine(round: &Round) {
    let mut command = round.lab.hosts.cli();
    let output = command
        .args(["release", "quarantine", "-o", "json"])
        .output()
        .await;
    let response: Value = serde_json::from_slice(&output.unwrap().stdout).unwrap_or_default();
    let Releases { old, fixed, .. } = &round.lab.releases;
    for entry in response["releases"].as_array().into_iter().flatten() {
        if entry["sha256"] == old.sha256 || entry["sha256"] == fixed.sha256 {
            round.history().quarantine = Some(entry["why"].to_string());
        }
    }
}

/// Returns the release that a `roll` installs: the candidate if it has `--url`, and otherwise the
/// best release of its version.
pub fn target<'a>(releases: &'a Releases, line: &str) -> Option<&'a Artifact> {
    if line.contains("--url") {
        return Some(&releases.candidate);
    }
    releases.find(line.split(' ').nth(1)?)
}

fn added_flags(round: &Round, line: &str) -> String {
    if !matches!(line.split(' ').next(), Some("roll" | "restart")) {
        return String::new();
    }
    let is_candidate = line.contains("--url");
    let waits = match round.script.release {
        // The crash ends this soak, and must not come after it on a loaded machine.
        Release::CrashesLater(Moment::Soak, _) if is_candidate => {
            "--soak 20s --verify-deadline 30s"
        }
        Release::Good => "--soak 2s",
        // A release that never starts may have to wait for this deadline. It also limits the
        // rehearsal, so a shorter one fails every roll on a loaded machine.
        _ => "--soak 2s --verify-deadline 30s",
    };
    let mut flags = format!("{PLAN_FLAGS} {waits}");
    if round.script.nodes == 1 && !line.contains("--allow-downtime") {
        flags += " --allow-downtime";
    }
    if let Some(release) = target(&round.lab.releases, line) {
        flags += &format!(" --sha256 {}", release.sha256);
        if !is_candidate {
            flags += &format!(" --url {}", release.url());
        }
    }
    flags
}

pub fn mentioned_models(text: &str) -> Vec<&'static str> {
    // A note about the vault's audit log does not refer to the model.
    let text = text.replace("vault's", "");
    MODELS
        .into_iter()
        .filter(|model| mentions(&text, model))
        .collect()
}

fn mentions(text: &str, word: &str) -> bool {
    text.split(|c: char| !c.is_alphanumeric() && c != '-')
        .any(|candidate| candidate == word)
}

//! Runs the operator's commands and `status`, and records them in the history.

use serde_json::Value;

use super::client::Dataset;
use super::history::CommandRun;
use super::lab::name;
use super::round::Round;
use super::script::Release;

/// Short waits for `roll` and `restart`.
const PLAN_FLAGS: &str = "--soak 3s --drain-grace 300ms --drain-timeout 3s --ready-settle 0s \
                          --health-grace 4s --rollback-notice 1s";

/// The output of `status -o json`.
pub struct Status(Value);

impl Status {
    pub fn verdict(&self) -> &str {
        self.0["verdict"].as_str().unwrap_or("unavailable")
    }

    pub fn has_active_plan(&self) -> bool {
        !self.0["progress"].is_null()
    }

    pub fn waits(&self) -> impl Iterator<Item = &Value> {
        self.0["waits"].as_array().into_iter().flatten()
    }

    pub fn needs_operator(&self) -> bool {
        self.waits().any(|wait| wait["kind"] == "needs_person")
    }

    pub fn describe(&self) -> String {
        let mut text = format!("{}: {}", self.verdict(), self.0["headline"]);
        for wait in self.waits() {
            let help = wait["help"].as_array().into_iter().flatten();
            let commands = Vec::from_iter(help.filter_map(|help| help["command"].as_str()));
            text += &format!("\n{} {} {commands:?}", wait["code"], wait["detail"]);
        }
        text
    }
}

pub async fn status(round: &Round) -> Status {
    let started = round.now();
    let output = round
        .lab
        .cli()
        .args(["status", "-o", "json"])
        .output()
        .await
        .unwrap();
    let status = Status(serde_json::from_slice(&output.stdout).unwrap_or_default());
    let mut history = round.history();
    if status.verdict() == "ok" {
        history.ok_statuses.push((started, round.now()));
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
    let started = round.now();
    round.log(format!("$ aegis-updates {line}"));
    let mut command = round.lab.cli();
    command
        .args(["--yes", "--timeout", "300s"])
        .args(line.split(' '));
    let output = command
        .args(added_flags(round, line).split_whitespace())
        .output()
        .await
        .unwrap();
    let run = CommandRun {
        started,
        ended: round.now(),
        line: line.to_owned(),
        exit_code: output.status.code().unwrap_or(-1),
        output: String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned(),
    };
    round.log(format!(
        "`{line}` exited with {}\n{}",
        run.exit_code,
        abridge(&run.output)
    ));
    round.history().commands.push(run.clone());
    run
}

/// Removes the progress lines, which start with a date, and the routine parts of the preview.
fn abridge(output: &str) -> String {
    let mut is_shown = true;
    let lines = output
        .lines()
        .filter(|line| !line.is_empty())
        .filter(|line| {
            // An indented line continues the previous one.
            if !line.starts_with(' ') {
                is_shown = !["20", "Release:", "UPDATING", "warning:"]
                    .iter()
                    .any(|start| line.starts_with(start));
            }
            is_shown
        });
    Vec::from_iter(lines).join("\n")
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

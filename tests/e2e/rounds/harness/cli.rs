//! Runs the updater's CLI, and logs what it prints.

use std::time::Duration;

use serde_json::Value;
use tokio::process::Command;

use super::hosts::Hosts;
use super::timeline::Timeline;

/// The output of `status -o json`.
#[derive(Debug, Clone, Default)]
pub struct Status(pub Value);

impl Status {
    pub async fn read(hosts: &Hosts) -> Self {
        Self::read_with(hosts.cli()).await
    }

    pub async fn read_with(mut cli: Command) -> Self {
        let output = cli.args(["status", "-o", "json"]).output().await.unwrap();
        Self(serde_json::from_slice(&output.stdout).unwrap_or_default())
    }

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

/// A command that the operator ran.
#[derive(Debug, Clone)]
pub struct CommandRun {
    pub started: Duration,
    pub ended: Duration,
    /// The arguments, without the flags that the harness adds.
    pub line: String,
    pub exit_code: i32,
    pub output: String,
}

impl CommandRun {
    pub fn accepted_models(&self) -> Vec<&str> {
        self.values_of("--accept-loss")
    }

    /// Returns the comma-separated values of every occurrence of the flag.
    pub fn values_of(&self, flag: &str) -> Vec<&str> {
        // The name of one flag can be the start of another.
        let lists = self.line.split(flag).skip(1);
        let lists = lists.filter(|rest| !rest.starts_with('-'));
        let lists = lists.filter_map(|rest| rest.split_whitespace().next());
        lists.flat_map(|list| list.split(',')).collect()
    }

    pub fn starts_plan(&self) -> bool {
        self.is("roll") || self.is("rollback") || self.is("restart")
    }

    /// Whether the exit code means that the command had no effect.
    pub fn is_rejected(&self) -> bool {
        matches!(self.exit_code, 2..=4)
    }

    pub fn skips_rehearsal(&self) -> bool {
        self.line.contains("--skip-rehearsal")
    }

    pub fn lacks_space(&self) -> bool {
        let mut words = self.output.split(|c: char| !c.is_alphabetic());
        self.exit_code != 0 && words.any(|word| matches!(word, "space" | "free"))
    }

    pub fn is(&self, subcommand: &str) -> bool {
        format!("{} ", self.line).starts_with(&format!("{subcommand} "))
    }
}

/// Runs a command to its end. The log omits `flags`.
pub async fn execute(hosts: &Hosts, timeline: &Timeline, line: &str, flags: &str) -> CommandRun {
    execute_with(hosts.cli(), timeline, line, flags).await
}

pub async fn execute_with(
    mut command: Command,
    timeline: &Timeline,
    line: &str,
    flags: &str,
) -> CommandRun {
    let started = timeline.now();
    timeline.log(format!("$ aegis-updates {line}"));
    command.arg("--yes").args(line.split(' '));
    let output = command
        .args(flags.split_whitespace())
        .output()
        .await
        .unwrap();
    let run = CommandRun {
        started,
        ended: timeline.now(),
        line: line.to_owned(),
        exit_code: output.status.code().unwrap_or(-1),
        output: String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned(),
    };
    timeline.log(format!(
        "`{line}` exited with {}\n{}",
        run.exit_code,
        abridge(&run.output)
    ));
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

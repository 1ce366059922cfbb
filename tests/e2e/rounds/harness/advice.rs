//! Extracts the commands that the product suggests from its output.

use super::cli::{CommandRun, Status};
use crate::rounds::data::mentioned_models;

const PROGRAM: &str = "aegis-updates ";
/// The subcommands that the operator is willing to run, most preferred first. Others only display
/// something, or give up on a host.
const REMEDIES: [&str; 11] = [
    "rollback",
    "roll",
    "plan resume",
    "node retry",
    "plan continue",
    "restart",
    "node undrain",
    "node accept",
    "plan cancel",
    "release unquarantine",
    "node acknowledge-loss",
];
/// The flags without a value that the operator adds if a refusal names them.
const SWITCHES: [&str; 3] = ["--skip-rehearsal", "--allow-downgrade", "--instead"];

/// Returns the commands that `status` suggests.
pub fn from_status(status: &Status, fixed_version: &str) -> Vec<String> {
    let mut commands = Vec::new();
    for wait in status.waits() {
        let detail = wait["detail"].as_str().unwrap_or_default();
        let help = wait["help"].as_array().into_iter().flatten();
        for text in help
            .filter_map(|help| help["command"].as_str())
            .chain([detail])
        {
            commands.extend(from_text(text, detail, fixed_version));
        }
    }
    commands
}

/// Returns the commands in `text`. A `MODEL` placeholder becomes the models that `context` names.
pub fn from_text(text: &str, context: &str, fixed_version: &str) -> Vec<String> {
    let models = mentioned_models(context).join(",");
    let commands = text.match_indices(PROGRAM).filter_map(|(start, _)| {
        // A quoted command may be wrapped. Any other ends with its line.
        let end = if text[..start].ends_with('`') {
            '`'
        } else {
            '\n'
        };
        let words = text[start..].split(end).next()?.split_whitespace().skip(1);
        let command = Vec::from_iter(words).join(" ");
        let mut command = command
            .replace("VERSION", fixed_version)
            .replace("TEXT", "advised");
        if !models.is_empty() {
            command = command.replace("MODEL", &models);
        }
        let has_placeholder = command.contains(|c: char| c.is_ascii_uppercase());
        (!has_placeholder && preference(&command).is_some()).then_some(command)
    });
    commands.collect()
}

/// Returns the failed command with the flag that its output says to add.
pub fn amend(run: &CommandRun) -> Option<String> {
    if run.exit_code == 0 || !run.starts_plan() {
        return None;
    }
    let words = run
        .output
        .split_whitespace()
        .map(|word| word.trim_matches(['`', '.', ',', ';', ')']));
    // The padding lets a flag at the very end match.
    let words = Vec::from_iter(words.chain([""]));
    words.windows(3).find_map(|window| match *window {
        ["add", "--accept-loss", models] => {
            let accepted = run.accepted_models();
            let new = Vec::from_iter(models.split(',').filter(|model| !accepted.contains(model)));
            (!new.is_empty()).then(|| format!("{} --accept-loss {}", run.line, new.join(",")))
        }
        ["add", flag, _] if SWITCHES.contains(&flag) && !run.line.contains(flag) => {
            Some(format!("{} {flag}", run.line))
        }
        _ => None,
    })
}

pub fn accepts_loss(command: &str) -> bool {
    command.contains("--accept-loss") || command.contains("acknowledge-loss")
}

/// Returns the command's position in `REMEDIES`.
pub fn preference(command: &str) -> Option<usize> {
    let command = format!("{command} ");
    REMEDIES
        .iter()
        .position(|remedy| command.starts_with(&format!("{remedy} ")))
}

#[test]
fn finds_commands_and_flags_in_wrapped_output() {
    let output = "keys are missing. Run `aegis-updates doctor`, or `aegis-updates restart\n    \
                  --accept-loss MODEL`. To proceed anyway, add\n    --accept-loss graph,keys\n  \
                  to roll a fix:  aegis-updates roll VERSION\n    to wait:  aegis-updates watch\n";
    let commands = from_text(output, "keys are missing", "0.3.0");
    assert_eq!(commands, ["restart --accept-loss keys", "roll 0.3.0"]);
    let run = CommandRun {
        started: std::time::Duration::ZERO,
        ended: std::time::Duration::ZERO,
        line: "rollback --accept-loss keys".to_owned(),
        exit_code: 13,
        output: output.to_owned(),
    };
    assert_eq!(
        amend(&run).unwrap(),
        "rollback --accept-loss keys --accept-loss graph"
    );
}

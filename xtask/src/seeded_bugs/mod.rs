//! `cargo xtask seeded-bugs [NAME …]`: checks that the test suites catch deliberately inserted
//! bugs.
//!
//! Enables one seeded bug at a time, runs its suites until one fails, and prints which suite caught
//! it and how long that took. The bugs are patched into a copy of the source, so the product never
//! contains them.

mod changes;
mod list;
mod orders;
mod recovery;
mod tree;

use std::process::{Command, Output};
use std::time::Instant;

use list::{Detector, SEEDED_BUGS, SeededBug};
use tree::ENV_VAR;

use crate::executables::{Build, build_replay, build_test, build_test_only};
use crate::setup::{self, BuildEnv};
use crate::shell::{Failure, error_at, log};

/// A bug counts as missed by the simulation after this many random seeds.
const SEEDS_MAX: u64 = 6_000;
/// Simulation seeds per process. Small batches finish quickly if a bug is caught early.
const SEEDS_PER_BATCH: u64 = 60;

/// The suite that caught a bug, and its failure message.
#[derive(Debug, PartialEq)]
struct Detection {
    suite: String,
    message: String,
}

pub fn execute(arguments: &[String]) -> Result<(), Failure> {
    let is_known = |name: &String| SEEDED_BUGS.iter().any(|bug| bug.name == name);
    if let Some(name) = arguments.iter().find(|name| !is_known(name)) {
        return Err(Failure(format!("unknown seeded bug {name:?}")));
    }
    let build_env = setup::test_env()?;
    let directory = build_env.target_directory().join("canaries");
    let tree = tree::create(build_env.workspace(), &directory)?;
    let build_env = build_env.for_workspace(tree, directory.join("target"));
    let (mut table, mut missed) = (Vec::new(), Vec::new());
    for bug in SEEDED_BUGS {
        if !arguments.is_empty() && !arguments.iter().any(|name| name == bug.name) {
            continue;
        }
        log(format!("seeded bug: {}", bug.name));
        #[expect(clippy::disallowed_methods, reason = "the duration is only printed")]
        let started = Instant::now();
        let caught = detect(&build_env, bug)?;
        let seconds = started.elapsed().as_secs();
        let message = match &caught {
            Some(caught) => format!("{:<14} {seconds:>4} s  {}", caught.suite, caught.message),
            None => format!("NOT CAUGHT     {seconds:>4} s"),
        };
        let row = format!("{:<28} {message}", bug.name);
        log(&row);
        table.push(row);
        missed.extend(caught.is_none().then_some(bug.name));
    }
    println!("{}", table.join("\n"));
    let caught = table.len() - missed.len();
    println!("{caught} of {} caught", table.len());
    if missed.is_empty() {
        return Ok(());
    }
    Err(Failure(format!(
        "no suite caught these seeded bugs: {}",
        missed.join(", ")
    )))
}

/// Runs the bug's detectors in order until one catches it.
fn detect(build_env: &BuildEnv, bug: &SeededBug) -> Result<Option<Detection>, Failure> {
    for detector in bug.detectors {
        let caught = match detector {
            Detector::Simulation(test) => detect_with_simulation(build_env, bug, test)?,
            Detector::Test {
                executable,
                test,
                variables,
            } => detect_with_test(build_env, bug, executable, test, variables)?,
        };
        if caught.is_some() {
            return Ok(caught);
        }
    }
    Ok(None)
}

/// Runs simulation seeds in batches until one violates an invariant.
fn detect_with_simulation(
    build_env: &BuildEnv,
    bug: &SeededBug,
    test: &str,
) -> Result<Option<Detection>, Failure> {
    let simulation = build_test_only(build_env, "simulation")?;
    for from in (1..=SEEDS_MAX).step_by(SEEDS_PER_BATCH as usize) {
        let output = Command::new(&simulation)
            .args(["--exact", test, "--nocapture"])
            .current_dir(build_env.workspace())
            .env(ENV_VAR, bug.name)
            .env("FROM", from.to_string())
            .env("SEEDS", SEEDS_PER_BATCH.to_string())
            .env("FAILURES", "1")
            .env("TRACE", "0")
            .output()
            .map_err(error_at(simulation.display()))?;
        if output.status.success() {
            continue;
        }
        let output_text = output_text(&output);
        let violation = output_text.lines().rfind(|line| is_violation(line));
        let message = violation
            .unwrap_or("a seed failed without a message")
            .to_owned();
        let suite_name = "simulation".to_owned();
        return Ok(Some(Detection {
            suite: suite_name,
            message,
        }));
    }
    Ok(None)
}

/// Returns true for a line such as `seed 7: I2: description`, where `I2` names the violated
/// invariant.
fn is_violation(line: &str) -> bool {
    let parse_seed = |rest: &str| rest.split_once(": ").map(|(seed, _)| seed.parse::<u64>());
    matches!(line.strip_prefix("seed ").and_then(parse_seed), Some(Ok(_)))
}

/// Runs one test with the bug enabled. The bug is caught if the test fails.
fn detect_with_test(
    build_env: &BuildEnv,
    bug: &SeededBug,
    executable: &str,
    test: &str,
    variables: &[(&str, &str)],
) -> Result<Option<Detection>, Failure> {
    let path = match executable {
        "replay" => build_replay(build_env)?,
        _ => build_test(build_env, executable, Build::Dev)?,
    };
    let output = Command::new(&path)
        .args(["--exact", test, "--include-ignored", "--nocapture"])
        .current_dir(build_env.workspace())
        .env(ENV_VAR, bug.name)
        .envs(variables.iter().copied())
        .output()
        .map_err(error_at(path.display()))?;
    let output_text = output_text(&output);
    if !output_text.contains("running 1 test") {
        return Err(Failure(format!("{executable} has no test {test}")));
    }
    let failed = !output.status.success();
    Ok(failed.then(|| Detection {
        suite: executable.to_owned(),
        message: format!("{test}: {}", last_panic_message(&output_text)),
    }))
}

/// Returns the start of the last panic message. Earlier panics may come from tasks that the test
/// aborted.
fn last_panic_message(output_text: &str) -> String {
    let Some((_, after)) = output_text.rsplit_once("panicked at") else {
        return "failed".to_owned();
    };
    let mut lines = after.lines().skip(1).map(str::trim);
    let first = lines.next().unwrap_or("failed");
    // A line that ends in a colon is only a heading, such as `seed 7:`. The cause follows it.
    match lines.next() {
        Some(next) if first.ends_with(':') => format!("{first} {next}"),
        _ => first.to_owned(),
    }
}

fn output_text(output: &Output) -> String {
    let mut output_text = String::from_utf8_lossy(&output.stdout).into_owned();
    output_text += &String::from_utf8_lossy(&output.stderr);
    output_text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_violations_and_panic_messages() {
        assert!(is_violation("seed 7: I2: members 2, 3: down"));
        assert!(!is_violation("seeds 50 entries 7") && !is_violation("seed x: y"));
        let output_text = "thread 'x' panicked at tests/y.rs:1:2:\nI5: a foreign binary\nmore";
        assert_eq!(last_panic_message(output_text), "I5: a foreign binary");
        let output_text = "x panicked at y\na task\n\nx panicked at y\nseed 7:\nI13: stale\nmore";
        assert_eq!(last_panic_message(output_text), "seed 7: I13: stale");
        assert_eq!(last_panic_message("it ended"), "failed");
    }
}

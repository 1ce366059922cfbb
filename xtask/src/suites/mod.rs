//! `cargo xtask suites [--seeds N] [--rounds N] [--cuts N] [--hours N] [--from N] [--release]
//! [SUITE …]`: runs the simulation, fault injection and fuzz suites for longer than CI does.
//! `--cuts` is the number of power cuts, and `--from` the first seed or round.
//!
//! Prints a table of runs, invariant violations, injected faults and coverage. The table is
//! informational: each suite's exit status decides whether it passed.

mod table;

use std::collections::BTreeMap;
use std::process::Command;
use std::time::Instant;

use table::Row;

use crate::executables::{Build, build_replay, build_test, build_without_raft_assertions};
use crate::selection::{BuildKind, Selection, suites};
use crate::setup::{self, BuildEnv};
use crate::shell::{Failure, log, stream_lines};

/// Each flag, with the environment variable that passes it to the tests.
const FLAGS: [(&str, &str); 5] = [
    ("--seeds", "SEEDS"),
    ("--rounds", "ROUNDS"),
    ("--cuts", "CUTS"),
    ("--hours", "HOURS"),
    ("--from", "FROM"),
];

pub fn execute(arguments: &[String]) -> Result<(), Failure> {
    let Options {
        variables,
        selected,
        build,
    } = parse_options(arguments)?;
    let build_env = setup::test_env()?;
    let (mut rows, mut failed) = (Vec::new(), Vec::new());
    for (name, suite) in suites() {
        if !selected.is_empty() && !selected.contains(&name) {
            continue;
        }
        log(format!("running suite {name}"));
        let row = run_suite(&build_env, name, suite, &variables, build)?;
        if row.failed {
            failed.push(name);
        }
        rows.push(row);
        print!("{}", table::render(&rows));
    }
    if failed.is_empty() {
        return Ok(());
    }
    Err(Failure(format!("failed suites: {}", failed.join(", "))))
}

type Variables = BTreeMap<&'static str, String>;

struct Options {
    variables: Variables,
    selected: Vec<&'static str>,
    build: Build,
}

fn parse_options(arguments: &[String]) -> Result<Options, Failure> {
    let (mut variables, mut selected) = (Variables::new(), Vec::new());
    let mut build = Build::Dev;
    let mut rest = arguments.iter();
    while let Some(argument) = rest.next() {
        if let Some((_, variable)) = FLAGS.iter().find(|(flag, _)| flag == argument) {
            let number = rest.next().filter(|value| value.parse::<u64>().is_ok());
            let number = number.ok_or_else(|| Failure(format!("{argument} requires a number")))?;
            variables.insert(variable, number.clone());
        } else if argument == "--release" {
            build = Build::Optimized;
        } else if let Some((name, _)) = suites().find(|(name, _)| name == argument) {
            selected.push(name);
        } else {
            let names: Vec<_> = suites().map(|(name, _)| name).collect();
            let names = names.join(", ");
            return Err(Failure(format!(
                "unknown suite or flag {argument:?}; available suites: {names}"
            )));
        }
    }
    Ok(Options {
        variables,
        selected,
        build,
    })
}

/// Builds and runs one suite, echoing its output, and returns its table row.
fn run_suite(
    build_env: &BuildEnv,
    name: &str,
    suite: &Selection,
    variables: &Variables,
    build: Build,
) -> Result<Row, Failure> {
    let path = match suite.build_kind {
        BuildKind::Workspace
        | BuildKind::WithAegis
        | BuildKind::WithLab
        | BuildKind::WithDatabases => build_test(build_env, suite.binary, build)?,
        BuildKind::Replay => build_replay(build_env)?,
        BuildKind::WithoutRaftAssertions => build_without_raft_assertions(build_env, suite.binary)?,
    };
    let mut command = Command::new(&path);
    build_env.set_env(&mut command);
    suite.prepare(build_env, &mut command)?;
    command
        .args(["--include-ignored", "--nocapture"])
        .current_dir(build_env.workspace())
        .envs(variables);
    #[expect(clippy::disallowed_methods, reason = "the duration is only printed")]
    let started = Instant::now();
    let mut row = Row::new(name);
    let mut ran = false;
    // A suite may print its summary to stdout or stderr.
    let status = stream_lines(command, |text| {
        println!("{text}");
        ran |= text.starts_with("running ") && text != "running 0 tests";
        row.parse_line(text);
    })?;
    if !ran {
        return Err(Failure(format!(
            "{} has no test {}",
            suite.binary, suite.pattern
        )));
    }
    row.seconds = started.elapsed().as_secs();
    row.failed = !status.success();
    Ok(row)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Result<Options, Failure> {
        let words: Vec<_> = text.split_whitespace().map(str::to_owned).collect();
        parse_options(&words)
    }

    #[test]
    fn parses_flags_and_suites_and_rejects_invalid_arguments() {
        let Ok(options) = parse("--seeds 5 --release simulation") else {
            panic!("valid arguments were rejected");
        };
        assert_eq!(
            options.variables.get("SEEDS").map(String::as_str),
            Some("5")
        );
        assert_eq!(options.selected, ["simulation"]);
        assert_eq!(options.build, Build::Optimized);
        assert!(
            parse("--seeds x").is_err() && parse("--seeds").is_err() && parse("paper").is_err()
        );
    }
}

//! `cargo xtask suites [--seeds N] [--rounds N] [--cuts N] [--hours N] [--from N] [--release]
//! [SUITE …]`: runs the suites for longer than CI does.
//!
//! Prints a table of runs, violations, injected faults and coverage. The table is informational:
//! each suite's exit status decides whether it passed.

mod list;
mod table;

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader};
use std::process::Command;
use std::time::Instant;

use list::{Built, NETS, Net};
use table::Line;

use crate::executables::{Build, Seeds, built, replayed};
use crate::setup::{self, Ready};
use crate::step::{Failure, at, say};

/// Each flag, with the environment variable that passes it to the tests.
const FLAGS: [(&str, &str); 5] = [
    ("--seeds", "SEEDS"),
    ("--rounds", "ROUNDS"),
    ("--cuts", "CUTS"),
    ("--hours", "HOURS"),
    ("--from", "FROM"),
];

pub fn verb(arguments: &[String]) -> Result<(), Failure> {
    let Asked {
        told,
        wanted,
        build,
    } = parsed(arguments)?;
    let ready = setup::ready()?;
    let (mut lines, mut failed) = (Vec::new(), Vec::new());
    for net in NETS {
        if !wanted.is_empty() && !wanted.contains(&net.name) {
            continue;
        }
        say(format!("running suite {}", net.name));
        let line = run(&ready, net, &told, build)?;
        if line.failed {
            failed.push(net.name);
        }
        lines.push(line);
        print!("{}", table::of(&lines));
    }
    if failed.is_empty() {
        return Ok(());
    }
    Err(Failure(format!("failed suites: {}", failed.join(", "))))
}

type Told = BTreeMap<&'static str, String>;

struct Asked {
    told: Told,
    wanted: Vec<&'static str>,
    build: Build,
}

fn parsed(arguments: &[String]) -> Result<Asked, Failure> {
    let (mut told, mut wanted) = (Told::new(), Vec::new());
    let mut build = Build::Daily;
    let mut rest = arguments.iter();
    while let Some(argument) = rest.next() {
        if let Some((_, variable)) = FLAGS.iter().find(|(flag, _)| flag == argument) {
            let number = rest.next().filter(|value| value.parse::<u64>().is_ok());
            let number = number.ok_or_else(|| Failure(format!("{argument} requires a number")))?;
            told.insert(variable, number.clone());
        } else if argument == "--release" {
            build = Build::Optimised;
        } else if let Some(net) = NETS.iter().find(|net| net.name == argument) {
            wanted.push(net.name);
        } else {
            let names: Vec<_> = NETS.iter().map(|net| net.name).collect();
            let names = names.join(", ");
            return Err(Failure(format!(
                "unknown suite or flag {argument:?}; available suites: {names}"
            )));
        }
    }
    Ok(Asked {
        told,
        wanted,
        build,
    })
}

/// Builds and runs one suite, echoing its output, and returns its table row.
fn run(ready: &Ready, net: &Net, told: &Told, build: Build) -> Result<Line, Failure> {
    let path = match net.built {
        Built::Together => built(ready, net.executable, build)?,
        Built::Replayed => replayed(ready, Seeds::Many)?,
    };
    // Merge stdout and stderr, because a suite may print its summary to either.
    let (heard, said) = std::io::pipe().map_err(at("a pipe"))?;
    let mut command = Command::new(&path);
    ready.tell(&mut command);
    command
        .args(["--exact", net.test, "--include-ignored", "--nocapture"])
        .current_dir(ready.workspace())
        .envs(net.variables.iter().copied())
        .envs(told)
        .stdout(said.try_clone().map_err(at("a pipe"))?)
        .stderr(said);
    #[expect(clippy::disallowed_methods, reason = "the duration is only printed")]
    let started = Instant::now();
    let mut child = command.spawn().map_err(at(path.display()))?;
    let mut line = Line::new(net.name);
    let mut ran = false;
    // `command` holds the write ends of the pipe. Drop it, so that reading ends when the child
    // exits.
    drop(command);
    for text in BufReader::new(heard).lines().map_while(Result::ok) {
        println!("{text}");
        ran |= text == "running 1 test";
        line.take(&text);
    }
    let status = child.wait().map_err(at(path.display()))?;
    if !ran {
        return Err(Failure(format!(
            "{} has no test {}",
            net.executable, net.test
        )));
    }
    line.seconds = started.elapsed().as_secs();
    line.failed = !status.success();
    Ok(line)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(text: &str) -> Result<Asked, Failure> {
        let words: Vec<_> = text.split_whitespace().map(str::to_owned).collect();
        parsed(&words)
    }

    #[test]
    fn flags_and_names_are_told_apart_and_rubbish_is_refused() {
        let Ok(asked) = of("--seeds 5 --release simulation") else {
            panic!("valid arguments were rejected");
        };
        assert_eq!(asked.told.get("SEEDS").map(String::as_str), Some("5"));
        assert_eq!(asked.wanted, ["simulation"]);
        assert_eq!(asked.build, Build::Optimised);
        assert!(of("--seeds x").is_err() && of("--seeds").is_err() && of("paper").is_err());
    }
}

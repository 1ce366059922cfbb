//! `cargo xtask seeded-bugs [NAME …]`: checks that the test suites catch deliberately inserted
//! bugs.
//!
//! Enables one seeded bug at a time, runs its suites until one fails, and prints which suite caught
//! it and how long that took. The bugs are patched into a copy of the source, so the product never
//! contains them.

mod changes;
mod known_seeds;
mod list;
mod orders;
mod recovery;
mod runner;
mod tree;
mod verdict;

use std::time::Instant;

use known_seeds::KnownSeeds;
use list::SEEDED_BUGS;
use runner::Runner;
use verdict::{Verdict, judge};

use crate::setup;
use crate::shell::{Failure, log};

pub fn execute(arguments: &[String]) -> Result<(), Failure> {
    let is_known = |name: &String| SEEDED_BUGS.iter().any(|bug| bug.name == name);
    if let Some(name) = arguments.iter().find(|name| !is_known(name)) {
        return Err(Failure(format!("unknown seeded bug {name:?}")));
    }
    let build_env = setup::test_env()?;
    let directory = build_env.target_directory().join("canaries");
    let tree = tree::create(build_env.workspace(), &directory)?;
    let mut seeds = KnownSeeds::load(build_env.workspace())?;
    let build_env = build_env.for_workspace(tree, directory.join("target"));

    let bugs: Vec<_> = SEEDED_BUGS
        .iter()
        .filter(|bug| arguments.is_empty() || arguments.iter().any(|name| name == bug.name))
        .collect();
    let logs = directory.join("logs");
    let mut runner = Runner::build(build_env, &bugs, &logs)?;
    let (mut table, mut uncaught) = (Vec::new(), Vec::new());
    for bug in &bugs {
        log(format!("seeded bug: {}", bug.name));
        #[expect(clippy::disallowed_methods, reason = "the duration is only printed")]
        let started = Instant::now();
        let mut is_caught = false;
        for detector in bug.detectors {
            let known_seed = seeds.get(detector.test, bug.name);
            let verdict = judge(bug.name, detector, known_seed, |run, enabled| {
                runner.execute(run, enabled)
            })?;
            is_caught = matches!(verdict, Verdict::Caught(..));
            let (label, message) = match verdict {
                Verdict::Caught(message, seed) => {
                    // Only the simulation fails again on the same seed.
                    if let Some(seed) = seed
                        && detector.executable == "simulation"
                    {
                        seeds.record(detector.test, bug.name, seed)?;
                    }
                    (detector.executable, message)
                }
                Verdict::Missed => ("NOT CAUGHT", detector.test.to_owned()),
                Verdict::Inconclusive(reason) => ("INCONCLUSIVE", reason),
            };
            let seconds = started.elapsed().as_secs();
            let row = format!("{:<28} {label:<14} {seconds:>4} s  {message}", bug.name);
            log(&row);
            table.push(row);
            if is_caught {
                break;
            }
        }
        if !is_caught {
            uncaught.push(bug.name);
        }
    }
    println!("{}", table.join("\n"));
    println!("{} of {} caught", bugs.len() - uncaught.len(), bugs.len());
    if uncaught.is_empty() {
        return Ok(());
    }
    Err(Failure(format!(
        "not every bug was caught; read the logs in {}, then run `cargo xtask seeded-bugs {}`",
        logs.display(),
        uncaught.join(" ")
    )))
}

//! `cargo xtask test`: format, lints, then every test, and a count per net.
//! Environment `NEXTEST_PROFILE` chooses the nextest profile; with `ci`, which begins with nothing, lints come with the
//! build of the tests, and what needs a compilation of its own is left out: clusters that can be replayed.

use std::process::Command;

use crate::executables::{Seeds, replayed};
use crate::setup::{FEATURES, Ready};
use crate::step::{Failure, cargo, run, say, succeeds};
use crate::{aegis, counts, setup};

pub fn verb(arguments: &[String]) -> Result<(), Failure> {
    if let Some(argument) = arguments.first() {
        return Err(Failure(format!(
            "test runs everything and takes no arguments, not {argument:?}"
        )));
    }
    let is_ci = std::env::var_os("NEXTEST_PROFILE").is_some_and(|profile| profile == "ci");
    let ready = match is_ci {
        true => setup::ready_after(formatted)?.linting_builds(),
        false => setup::ready_after(lints)?,
    };
    let servers = aegis::servers(&ready)?;
    if !has_nextest() {
        say(
            "without nextest hung tests are not ended, groups do not hold, and nothing is counted per net",
        );
        return run(ready
            .cargo()
            .env(aegis::VARIABLE, servers)
            .args(["test", "--workspace", "--all-targets"])
            .args(FEATURES));
    }
    let replay = match is_ci {
        true => Ok(()),
        false => replay(&ready),
    };
    let report = counts::Report::expected(ready.workspace());
    report.forget();
    let outcome = run(ready
        .cargo()
        .env(aegis::VARIABLE, servers)
        .args(["nextest", "run", "--workspace", "--no-fail-fast"])
        .args(FEATURES));
    // The counts of a failed run are wanted too; its failure is the answer all the same.
    let counted = report.print(&mut listing(&ready));
    outcome.and(counted).and(replay)
}

/// A few seeds of the clusters that can be replayed, and that they can be: nextest builds none of them.
fn replay(ready: &Ready) -> Result<(), Failure> {
    say("the clusters that can be replayed are compiled apart");
    let path = replayed(ready, Seeds::Few)?;
    run(Command::new(path)
        .arg("--nocapture")
        .env("SEEDS", "12")
        .current_dir(ready.workspace()))
}

fn formatted(ready: &Ready) -> Result<(), Failure> {
    run(ready.cargo().args(["fmt", "--all", "--check"]))
}

fn lints(ready: &Ready) -> Result<(), Failure> {
    formatted(ready)?;
    run(ready
        .cargo()
        .args(["clippy", "--workspace", "--all-targets"])
        .args(FEATURES)
        .args(["--", "-D", "warnings"]))?;
    // As it is released: only here does rustc name what nobody uses.
    run(ready
        .cargo()
        .args(["clippy", "--package", "aegis-updates", "--lib", "--bins"])
        .args(["--", "-D", "warnings"]))
}

fn listing(ready: &Ready) -> Command {
    let mut command = ready.cargo();
    command
        .args(["nextest", "list", "--workspace", "--message-format", "json"])
        .args(FEATURES);
    command
}

fn has_nextest() -> bool {
    if succeeds(cargo().args(["nextest", "--version"])) {
        return true;
    }
    match run(cargo().args(["install", "--locked", "cargo-nextest"])) {
        Ok(()) => true,
        Err(failure) => {
            say(format!("{failure}; falling back to cargo test"));
            false
        }
    }
}

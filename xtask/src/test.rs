//! `cargo xtask test`: checks formatting and lints, runs every test, and prints counts per suite.
//!
//! `NEXTEST_PROFILE` selects the nextest profile. CI starts without a build cache, so with the `ci`
//! profile the lints run as part of the test build, and the replay suite, which needs its own
//! build, is omitted.

use std::process::Command;

use crate::executables::{Seeds, replayed};
use crate::setup::{FEATURES, Ready};
use crate::step::{Failure, cargo, run, say, succeeds};
use crate::{aegis, counts, setup};

pub fn verb(arguments: &[String]) -> Result<(), Failure> {
    if let Some(argument) = arguments.first() {
        return Err(Failure(format!(
            "test takes no arguments, got {argument:?}"
        )));
    }
    let is_ci = std::env::var_os("NEXTEST_PROFILE").is_some_and(|profile| profile == "ci");
    let ready = if is_ci {
        setup::ready_after(formatted)?.linting_builds()
    } else {
        setup::ready_after(lints)?
    };
    let servers = aegis::servers(&ready)?;
    if !has_nextest() {
        say("nextest is unavailable, so there are no timeouts, test groups or counts per suite");
        return run(ready
            .cargo()
            .env(aegis::VARIABLE, servers)
            .args(["test", "--workspace", "--all-targets"])
            .args(FEATURES));
    }
    let replay = if is_ci { Ok(()) } else { replay(&ready) };
    let report = counts::Report::expected(ready.workspace());
    report.forget();
    let outcome = run(ready
        .cargo()
        .env(aegis::VARIABLE, servers)
        .args(["nextest", "run", "--workspace", "--no-fail-fast"])
        .args(FEATURES));
    // Print the counts even if tests failed. The test failure is still the error that is returned.
    let counted = report.print(&mut listing(&ready));
    outcome.and(counted).and(replay)
}

/// Runs the replay suite with a few seeds, including its determinism check. Nextest does not build
/// this suite.
fn replay(ready: &Ready) -> Result<(), Failure> {
    say("building the replay suite in its own target directory");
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
    // Lint again without the `testing` feature. Only this configuration reveals dead code.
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

/// Returns true if nextest is available, installing it if necessary.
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

//! `cargo xtask test --release [PART …]`: runs every correctness test, including the ignored ones.

use std::panic::resume_unwind;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread;
use std::time::Instant;

use crate::selection::parts::{Lane, PARTS, Part};
use crate::shell::{Failure, cargo, log, stream_lines};
use crate::{databases, executables, lab_setup, packages, released};

struct Outcome {
    name: &'static str,
    has_failed: bool,
    /// Each command with its test counts, result and duration.
    report: Vec<String>,
}

/// Runs the selected parts, or all of them. A failure does not stop the later commands.
pub fn execute(selected: &[&str]) -> Result<(), Failure> {
    let names: Vec<_> = PARTS.iter().map(|part| part.name).collect();
    if let Some(unknown) = selected.iter().find(|name| !names.contains(name)) {
        let names = names.join(", ");
        return Err(Failure(format!(
            "unknown part {unknown:?}; available parts: {names}"
        )));
    }
    let is_selected = |name: &str| selected.is_empty() || selected.contains(&name);
    if selected != ["deny"] {
        super::prepare_real_level()?;
    }
    if is_selected("deny") {
        packages::install_cargo_tool("deny", "0.22.3")?;
    }
    let parts: Vec<_> = PARTS.iter().filter(|part| is_selected(part.name)).collect();
    let mut outcomes = run_lane(&parts, Lane::Alone, None);
    let built = build_for_lanes(&parts);
    if let Ok(package) = &built {
        let (parts, package) = (&parts, package.as_deref());
        thread::scope(|scope| {
            let lanes = [Lane::Lab, Lane::Databases, Lane::Faults, Lane::Rounds];
            for lane in lanes.map(|lane| scope.spawn(move || run_lane(parts, lane, package))) {
                outcomes.extend(lane.join().unwrap_or_else(|panic| resume_unwind(panic)));
            }
        });
    }
    for outcome in &outcomes {
        println!("{}", outcome.report.join("\n"));
    }
    built?;
    let failed = outcomes.iter().filter(|outcome| outcome.has_failed);
    let failed: Vec<_> = failed.map(|outcome| outcome.name).collect();
    if failed.is_empty() {
        return Ok(());
    }
    Err(Failure(format!(
        "to repeat the failed parts, run `cargo xtask test --release {}`",
        failed.join(" ")
    )))
}

/// Builds and installs what the concurrent parts need, so that no compiler runs beside their
/// daemons. Returns the package, if a part needs it.
fn build_for_lanes(parts: &[&Part]) -> Result<Option<PathBuf>, Failure> {
    if parts.iter().all(|part| part.lane == Lane::Alone) {
        return Ok(None);
    }
    let has_lane = |lane| parts.iter().any(|part| part.lane == lane);
    let build_env = super::real_env()?;
    executables::build_tests(&build_env)?;
    if has_lane(Lane::Databases) {
        databases::ensure_installed()?;
    }
    if parts.iter().any(|part| part.name == "upgrade") {
        released::build(&build_env, released::PREVIOUS)?;
    }
    let upgrades_package = |part: &&Part| matches!(part.name, "package-upgrade" | "ansible");
    if parts.iter().any(upgrades_package) {
        released::package(&build_env, released::PREVIOUS)?;
    }
    has_lane(Lane::Lab)
        .then(|| lab_setup::package_to_test(&build_env))
        .transpose()
}

fn run_lane(parts: &[&Part], lane: Lane, package: Option<&Path>) -> Vec<Outcome> {
    let parts = parts.iter().filter(|part| part.lane == lane);
    parts.map(|part| run_part(part, package)).collect()
}

fn run_part(part: &Part, package: Option<&Path>) -> Outcome {
    let name = part.name;
    let (mut report, mut has_failed) = (Vec::new(), false);
    for arguments in part.commands() {
        log(format!("part {name}: cargo {arguments}"));
        report.push(format!("{name}: cargo {arguments}"));
        let mut command = cargo();
        command.args(arguments.split(' '));
        if part.lane != Lane::Alone {
            // Each concurrent lane runs one cluster at a time.
            command.env("JOBS", "1").env("RUST_TEST_THREADS", "1");
        }
        command.envs(package.map(|path| ("PACKAGE", path)));
        #[expect(clippy::disallowed_methods, reason = "the duration is only printed")]
        let started = Instant::now();
        let result = run_and_count(name, command, &mut report);
        let seconds = started.elapsed().as_secs();
        has_failed |= result.is_err();
        report.push(match result {
            Ok(()) => format!("  ok after {seconds} s"),
            Err(failure) => format!("  FAILED after {seconds} s: {failure}"),
        });
    }
    Outcome {
        name,
        has_failed,
        report,
    }
}

/// Runs a command, echoes its output and adds its test counts to `report`.
fn run_and_count(name: &str, command: Command, report: &mut Vec<String>) -> Result<(), Failure> {
    let status = stream_lines(command, |line| {
        println!("{name} | {line}");
        let line = line.trim_start();
        if line.starts_with("test result: ") || line.starts_with("Summary [") {
            report.push(format!("  {line}"));
        }
    })?;
    if !status.success() {
        return Err(Failure(status.to_string()));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn command_reports_its_status_and_counts() {
        let mut report = Vec::new();
        let mut passes = |script| {
            let mut command = Command::new("sh");
            command.args(["-c", script]);
            run_and_count("part", command, &mut report).is_ok()
        };
        assert!(passes("echo 'test result: ok'"));
        assert!(!passes("exit 1"));
        assert_eq!(report, ["  test result: ok"]);
    }

    #[test]
    fn unknown_part_is_rejected() {
        assert!(execute(&["lba"]).unwrap_err().0.contains("available parts"));
    }
}

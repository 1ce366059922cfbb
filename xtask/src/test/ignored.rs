//! Checks that some level runs every ignored test.

use serde_json::Value;

use super::parts::{LONG_SEARCHES, PARTS};
use crate::setup::BuildEnv;
use crate::shell::{Failure, capture_stdout, error_at};
use crate::{crash_matrix, lab, released, suites};

/// Ignored tests that belong to no part, as (binary, test). A name that ends with `::` is a module.
const MEASUREMENTS_AND_TOOLS: &[(&str, &str)] = &[
    // Measurements.
    ("api", "growth::"),
    ("api", "watchers::watchers"),
    ("cluster", "measure::"),
    ("e2e", "measure::"),
    ("e2e", "real_aegis::rehearsal_cost::"),
    ("e2e", "real_aegis::rotation_time::"),
    // Tools that write files.
    ("api", "screenshots::"),
    ("compat", "record::record_fixture"),
    ("interfaces", "record"),
    ("simulation", "stored_text::record::record_fixture"),
    // Child processes of other tests.
    ("crash", "syscalls::child_body"),
    ("e2e", "rounds::data::isolated_round"),
    ("e2e", "rounds::habits::isolated_round"),
    ("e2e", "rounds::hosts::isolated_round"),
    ("e2e", "rounds::quorum::isolated_round"),
    ("e2e", "rounds::under_load::isolated_round"),
    ("group", "crash::child"),
    ("host", "managers::below_systemd"),
    ("host", "test_host::daemon_body"),
    ("host", "test_host::supervisor_body"),
    ("library", "live_cluster::child"),
    ("library", "rollouts::child"),
    ("library", "snapshot_approvals::every_voter_approves"),
    ("library", "snapshot_approvals::proposal_is_refused"),
    ("library", "snapshot_approvals::queued_proposal_expires"),
];

/// Checks the ignored tests that nextest's `real` profile omits.
pub fn check(build_env: &BuildEnv) -> Result<(), Failure> {
    let listing = capture_stdout(
        build_env
            .test_cargo()
            .args(["nextest", "list", "--profile=real", "--run-ignored=only"])
            .arg("--message-format=json"),
    )?;
    let listing: Value = serde_json::from_str(&listing).map_err(error_at("cargo nextest list"))?;
    let mut omitted = Vec::new();
    for (id, suite) in listing["rust-suites"].as_object().into_iter().flatten() {
        let binary = id.rsplit("::").next().unwrap_or(id);
        for (name, case) in suite["testcases"].as_object().into_iter().flatten() {
            if case["ignored"] == true && case["filter-match"]["status"] != "matches" {
                omitted.push((binary, name.as_str()));
            }
        }
    }
    if omitted.is_empty() {
        return Err(Failure(
            "cannot find the ignored tests in nextest's listing".to_owned(),
        ));
    }
    check_ignored(&omitted)
}

/// Fails if an ignored test, given as (binary, test), is neither in a part nor a measurement or tool.
fn check_ignored(ignored: &[(&str, &str)]) -> Result<(), Failure> {
    let mut unassigned = Vec::new();
    for &(binary, test) in ignored {
        let is_declared = MEASUREMENTS_AND_TOOLS
            .iter()
            .any(|&(declared, name)| declared == binary && suites::selects(name, test));
        if !is_declared && !commands().any(|command| runs_test(command, binary, test)) {
            unassigned.push(format!("{binary} {test}"));
        }
    }
    if unassigned.is_empty() {
        return Ok(());
    }
    Err(Failure(format!(
        "no level runs these ignored tests. Add them to a part, or to MEASUREMENTS_AND_TOOLS in {}:\n{}",
        file!(),
        unassigned.join("\n")
    )))
}

fn commands() -> impl Iterator<Item = &'static str> {
    PARTS.iter().flat_map(|part| part.commands).copied()
}

/// Returns true if a part's command runs the ignored test.
fn runs_test(command: &str, binary: &str, test: &str) -> bool {
    match command.split(' ').collect::<Vec<_>>()[..] {
        ["xtask", "suites", ref names @ ..] => suites::runs_test(names, binary, test),
        ["xtask", "upgrade"] => released::UPGRADES
            .iter()
            .any(|&(_, upgraded, filter)| upgraded == binary && test.contains(filter)),
        ["xtask", "lab", "setups"] => binary == "e2e" && test.contains(lab::SETUP_TESTS),
        ["xtask", "lab", "upgrade"] => binary == "e2e" && test.contains(lab::UPGRADE_TESTS),
        ["xtask", "lab", _, "--data"] => binary == "e2e" && test.contains(lab::DATA_TESTS),
        ["xtask", "crash-matrix"] => binary == "e2e" && test == crash_matrix::TEST,
        ["xtask", "real-aegis"] => test.ends_with("::good_and_bad_releases_fail_no_request"),
        _ => command == LONG_SEARCHES && binary == "simulation",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ignored_test_needs_a_part_or_a_declaration() {
        check_ignored(&[
            ("e2e", "profiles::new"),
            ("e2e", "host_setups::new"),
            ("compat", "live_migration::new"),
            ("interfaces", "record"),
            ("simulation", "explorer::new"),
        ])
        .unwrap();
        // The last one is in a suite that no part runs.
        for (binary, test) in [
            ("host", "profiles::new"),
            ("interfaces", "records"),
            ("e2e", "namespaces::cuts"),
        ] {
            let failure = check_ignored(&[(binary, test)]).unwrap_err();
            assert!(failure.0.ends_with(test), "{failure}");
        }
    }
}

//! `cargo xtask test --release [PART …]`: runs every correctness test, including the ignored ones.

use std::io::{BufRead, BufReader};
use std::process::Command;

use crate::shell::{Failure, cargo, error_at, format_command, log};
use crate::{counts, crash_matrix, lab, packages, released, suites};

/// Each part's name and its cargo commands.
const PARTS: &[(&str, &[&str])] = &[
    ("deny", &["deny check bans licenses sources"]),
    ("real", &["xtask test --real"]),
    ("upgrade", &["xtask upgrade"]),
    (
        "aegis",
        &[
            "xtask real-aegis",
            "xtask real-aegis --rounds 4",
            "xtask suites aegis-roll aegis-interrupted aegis-quorum-loss",
        ],
    ),
    ("profiles", &["xtask suites profiles"]),
    (
        "rounds",
        &["xtask suites --rounds 10 data-rounds good-rolls quorum-rounds"],
    ),
    ("setups", &["xtask lab setups"]),
    (
        "systemd",
        &[
            "xtask lab systemd",
            "xtask lab systemd --aegis",
            "xtask lab systemd --data",
        ],
    ),
    (
        "pm2",
        &[
            "xtask lab pm2",
            "xtask lab pm2 --aegis",
            "xtask lab pm2 --data",
        ],
    ),
    ("ansible", &["xtask lab ansible"]),
    ("disks", &["xtask suites power-cuts member-disk"]),
    ("restores", &["xtask suites cluster-restores"]),
    ("replay", &["xtask suites replay replay-determinism"]),
    ("endurance", &["xtask suites week window-hours endurance"]),
    ("crash-matrix", &["xtask crash-matrix"]),
    ("seeded-bugs", &["xtask seeded-bugs"]),
];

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
    ("e2e", "rounds::quorum::isolated_round"),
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

/// Runs the selected parts, or all of them. A failure does not stop the later commands.
pub fn execute(selected: &[&str]) -> Result<(), Failure> {
    let names: Vec<_> = PARTS.iter().map(|(name, _)| *name).collect();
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
        packages::install_cargo_tool("deny")?;
    }
    let (mut report, mut failed) = (Vec::new(), Vec::new());
    for (name, commands) in PARTS.iter().filter(|(name, _)| is_selected(name)) {
        for arguments in *commands {
            log(format!("part {name}: cargo {arguments}"));
            report.push(format!("{name}: cargo {arguments}"));
            let mut command = cargo();
            command.args(arguments.split(' '));
            match run_without_skips(command, &mut report) {
                Ok(()) => report.push("  ok".to_owned()),
                Err(failure) => {
                    report.push(format!("  FAILED: {failure}"));
                    failed.push(*name);
                }
            }
        }
    }
    println!("{}", report.join("\n"));
    if failed.is_empty() {
        return Ok(());
    }
    failed.dedup();
    Err(Failure(format!(
        "to repeat the failed parts, run `cargo xtask test --release {}`",
        failed.join(" ")
    )))
}

/// Runs a command, echoes its output and adds its test counts to `report`. Fails if a test skips.
fn run_without_skips(mut command: Command, report: &mut Vec<String>) -> Result<(), Failure> {
    let text = format_command(&command);
    let (reader, writer) = std::io::pipe().map_err(error_at("a pipe"))?;
    command.stdout(writer.try_clone().map_err(error_at("a pipe"))?);
    let mut child = command.stderr(writer).spawn().map_err(error_at(&text))?;
    // `command` holds the write ends of the pipe, which would keep it open.
    drop(command);
    let mut skips = Vec::new();
    for line in BufReader::new(reader).split(b'\n').map_while(Result::ok) {
        let line = String::from_utf8_lossy(&line);
        println!("| {line}");
        skips.extend(counts::skip_reasons(&line).map(str::to_owned));
        let line = line.trim_start();
        if line.starts_with("test result: ") || line.starts_with("Summary [") {
            report.push(format!("  {line}"));
        }
    }
    let status = child.wait().map_err(error_at(&text))?;
    if !status.success() {
        return Err(Failure(status.to_string()));
    }
    if !skips.is_empty() {
        return Err(Failure(format!("tests did not run: {}", skips.join("; "))));
    }
    Ok(())
}

/// Fails if an ignored test, given as (binary, test), is neither in a part nor a measurement or tool.
pub fn check_ignored(ignored: &[(&str, &str)]) -> Result<(), Failure> {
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
        "no level runs these ignored tests. Add them to PARTS or MEASUREMENTS_AND_TOOLS in {}:\n{}",
        file!(),
        unassigned.join("\n")
    )))
}

fn commands() -> impl Iterator<Item = &'static str> {
    PARTS.iter().flat_map(|(_, commands)| *commands).copied()
}

/// Returns true if a part's command runs the ignored test.
fn runs_test(command: &str, binary: &str, test: &str) -> bool {
    match command.split(' ').collect::<Vec<_>>()[..] {
        ["xtask", "suites", ref names @ ..] => suites::runs_test(names, binary, test),
        ["xtask", "upgrade"] => released::UPGRADES
            .iter()
            .any(|&(_, upgraded, filter)| upgraded == binary && test.contains(filter)),
        ["xtask", "lab", "setups"] => binary == "e2e" && test.contains(lab::SETUP_TESTS),
        ["xtask", "lab", _, "--data"] => binary == "e2e" && test.contains(lab::DATA_TESTS),
        ["xtask", "crash-matrix"] => binary == "e2e" && test == crash_matrix::TEST,
        ["xtask", "real-aegis"] => test.ends_with("::good_and_bad_releases_fail_no_request"),
        ["xtask", "real-aegis", "--rounds", _] => {
            test.ends_with("::repeated_rolls_survive_leader_kills")
        }
        _ => false,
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
        ])
        .unwrap();
        // The last one is in a suite that no part runs.
        for (binary, test) in [
            ("host", "profiles::new"),
            ("interfaces", "records"),
            ("e2e", "rounds::rounds"),
        ] {
            let failure = check_ignored(&[(binary, test)]).unwrap_err();
            assert!(failure.0.ends_with(test), "{failure}");
        }
    }

    #[test]
    fn command_fails_if_a_test_skips_or_fails() {
        let mut report = Vec::new();
        let mut passes = |script| {
            let mut command = Command::new("sh");
            command.args(["-c", script]);
            run_without_skips(command, &mut report).is_ok()
        };
        assert!(passes("echo 'test result: ok'"));
        assert!(!passes("echo 'skipped: needs root' >&2"));
        assert!(!passes("exit 1"));
        assert_eq!(report, ["  test result: ok"]);
    }

    #[test]
    fn unknown_part_is_rejected() {
        assert!(execute(&["lba"]).unwrap_err().0.contains("available parts"));
    }
}

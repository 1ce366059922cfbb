//! Tests `node backup` and `node restore` with the package and the real Aegis. The cases are in
//! `tests/lab/backups.sh`, which also runs without a build.

use std::process::Command;

use super::{NEW, OLD, prebuilt_server};

const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/lab/backups.sh");

/// Runs a case with its parameters. Each lab needs its own network, because its addresses are fixed.
fn run(case: &str) {
    let status = Command::new("unshare")
        .args(["--net", "--mount", "bash", SCRIPT])
        .arg(std::env::var("PACKAGE").expect("run this with `cargo xtask test --real`"))
        .args([OLD, NEW].map(|version| prebuilt_server(version).path))
        .args(case.split(' '))
        .status()
        .unwrap();
    assert!(status.success(), "`{case}` failed with {status}");
}

#[test]
#[ignore = "needs the package and root: cargo xtask test --real"]
fn archive_restores_on_a_new_host_under_systemd_with_users() {
    run("drill systemd users 1 0");
}

#[test]
#[ignore = "needs the package and root: cargo xtask test --real"]
fn archive_restores_on_a_new_host_under_pm2_without_users() {
    run("drill pm2 no-users 1 0 old");
}

#[test]
#[ignore = "needs the package and root: cargo xtask test --real"]
fn dead_host_is_replaced_in_four_commands() {
    run("replacement");
}

#[test]
#[ignore = "needs the package and root: cargo xtask test --real"]
fn failed_backup_leaves_nothing() {
    run("faults backup");
}

#[test]
#[ignore = "needs the package and root: cargo xtask test --real"]
fn failed_restore_loses_nothing() {
    run("faults restore");
}

mod long {
    use super::run;

    #[test]
    #[ignore = "needs the package and root: cargo xtask suites backups"]
    fn thirty_archives_restore_on_new_hosts() {
        run("drills");
    }

    #[test]
    #[ignore = "needs the package and root: cargo xtask suites backups"]
    fn replacement_takes_over_the_name_and_address() {
        run("replacement old-address");
    }

    #[test]
    #[ignore = "needs the package and root: cargo xtask suites backups"]
    fn clients_wait_for_the_copy_of_a_busy_file() {
        run("busy");
    }

    #[test]
    #[ignore = "needs the package and root: cargo xtask suites backups"]
    fn restore_waits_for_a_node_that_loads_slowly() {
        run("faults slow");
    }

    #[test]
    #[ignore = "needs the package and root: cargo xtask suites backups"]
    fn node_without_files_or_a_readable_vault_is_refused() {
        run("faults access");
    }

    #[test]
    #[ignore = "needs the package and root: cargo xtask suites backups"]
    fn archive_of_a_newer_version_needs_the_printed_roll() {
        run("faults version");
    }

    #[test]
    #[ignore = "needs the package and root: cargo xtask suites backups"]
    fn backup_gives_way_to_running_plans() {
        run("faults plans");
    }
}

#[test]
#[ignore = "a measurement: cargo xtask measure backup"]
fn measure() {
    let megabytes = std::env::var("MEGABYTES").unwrap_or_else(|_| "300".to_owned());
    run(&format!("cost {megabytes}"));
}

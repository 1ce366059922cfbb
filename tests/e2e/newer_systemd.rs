//! Rolls on systemd 257, whose automatic restart tests no conditions, and whose `NeedDaemonReload` is
//! shared by all units.
//!
//! The steps are in `tests/lab/newer_systemd.sh`.

use std::path::Path;
use std::time::Duration;

use crate::host_setups::host::Host;
use crate::rounds::harness::isolation;

const TEST_TIMEOUT: Duration = Duration::from_secs(300);

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the package and root: cargo xtask test --real"]
async fn own_signal_fails_no_start_in_a_roll_and_its_rollback() {
    let test = "own_signal_fails_no_start_in_a_roll_and_its_rollback";
    run(test, "own_signal").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the package and root: cargo xtask test --real"]
async fn wrapper_does_not_run_during_the_start_lock() {
    run("wrapper_does_not_run_during_the_start_lock", "wrapped").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the package and root: cargo xtask test --real"]
async fn start_script_cannot_unlock_a_private_copy() {
    run("start_script_cannot_unlock_a_private_copy", "private_copy").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the package and root: cargo xtask test --real"]
async fn only_the_units_own_edit_needs_a_reload() {
    let test = "only_the_units_own_edit_needs_a_reload";
    run(test, "other_unit_enabled").await;
}

async fn run(test: &str, steps: &str) {
    let test = format!("newer_systemd::{test}");
    let systemd = std::env::var("TESTED_SYSTEMD").expect("`cargo xtask test --real` unpacks it");
    let variables = [("LAB_SYSTEMD", systemd.as_str())];
    // Each lab needs its own network, because its addresses are fixed.
    let directory = isolation::rerun(&test, TEST_TIMEOUT, &variables).await;
    if directory.is_none() {
        return;
    }
    let host = Host::boot();
    let version = host.run("systemctl show --value -p Version");
    assert!(version.starts_with("257"), "{version}");
    let scripts = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/lab");
    for name in ["wrappers.sh", "newer_systemd.sh"] {
        host.copy(&scripts.join(name), &format!("/opt/{name}"));
    }
    host.run(&format!(
        ". /opt/wrappers.sh; . /opt/newer_systemd.sh; prepare; {steps}"
    ));
}

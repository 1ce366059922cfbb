//! Tests what clients and peers see when the package updates nodes that have no load balancer. The
//! scripts are `tests/lab/no_balancer.sh` and `tests/lab/second_addresses.sh`.
//!
//! No client retries, and no acknowledged write may be lost. In the roll and the rollback, only a
//! pool without pauses may have failed requests.

use std::fs;
use std::path::Path;
use std::process::Command;

use super::one_host::layout::{Layout, Manager};
use super::{NEW, OLD, prebuilt_server};
use crate::rounds::data::releases::with_hook;

const SCRIPTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/lab");

#[test]
#[ignore = "needs the package and root: cargo xtask lab setups"]
fn host_setups_direct_clients_wait_under_pm2() {
    let machine = Layout::boot_with_operator(Manager::Pm2, None);
    machine.load("no_balancer.sh");
    let host = &machine.host;
    for name in ["clients.py", "fetch.mjs"] {
        host.copy(&Path::new(SCRIPTS).join(name), &format!("/opt/{name}"));
    }
    // This release starts only in a rehearsal, which has no network interface.
    let binary = fs::read(prebuilt_server(NEW).path).unwrap();
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, with_hook(&binary, "! grep -q eth0 /proc/net/dev")).unwrap();
    host.copy(file.path(), "/releases/crashes");
    machine.run("update_under_clients");
}

#[test]
#[ignore = "needs the package and root: cargo xtask lab setups"]
fn host_setups_second_addresses_behind_ufw_keep_equal_rows() {
    let status = Command::new("bash")
        .arg(Path::new(SCRIPTS).join("second_addresses.sh"))
        .arg(std::env::var("PACKAGE").expect("run this with `cargo xtask lab setups`"))
        .args([OLD, NEW].map(|version| prebuilt_server(version).path))
        .arg(NEW)
        .status()
        .unwrap();
    assert!(status.success(), "the script failed with {status}");
}

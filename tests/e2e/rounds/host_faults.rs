//! Host-level faults that the tests inject into one daemon during a rolling update: slow disk
//! syncs, a read-only data directory, and clock jumps.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use aegis_updates_testbed::support::prerequisites::{require_program, require_root};
use aegis_updates_testbed::support::programs::Mount;
use aegis_updates_testbed::support::strace::Strace;
use tokio::time::sleep;

use super::fault_cluster::FaultCluster;
use super::faults::wait_for_api;
use super::script::FaultKind;

/// The strace option that delays each sync by 1.5 s.
const SYNC_DELAY_OPTION: &str = "inject=fsync,fdatasync:delay_enter=1500000";
const STALL_TIME: Duration = Duration::from_millis(7_000);
const MOUNT_TRIES_MAX: u32 = 50;
const READ_ONLY_TIME: Duration = Duration::from_millis(4_000);
/// Clock offsets in seconds: an hour and ten years in both directions. The last restores the real
/// time.
const JUMPS: [&str; 5] = ["+3600", "-3600", "+315360000", "-315360000", "+0"];
const JUMP_INTERVAL: Duration = Duration::from_millis(2_000);
pub const FAKETIME: &str = "/usr/lib/x86_64-linux-gnu/faketime/libfaketime.so.1";

/// Panics if this machine lacks the tool or privilege that the fault needs.
pub fn require_prerequisites(fault: FaultKind) {
    match fault {
        FaultKind::Stall => require_program("strace"),
        FaultKind::ReadOnly => require_root(),
        FaultKind::Clock => assert!(Path::new(FAKETIME).exists(), "this test needs libfaketime"),
        _ => {}
    }
}

/// Delays every sync of the daemon for a while.
pub async fn stall_syncs(test_cluster: &FaultCluster, name: &str) {
    let host = test_cluster.cluster.host(name).unwrap();
    let Some(pid) = host.daemon_pid() else {
        return;
    };
    let log = host.directory.join("stall");
    let arguments = ["-e", "trace=fsync,fdatasync", "-e", SYNC_DELAY_OPTION];
    let strace = Strace::attach(pid, &arguments, &log).await;
    sleep(STALL_TIME).await;
    strace.detach().await;
}

/// Mounts a directory over itself, read-only.
///
/// Retries, because the read-only remount fails if a file was opened for writing after the bind
/// mount.
fn mount_read_only(directory: &Path) -> Result<Mount, String> {
    let path = directory.to_str().unwrap();
    let mut tries = 0;
    loop {
        mount(&["--bind", path, path])?;
        let guard = Mount(directory.to_owned());
        tries += 1;
        match mount(&["-o", "remount,ro,bind", path]) {
            Ok(()) => return Ok(guard),
            Err(why) if tries == MOUNT_TRIES_MAX => return Err(why),
            Err(_) => {}
        }
    }
}

fn mount(arguments: &[&str]) -> Result<(), String> {
    let output = Command::new("mount").args(arguments).output();
    let output = output.map_err(|why| why.to_string())?;
    if output.status.success() {
        return Ok(());
    }
    let stderr = String::from_utf8_lossy(&output.stderr);
    Err(format!("mount {arguments:?}: {stderr}"))
}

/// Makes the daemon's data directory read-only for a while. The daemon can still write to files
/// that are already open. If it exits on a failed write, it is restarted once the directory is
/// writable again.
pub async fn make_read_only(test_cluster: &mut FaultCluster, name: &str) -> Result<(), String> {
    let data = test_cluster.cluster.path(name, "updater");
    let guard = mount_read_only(&data)?;
    sleep(READ_ONLY_TIME).await;
    drop(guard);
    test_cluster.restart_exited().await;
    wait_for_api(test_cluster, name).await
}

/// Runs the daemon under libfaketime, and makes its wall clock jump several times.
pub async fn jump_clock(test_cluster: &mut FaultCluster, name: &str) -> Result<(), String> {
    // libfaketime rereads the clock offset from this file.
    let offset = test_cluster.cluster.path(name, "offset");
    let jump = |to: &str| fs::write(&offset, to).unwrap();
    jump("+0");
    test_cluster.kill(name).await;
    let environment = [
        ("LD_PRELOAD", FAKETIME.to_owned()),
        ("FAKETIME_TIMESTAMP_FILE", offset.display().to_string()),
        ("FAKETIME_NO_CACHE", "1".to_owned()),
        ("FAKETIME_DONT_FAKE_MONOTONIC", "1".to_owned()),
    ];
    test_cluster.start_with(name, &environment).await;
    wait_for_api(test_cluster, name).await?;
    for offset in JUMPS {
        jump(offset);
        sleep(JUMP_INTERVAL).await;
    }
    test_cluster.restart_exited().await;
    wait_for_api(test_cluster, name).await?;
    // Restart the daemon without libfaketime.
    test_cluster.kill(name).await;
    test_cluster.start(name).await;
    wait_for_api(test_cluster, name).await
}

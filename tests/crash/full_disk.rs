//! Runs an update on disks of every size from "nothing fits" to "everything fits". The old or the
//! new binary must be installed afterwards, and the update must succeed once there is space.
//!
//! The disk is a tmpfs mount, so the test needs root. `HostFiles` runs the daemon's file operations
//! on it, without a cluster.

use std::path::Path;

use aegis_updates_testbed::support::programs::Mount;
use aegis_updates_testbed::tally::Tally;
use tokio::runtime::Runtime;

use crate::host_files::{Baseline, HostFiles, Operation, release};

/// One page, which is the allocation unit of tmpfs.
const PAGE_SIZE: usize = 4096;

#[test]
#[ignore = "needs root and permission to mount: cargo xtask test --real"]
fn update_on_full_disk_is_atomic_and_resumes() {
    let mut tally = Tally::new("full-disk");
    let binary_size = release("new").len().div_ceil(PAGE_SIZE) * PAGE_SIZE;
    // An update needs space for the host's progress record and five binaries: the installed one,
    // the download source, the downloaded copy, the backup, and the copy prepared for the swap.
    for bytes in (2 * binary_size..7 * binary_size).step_by(PAGE_SIZE) {
        let outcome = run_case(bytes).map_err(|error| format!("with {bytes} bytes: {error}"));
        tally.record("enospc", outcome);
    }
    tally.finish();
}

/// Returns the outcome of the first attempt.
fn run_case(bytes: usize) -> Result<String, String> {
    let root = tempfile::tempdir().unwrap();
    // Start with a large disk so that the setup succeeds, and shrink it afterwards.
    let disk = Mount::tmpfs(root.path(), "size=64m");
    let host_files = HostFiles::create(root.path());
    let baseline = Baseline::capture(&host_files);
    disk.resize(bytes.max(used_bytes(root.path())));
    let url = format!("file://{}/origin/release", root.path().display());
    let runtime = Runtime::new().unwrap();
    let first_attempt = runtime.block_on(host_files.run(Operation::Update, &url));
    let installed = host_files.check_installed(&baseline)?;
    let outcome = match first_attempt {
        Ok(()) if installed == "new" => "fitted",
        Ok(()) => {
            return Err(format!(
                "success was reported, but {installed} is installed"
            ));
        }
        Err(_) => "refused",
    };
    // With enough space, a second attempt must succeed.
    disk.resize(64 << 20);
    runtime.block_on(host_files.run(Operation::Update, &url))?;
    match host_files.check_installed(&baseline)? {
        "new" => host_files.check_no_leftovers()?,
        other => {
            return Err(format!(
                "the {other} binary is installed although there is enough space"
            ));
        }
    }
    Ok(format!("{installed}-{outcome}"))
}

/// Returns the bytes in use. A mounted file system cannot be shrunk below this size.
fn used_bytes(mount_point: &Path) -> usize {
    let stats = rustix::fs::statvfs(mount_point).unwrap();
    usize::try_from((stats.f_blocks - stats.f_bfree) * stats.f_frsize).unwrap()
}

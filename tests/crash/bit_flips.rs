//! Flips one bit in a host's staged (downloaded) binary, its backup of the previous binary, or its
//! ledger. A corrupt binary must never be installed, and a file that can be downloaded or rebuilt
//! must be repaired.
//!
//! `HostFiles` runs the daemon's file operations for an update or rollback, without a cluster.

use std::fs;
use std::path::{Path, PathBuf};

use aegis_updates_testbed::tally::Tally;
use tokio::runtime::Runtime;

use crate::host_files::{Baseline, HostFiles, Operation, new_digest, old_digest};

/// The number of positions to test. They are spread evenly from the first byte to the last.
const POSITIONS: usize = 9;

/// The file to corrupt.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Victim {
    /// The staged binary, which is downloaded again.
    Staged,
    /// The only copy of the previous binary. The rollback fails and the new binary stays installed.
    Kept,
    /// The ledger, which its mirror replaces. If both are corrupt, the host must not act, because
    /// it would rely on an old or wrong ledger.
    Ledger,
}

#[test]
fn flipped_bit_is_detected_before_use() {
    let mut tally = Tally::new("bit-flips");
    for victim in [Victim::Staged, Victim::Kept, Victim::Ledger] {
        for position in 0..POSITIONS {
            let name = format!("{victim:?}");
            match run_case(victim, position) {
                Ok(installed) => tally.record(&name, Ok(installed.to_owned())),
                Err(error) => tally.record(&name, Err(format!("position {position}: {error}"))),
            }
        }
    }
    tally.finish();
}

/// Updates a new host, corrupts one file, and checks the next operation. Returns which binary is
/// installed at the end.
fn run_case(victim: Victim, position: usize) -> Result<&'static str, String> {
    let root = tempfile::tempdir().unwrap();
    let host_files = HostFiles::create(root.path());
    let baseline = Baseline::capture(&host_files);
    let url = format!("file://{}/origin/release", root.path().display());
    let runtime = Runtime::new().unwrap();
    runtime.block_on(host_files.run(Operation::Update, &url))?;
    match victim {
        Victim::Staged => {
            runtime.block_on(host_files.run(Operation::RollBack, &url))?;
            flip(
                &file(root.path(), "artifacts", &new_digest().to_string()),
                position,
            );
            runtime.block_on(host_files.run(Operation::Update, &url))?;
            expect_installed(&host_files, &baseline, "new")
        }
        Victim::Kept => {
            flip(
                &file(root.path(), "backups", &old_digest().to_string()),
                position,
            );
            expect_failure(runtime.block_on(host_files.run(Operation::RollBack, &url)))?;
            expect_installed(&host_files, &baseline, "new")
        }
        Victim::Ledger => {
            // One corrupt copy is repaired, but two make the operation fail.
            flip(&file(root.path(), "ledger", "ledger.json"), position);
            runtime.block_on(host_files.run(Operation::Update, &url))?;
            for name in ["ledger.json", "ledger.json.mirror"] {
                flip(&file(root.path(), "ledger", name), position);
            }
            expect_failure(runtime.block_on(host_files.run(Operation::RollBack, &url)))?;
            expect_installed(&host_files, &baseline, "new")
        }
    }
}

fn expect_failure(outcome: Result<(), String>) -> Result<(), String> {
    match outcome {
        Err(_) => Ok(()),
        Ok(()) => Err("the corruption was not detected".to_owned()),
    }
}

fn expect_installed(
    host_files: &HostFiles,
    baseline: &Baseline,
    expected: &'static str,
) -> Result<&'static str, String> {
    match host_files.check_installed(baseline)? {
        installed if installed == expected => Ok(installed),
        installed => Err(format!("{installed} is installed, not {expected}")),
    }
}

fn file(root: &Path, directory: &str, name: &str) -> PathBuf {
    root.join(directory).join(name)
}

fn flip(path: &Path, position: usize) {
    let mut bytes = fs::read(path).unwrap();
    let offset = (bytes.len() - 1) * position / (POSITIONS - 1);
    bytes[offset] ^= 1 << (position % 8);
    fs::write(path, bytes).unwrap();
}

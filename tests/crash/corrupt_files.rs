//! Starts a real daemon on corrupted files. It must either exit and name what it cannot read, or
//! recover and agree with the other members. Its database must keep running throughout. `FLIPS=n`
//! tests `n` positions in each file instead of one.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use aegis_updates_testbed::cluster::Cluster;
use aegis_updates_testbed::observer::Observer;
use aegis_updates_testbed::stage;
use aegis_updates_testbed::stage::WAIT_TIMEOUT;
use aegis_updates_testbed::support::wait::wait_for;

use crate::fail_points::control;
use crate::helpers::{host, leader};
use crate::tally::Tally;

/// The file to corrupt.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Victim {
    /// The host's durable record of its progress.
    Ledger,
    /// The member's identity file, `member.json`.
    Identity,
    /// The newest Raft snapshot.
    Image,
    /// The write-ahead log of the store.
    Wal,
    /// A table (SST) file of the store.
    Table,
}

const VICTIMS: [Victim; 5] = [
    Victim::Ledger,
    Victim::Identity,
    Victim::Image,
    Victim::Wal,
    Victim::Table,
];

#[tokio::test(flavor = "multi_thread")]
async fn daemon_reports_or_repairs_corrupt_files() {
    let flips: u64 = std::env::var("FLIPS").map_or(1, |text| text.parse().unwrap());
    let mut tally = Tally::new("damaged-host");
    let mut cluster = control::cluster().await;
    // The observer records every database process that runs.
    let observer = stage::observe(&cluster).await;
    let leader_name = leader(&cluster).await;
    let names = cluster.names();
    let name = names.into_iter().find(|name| *name != leader_name).unwrap();
    for flip in 0..flips {
        for victim in VICTIMS {
            let outcome = run_case(
                &mut cluster,
                &observer,
                &name,
                victim,
                (flip + 1, flips + 1),
            )
            .await;
            println!("{victim:?} {flip}: {outcome:?}");
            tally.record(&format!("{victim:?}"), outcome);
        }
    }
    tally.finish();
}

/// Stops a daemon, corrupts one of its files and starts it again. Returns "healed" if the daemon
/// recovered, and "refused" if it exited and named the file.
async fn run_case(
    cluster: &mut Cluster,
    observer: &Observer,
    name: &str,
    victim: Victim,
    position: (u64, u64),
) -> Result<String, String> {
    cluster.host_mut(name).unwrap().kill().await.unwrap();
    // Copy the data directory, so that it can be restored if the daemon refuses to start.
    let data_dir = host(cluster, name).directory.join("updater");
    let intact_copy = host(cluster, name).directory.join("updater.whole");
    let copied = Command::new("cp")
        .arg("-a")
        .arg(&data_dir)
        .arg(&intact_copy)
        .status();
    assert!(copied.unwrap().success());
    let Some(path) = file(&data_dir, victim) else {
        return Err("there is no such file".to_owned());
    };
    corrupt(&path, victim, position);
    let log = host(cluster, name).daemon_log();
    let log_offset = fs::read_to_string(&log).unwrap().len();
    let process_count = observer.observations().processes.len();
    cluster.start_daemon(name).unwrap();
    let exit = wait_for_response_or_exit(cluster, name).await;
    let log_text = fs::read_to_string(&log).unwrap().split_off(log_offset);
    let outcome = match exit {
        None => {
            control::wait_until_members_agree(cluster).await;
            "healed"
        }
        Some(exit_reason) if exit_reason.contains("signal") => {
            return Err(format!("{exit_reason}: {log_text}"));
        }
        // The daemon never ran on the corrupt files, so the intact copy is still up to date.
        Some(_) if log_text.contains(data_dir.to_str().unwrap()) => {
            fs::remove_dir_all(&data_dir).unwrap();
            fs::rename(&intact_copy, &data_dir).unwrap();
            cluster.start_daemon(name).unwrap();
            control::wait_until_members_agree(cluster).await;
            "refused"
        }
        Some(exit_reason) => {
            return Err(format!(
                "{exit_reason}, and the log does not name the corrupt file: {log_text}"
            ));
        }
    };
    let _ = fs::remove_dir_all(&intact_copy);
    if observer.observations().processes.len() != process_count {
        return Err("a database was started or stopped".to_owned());
    }
    Ok(outcome.to_owned())
}

/// Waits until the daemon responds (`None`) or exits (the reason).
async fn wait_for_response_or_exit(cluster: &mut Cluster, name: &str) -> Option<String> {
    let member = host(cluster, name).ports.api.address();
    let api = cluster.api.clone();
    wait_for(WAIT_TIMEOUT, "the daemon responds or exits", async || {
        if let Some(exit_reason) = cluster.host_mut(name).unwrap().unexpected_exit() {
            return Some(Some(exit_reason));
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
        let path = "/cluster?consistency=local";
        let response = api.request(&member, "GET", path, None, None).await.ok()?;
        response.status.is_success().then_some(None)
    })
    .await
}

fn file(data_dir: &Path, victim: Victim) -> Option<PathBuf> {
    match victim {
        Victim::Ledger => Some(data_dir.join("ledger/ledger.json")),
        Victim::Identity => Some(data_dir.join("member.json")),
        Victim::Image => newest(&data_dir.join("raft/images"), "image"),
        Victim::Wal => newest(&data_dir.join("raft/db"), "log"),
        Victim::Table => newest(&data_dir.join("raft/db"), "sst"),
    }
}

/// Returns the newest nonempty file with `extension`. Newer files have higher names.
fn newest(directory: &Path, extension: &str) -> Option<PathBuf> {
    let entries = fs::read_dir(directory).ok()?;
    let paths = entries.map(|entry| entry.unwrap().path());
    let matching = paths.filter(|path| path.extension().is_some_and(|actual| actual == extension));
    matching
        .filter(|path| path.metadata().is_ok_and(|file| file.len() > 0))
        .max()
}

/// Flips a bit at the fraction `position.0 / position.1` of the file. The identity file is JSON
/// without a checksum, so it is truncated there instead.
fn corrupt(path: &Path, victim: Victim, position: (u64, u64)) {
    let mut bytes = fs::read(path).unwrap();
    let offset = usize::try_from(bytes.len() as u64 * position.0 / position.1).unwrap();
    match victim {
        Victim::Identity => bytes.truncate(offset),
        Victim::Ledger | Victim::Image | Victim::Wal | Victim::Table => bytes[offset] ^= 1,
    }
    fs::write(path, bytes).unwrap();
}

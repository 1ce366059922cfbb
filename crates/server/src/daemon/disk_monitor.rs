//! Reports a full or read-only disk to the voters, without writing to it.
//!
//! The report is not part of the health sample. A daemon that cannot write its ledger or its Raft
//! log exits, and if it was the leader, its successor must know why.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use aegis_updates_host_os::run_blocking;
use aegis_updates_model::base::ids::MemberId;
use aegis_updates_model::fleet::disk::{Cause, DiskFault};
use futures_util::future::join_all;
use rustix::fs::{StatVfsMountFlags, statvfs};
use tokio::time::{sleep, timeout};

use super::data_directory::DataDirectory;
use crate::control::peers::{client, wire};
use crate::control::replica::Replica;

const CHECK_INTERVAL: Duration = Duration::from_secs(2);
const REPORT_TIMEOUT: Duration = Duration::from_secs(1);

/// Reports a fault while it lasts, and its absence until each voter has acknowledged that.
pub(crate) async fn run(replica: Replica, dirs: DataDirectory) {
    let mut cleared = BTreeSet::new();
    loop {
        match find_fault(dirs.clone()).await {
            Some(fault) => {
                cleared.clear();
                report(&replica, Some(fault), &cleared).await;
            }
            None => {
                let acknowledged = report(&replica, None, &cleared).await;
                cleared.extend(acknowledged);
            }
        }
        sleep(CHECK_INTERVAL).await;
    }
}

/// Reports a fault that may have appeared since the last check.
pub(crate) async fn report_before_exit(replica: &Replica, dirs: &DataDirectory) {
    if let Ok(Some(fault)) = timeout(REPORT_TIMEOUT, find_fault(dirs.clone())).await {
        report(replica, Some(fault), &BTreeSet::new()).await;
    }
}

/// Sends a report to the voters that are not in `except`, and returns those that acknowledged it.
async fn report(replica: &Replica, fault: Option<DiskFault>, except: &BTreeSet<u64>) -> Vec<u64> {
    let me = replica.me();
    replica
        .evidence()
        .record_disk(&replica.state(), me, fault.clone());
    let (consensus, peers) = (replica.consensus(), replica.member().peer_client());
    let (peers, fault) = (&peers, &fault);
    let mut requests = Vec::new();
    for &voter in consensus.voters.iter() {
        if voter != me.0 && !except.contains(&voter) {
            requests.push(async move {
                let response: Result<(), _> =
                    client::request(peers, MemberId(voter), wire::DISK, fault, REPORT_TIMEOUT)
                        .await;
                response.is_ok().then_some(voter)
            });
        }
    }
    join_all(requests).await.into_iter().flatten().collect()
}

async fn find_fault(dirs: DataDirectory) -> Option<DiskFault> {
    let directories = [dirs.data_dir, dirs.raft, dirs.ledger];
    run_blocking(move || directories.iter().find_map(|directory| inspect(directory))).await
}

fn inspect(directory: &Path) -> Option<DiskFault> {
    let stats = statvfs(directory).ok()?;
    // A file system without a limit reports a total of zero.
    let available = |total: u64, free: u64| if total == 0 { u64::MAX } else { free };
    let cause = Cause::classify(
        stats.f_flag.contains(StatVfsMountFlags::RDONLY),
        available(stats.f_blocks, stats.f_bavail).saturating_mul(stats.f_frsize),
        available(stats.f_files, stats.f_favail),
    )?;
    let directory = directory.display().to_string();
    Some(DiskFault { directory, cause })
}

//! The environment of the chaos suite, which runs a cluster with random faults: real sockets, disks
//! and clocks. The replay suite runs the same tests deterministically, and replaces this module
//! with a simulated one that has the same interface. Some functions do nothing here for that
//! reason.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::Path;
use std::time::{Duration, SystemTime};

use aegis_updates_model::base::ids::MemberId;
use aegis_updates_raft::store::SystemClock;
use tempfile::TempDir;
use tokio::net::TcpListener;
use tokio::time::{Instant, sleep};

use super::helpers::WAIT_TIMEOUT;

/// Every kind of fault, with the minimum number of occurrences per 100 rounds of a long run. "cut"
/// is a partition, "image" a Raft snapshot installation, and "put_back" a restore from a backup.
pub const FAULTS: &[(&str, u64)] = &[
    ("kill", 50),
    ("freeze", 50),
    ("cut_one_way", 20),
    ("cut_two_ways", 20),
    ("cut_partial", 20),
    ("drop", 1_000),
    ("delay", 1_000),
    ("duplicate", 1_000),
    ("reorder", 500),
    ("image", 20),
    ("transfer", 20),
    ("remove", 10),
    ("join", 10),
    ("put_back", 3),
    ("database_sick", 10),
    ("database_dies", 10),
];

/// The name under which freezing a daemon is counted.
pub const STILL: &str = "freeze";

/// The delay between attempts to bind a port that a killed daemon still holds.
const BIND_RETRY_DELAY: Duration = Duration::from_millis(20);

pub fn clock(_: MemberId) -> SystemClock {
    SystemClock::new().unwrap()
}

#[expect(
    clippy::disallowed_methods,
    reason = "certificates of these real listeners are valid from now on"
)]
pub fn wall_now() -> SystemTime {
    SystemTime::now()
}

pub fn empty_dir() -> TempDir {
    TempDir::new().unwrap()
}

/// Picks a port on a separate loopback address, so that no outgoing connection takes it while the
/// member is down.
pub async fn free_address(number: u64) -> SocketAddr {
    let listener = TcpListener::bind(format!("127.0.1.{}:0", number % 250 + 1)).await;
    listener.unwrap().local_addr().unwrap()
}

pub async fn listen(address: SocketAddr) -> TcpListener {
    let deadline = Instant::now() + WAIT_TIMEOUT;
    loop {
        match TcpListener::bind(address).await {
            Ok(listener) => return listener,
            Err(error) => assert!(
                Instant::now() < deadline,
                "the port is still in use: {error}"
            ),
        }
        sleep(BIND_RETRY_DELAY).await;
    }
}

/// Returns false, because real links cannot be partitioned here. `FaultyNetwork` then filters each
/// message instead.
pub fn cut(_: &BTreeSet<(u64, u64)>) -> bool {
    false
}

/// Does nothing, because `cut` partitions nothing.
pub fn heal() {}

/// A copy of the store outside the member's directory. It is empty, because the directory holds the
/// whole store here.
pub struct Copied;

/// Copies the part of a store that is not in its directory, which is nothing here.
pub fn copy(_: &Path) -> Copied {
    Copied
}

/// Restores the result of `copy`.
pub fn put_back(_: Copied) {}

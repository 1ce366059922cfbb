//! The environment of the replay suite, which runs the chaos tests deterministically: addresses and
//! links of the `turmoil` network simulator, in-memory directories and simulated clocks. It
//! replaces the chaos suite's `platform` module, and has the same interface.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::Path;
use std::time::{Duration, SystemTime};

use aegis_updates_model::base::ids::MemberId;
use aegis_updates_raft::platform::TcpListener;
pub use aegis_updates_raft::platform::memory::{
    DiskCopy as Copied, copy, restore_copy as put_back,
};
use aegis_updates_raft::platform::replayed::now_ms;
use aegis_updates_raft::store::{ClockReading, HostClock};
use tempfile::TempDir;

/// Every kind of fault, with the minimum number of occurrences per 100 seeds of a long run. "hold"
/// is a frozen daemon, "cut" a partition, "image" a Raft snapshot installation, and "put_back" a
/// restore from a backup.
pub const FAULTS: &[(&str, u64)] = &[
    ("kill", 30),
    ("power_cut", 2),
    ("hold", 20),
    ("cut_one_way", 10),
    ("cut_two_ways", 5),
    ("cut_partial", 5),
    ("drop", 300),
    ("delay", 300),
    ("duplicate", 300),
    ("reorder", 150),
    ("image", 5),
    ("transfer", 5),
    ("remove", 5),
    ("join", 5),
    ("put_back", 2),
    ("database_sick", 5),
    ("database_dies", 5),
];

/// The name under which freezing a daemon is counted. Turmoil can hold a host's messages but cannot
/// stop its clock.
pub const STILL: &str = "hold";

const PORT: u16 = 7_000;
/// The wall time at the start of a run.
const START_WALL_MS: i64 = 1_800_000_000_000;
/// How far each member's clocks are ahead of the previous member's.
const SKEW_MS: u64 = 137;

thread_local! {
    static LINKS: RefCell<Links> = const { RefCell::new(Links::new()) };
}

/// Each member's IP address, and the partitioned directions as `(from, to)` member IDs.
struct Links {
    addresses: BTreeMap<u64, IpAddr>,
    partitioned: BTreeSet<(u64, u64)>,
}

impl Links {
    const fn new() -> Self {
        Self {
            addresses: BTreeMap::new(),
            partitioned: BTreeSet::new(),
        }
    }
}

/// Forgets the previous run's addresses and partitions.
pub fn reset() {
    LINKS.set(Links::new());
}

/// Registers a member's IP address.
pub fn register_address(member: MemberId, address: IpAddr) {
    LINKS.with_borrow_mut(|links| links.addresses.insert(member.0, address));
}

pub fn other_addresses(address: IpAddr) -> Vec<IpAddr> {
    LINKS.with_borrow(|links| {
        let others = links.addresses.values().copied();
        others.filter(|other| *other != address).collect()
    })
}

/// Partitions the given directions in turmoil, which also affects open connections. Returns true,
/// so the caller does not need to filter messages.
pub fn cut(directions: &BTreeSet<(u64, u64)>) -> bool {
    LINKS.with_borrow_mut(|links| {
        for direction in directions {
            if let Some((from, to)) = links.endpoints(*direction) {
                turmoil::partition_oneway(from, to);
                links.partitioned.insert(*direction);
            }
        }
    });
    true
}

pub fn heal() {
    LINKS.with_borrow_mut(|links| {
        for direction in std::mem::take(&mut links.partitioned) {
            if let Some((from, to)) = links.endpoints(direction) {
                turmoil::repair_oneway(from, to);
            }
        }
    });
}

impl Links {
    fn endpoints(&self, (from, to): (u64, u64)) -> Option<(IpAddr, IpAddr)> {
        Some((*self.addresses.get(&from)?, *self.addresses.get(&to)?))
    }
}

pub async fn free_address(number: u64) -> SocketAddr {
    let last = u8::try_from(number).expect("a run has fewer than 256 hosts");
    SocketAddr::new(Ipv4Addr::new(192, 168, 1, last).into(), PORT)
}

pub async fn listen(address: SocketAddr) -> TcpListener {
    let all = SocketAddr::new(Ipv4Addr::UNSPECIFIED.into(), address.port());
    TcpListener::bind(all).await.expect("the port is free")
}

/// Creates a directory in `/dev/shm` if that exists, because syncs are free there.
pub fn empty_dir() -> TempDir {
    let memory = Path::new("/dev/shm");
    let created = if memory.is_dir() {
        TempDir::new_in(memory)
    } else {
        TempDir::new()
    };
    created.expect("a temporary directory can be created")
}

/// Returns a fixed time. The replay suite has no TLS, so certificate validity does not matter.
pub fn wall_now() -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_millis(START_WALL_MS.unsigned_abs())
}

pub struct Clock {
    member: u64,
}

pub fn clock(member: MemberId) -> Clock {
    Clock { member: member.0 }
}

impl HostClock for Clock {
    fn now(&self) -> ClockReading {
        let ahead_ms = self.member * SKEW_MS;
        let boottime_ms = now_ms() + ahead_ms;
        ClockReading {
            boot_id: format!("boot of {}", self.member),
            boottime_ms,
            wall_ms: START_WALL_MS.saturating_add_unsigned(boottime_ms),
        }
    }
}

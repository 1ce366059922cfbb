//! The environment of the replay suite: turmoil's addresses and links, in-memory directories and
//! simulated clocks. It replaces the chaos suite's `platform` module.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::Path;

use aegis_updates_core::base::ids::MemberId;
use aegis_updates_raft::platform::TcpListener;
pub use aegis_updates_raft::platform::memory::{Copied, copy, put_back};
use aegis_updates_raft::platform::replayed::now_ms;
use aegis_updates_raft::store::{HostClock, Moment};
use tempfile::TempDir;

/// Every kind of fault, with the minimum number of occurrences per 100 seeds of a long run.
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

/// The name under which `Life::freeze` is counted. Turmoil can hold a host's messages but cannot
/// stop its clock.
pub const STILL: &str = "hold";

const PORT: u16 = 7_000;
/// The wall time at the start of a run.
const BEGAN_MS: i64 = 1_800_000_000_000;
/// How far each member's clocks are ahead of the previous member's.
const SKEW_MS: u64 = 137;

thread_local! {
    static WIRES: RefCell<Wires> = const { RefCell::new(Wires::new()) };
}

/// Each member's IP address, and the partitioned directions as `(from, to)` member IDs.
struct Wires {
    ends: BTreeMap<u64, IpAddr>,
    cut: BTreeSet<(u64, u64)>,
}

impl Wires {
    const fn new() -> Self {
        Self {
            ends: BTreeMap::new(),
            cut: BTreeSet::new(),
        }
    }
}

pub fn begin() {
    WIRES.set(Wires::new());
}

/// Registers a member's IP address.
pub fn wire(member: MemberId, address: IpAddr) {
    WIRES.with_borrow_mut(|wires| wires.ends.insert(member.0, address));
}

pub fn others(address: IpAddr) -> Vec<IpAddr> {
    WIRES.with_borrow(|wires| {
        let others = wires.ends.values().copied();
        others.filter(|other| *other != address).collect()
    })
}

/// Partitions the given directions in turmoil, which also affects open connections. Returns true,
/// so the caller does not need to filter messages.
pub fn cut(ways: &BTreeSet<(u64, u64)>) -> bool {
    WIRES.with_borrow_mut(|wires| {
        for way in ways {
            if let Some((from, to)) = wires.of(*way) {
                turmoil::partition_oneway(from, to);
                wires.cut.insert(*way);
            }
        }
    });
    true
}

pub fn heal() {
    WIRES.with_borrow_mut(|wires| {
        for way in std::mem::take(&mut wires.cut) {
            if let Some((from, to)) = wires.of(way) {
                turmoil::repair_oneway(from, to);
            }
        }
    });
}

impl Wires {
    fn of(&self, (from, to): (u64, u64)) -> Option<(IpAddr, IpAddr)> {
        Some((*self.ends.get(&from)?, *self.ends.get(&to)?))
    }
}

pub async fn free_address(number: u64) -> SocketAddr {
    let last = u8::try_from(number).expect("few hosts come in a run");
    SocketAddr::new(Ipv4Addr::new(192, 168, 1, last).into(), PORT)
}

pub async fn listen(address: SocketAddr) -> TcpListener {
    let all = SocketAddr::new(Ipv4Addr::UNSPECIFIED.into(), address.port());
    TcpListener::bind(all).await.expect("the port is free")
}

/// Creates a directory in `/dev/shm` if that exists, because syncs are free there.
pub fn empty_dir() -> TempDir {
    let memory = Path::new("/dev/shm");
    let made = if memory.is_dir() {
        TempDir::new_in(memory)
    } else {
        TempDir::new()
    };
    made.expect("a directory")
}

pub struct Clock {
    member: u64,
}

pub fn clock(member: MemberId) -> Clock {
    Clock { member: member.0 }
}

impl HostClock for Clock {
    fn now(&self) -> Moment {
        let ahead_ms = self.member * SKEW_MS;
        let boottime_ms = now_ms() + ahead_ms;
        Moment {
            boot_id: format!("boot of {}", self.member),
            boottime_ms,
            wall_ms: BEGAN_MS.saturating_add_unsigned(boottime_ms),
        }
    }
}

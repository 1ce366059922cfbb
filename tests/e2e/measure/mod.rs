//! Benchmarks on real daemons. They are ignored by default, and run by `cargo xtask measure`.
//!
//! They use the product's own election timeouts. The leadership benchmarks run under write traffic
//! and with constant fsync load on the disk.

mod etcd_roll;
mod everyday;
mod failover;
mod idle;
mod leadership;
mod page;
mod sharing;
mod usage;
mod write_outage;
mod writers;

use std::fs::File;
use std::io::{Seek, Write};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;

use aegis_updates_model::base::duration::Millis;
use aegis_updates_testbed::timings::Timings;

/// The election timings of the daemon's `lan` profile, with short waits in each update step so that
/// a plan makes progress frequently.
const TIMINGS: Timings = Timings {
    heartbeat: Millis(200),
    election_min: Millis(500),
    election_max: Millis(1_000),
    release_poll_interval: Millis(300_000),
    drain_grace: Millis(300),
    ready_settle: Millis(200),
    soak: Millis(300),
    ..Timings::DEMO
};
const BLOCK_BYTES: usize = 64 * 1024;
/// The file is rewritten after this many blocks, so that it does not grow.
const BLOCKS_PER_FILE: u64 = 64;

/// Loads the disk by writing and syncing a file as fast as possible, until dropped.
struct DiskLoad {
    stop: Arc<AtomicBool>,
    syncs: Arc<AtomicU64>,
}

impl DiskLoad {
    fn start(directory: &Path) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let syncs = Arc::new(AtomicU64::new(0));
        let mut file = File::create(directory.join("pressure")).unwrap();
        let (stop_flag, sync_count) = (Arc::clone(&stop), Arc::clone(&syncs));
        thread::spawn(move || {
            let block = vec![7; BLOCK_BYTES];
            while !stop_flag.load(Ordering::Relaxed) {
                if sync_count.fetch_add(1, Ordering::Relaxed) % BLOCKS_PER_FILE == 0 {
                    file.rewind().unwrap();
                }
                file.write_all(&block).unwrap();
                file.sync_data().unwrap();
            }
        });
        Self { stop, syncs }
    }

    fn syncs(&self) -> u64 {
        self.syncs.load(Ordering::Relaxed)
    }
}

impl Drop for DiskLoad {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
    }
}

/// Loads the CPU with spinning threads, until dropped.
struct CpuLoad(Arc<AtomicBool>);

impl CpuLoad {
    fn start(threads: u64) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        for _ in 0..threads {
            let stop_flag = Arc::clone(&stop);
            thread::spawn(move || while !stop_flag.load(Ordering::Relaxed) {});
        }
        Self(stop)
    }
}

impl Drop for CpuLoad {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

pub fn median(mut values: Vec<u64>) -> u64 {
    values.sort_unstable();
    percentile(&values, 0.5)
}

/// Returns the nearest-rank percentile of the sorted values. `fraction` is between 0 and 1.
fn percentile(sorted: &[u64], fraction: f64) -> u64 {
    let rank = (sorted.len() as f64 * fraction).ceil() as usize;
    sorted[rank.clamp(1, sorted.len()) - 1]
}

#[test]
fn percentile_uses_nearest_rank() {
    let values: Vec<u64> = (1..=100).collect();
    assert_eq!(percentile(&values, 0.5), 50);
    assert_eq!(percentile(&values, 0.99), 99);
    assert_eq!(percentile(&[7], 0.99), 7);
}

//! Tests that a host's disk and memory use stay flat over 120 rolls (rolling updates), provided
//! that the journal is exported and pruned regularly.
//!
//! Two hosts have a low Raft snapshot threshold, so that their use levels off early. The third keeps
//! the default policy, under which only the periodic snapshot can purge its log.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use aegis_updates_fail_point::RAFT_SNAPSHOT_EVERY_ENV;
use aegis_updates_model::base::duration::Millis;
use aegis_updates_model::plans::strategy::OnNodeFailure;
use aegis_updates_testbed::cluster::Cluster;
use aegis_updates_testbed::cluster::host::Host;
use aegis_updates_testbed::releases::Recipe;
use aegis_updates_testbed::stage::{WAIT_TIMEOUT, run_cli, run_cli_ok};
use aegis_updates_testbed::support::wait::wait_for;
use aegis_updates_testbed::timings::Timings;
use aegis_updates_testbed::variables::env_number;
use aegis_updates_testbed::{scenarios, stage};
use rocksdb::{DB, IteratorMode, Options};
use serde_json::json;

/// Default number of rolls. The environment variable `ROLLS` overrides it.
///
/// The cluster state grows until it holds 50 plans, which the first half must cover.
const ROLLS: usize = 120;
/// The hosts whose resource use is measured, and the entries between their Raft snapshots.
const MEASURED_HOSTS: [&str; 2] = ["n1", "n2"];
const RAFT_SNAPSHOT_EVERY: u64 = 500;
const DEFAULT_POLICY_HOST: &str = "n3";
/// The interval between periodic Raft snapshots, plus a margin.
const PERIODIC_SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(6 * 60);
/// The number of rolls after which the journal is pruned.
const PRUNE_EVERY: usize = 10;
/// Every third roll uses a new release. The others alternate between two known releases.
const NEW_EVERY: usize = 3;
const MIB: u64 = 1 << 20;
/// RocksDB starts to flush at 4 MiB of write-ahead log (WAL), and accepts writes while it flushes.
const WAL_BYTES_MAX: u64 = 8 * MIB;
/// The most binaries that a host may retain: the 4 that ran most recently and 2 downloaded ones,
/// plus up to 3 more of each kind that its record of update progress still refers to.
const BINARIES_MAX: usize = 12;

/// A host's resource use in bytes, without its binaries.
#[derive(Debug, Clone, Copy, Default)]
struct Usage {
    /// All state files except the WAL, which swings by more than a leak would add.
    disk: u64,
    wal: u64,
    memory: u64,
}

impl Usage {
    fn max(self, other: Self) -> Self {
        Self {
            disk: self.disk.max(other.disk),
            wal: self.wal.max(other.wal),
            memory: self.memory.max(other.memory),
        }
    }

    fn add_files(&mut self, path: &Path) {
        if let Ok(entries) = fs::read_dir(path) {
            for entry in entries.flatten() {
                self.add_files(&entry.path());
            }
            return;
        }
        // The path is a file, or has just been removed.
        let bytes = fs::symlink_metadata(path).map_or(0, |file| file.len());
        let is_in_store = path.parent().is_some_and(|dir| dir.ends_with("raft/db"));
        if is_in_store && path.extension().is_some_and(|extension| extension == "log") {
            self.wal += bytes;
        } else {
            self.disk += bytes;
        }
    }
}

/// Returns the process's anonymous resident memory in bytes. The binary's own pages are excluded
/// because they grow whenever code runs for the first time.
fn anonymous_memory(pid: u32) -> u64 {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
    let line = status
        .lines()
        .find_map(|line| line.strip_prefix("RssAnon:"));
    let kib: u64 = line
        .unwrap()
        .trim()
        .trim_end_matches(" kB")
        .parse()
        .unwrap();
    kib * 1024
}

/// Returns the highest current use of each resource on any measured host.
fn highest_usage(cluster: &Cluster) -> Usage {
    let hosts = MEASURED_HOSTS.iter().map(|name| {
        let host = cluster.host(name).unwrap();
        let mut usage = Usage {
            memory: anonymous_memory(host.daemon_pid().unwrap()),
            ..Usage::default()
        };
        for name in ["raft", "ledger", "supervisor", "trust"] {
            usage.add_files(&host.directory.join("updater").join(name));
        }
        usage
    });
    hosts.fold(Usage::default(), Usage::max)
}

/// Exports, verifies and prunes the journal, as an operator's nightly job would.
async fn export(cluster: &Cluster, file: &Path) {
    run_cli_ok(cluster, "n1", &["snapshot", "propose"]).await;
    let journal = run_cli(cluster, "n2", &["journal", "export"]).await;
    fs::write(file, journal.stdout).unwrap();
    let file = file.display().to_string();
    run_cli_ok(cluster, "n3", &["journal", "verify", &file]).await;
    run_cli_ok(cluster, "n1", &["journal", "prune", &file, "--keep", "0s"]).await;
}

/// Returns the largest number of binaries stored on any host.
fn max_binary_count(cluster: &Cluster) -> usize {
    let count = |path: PathBuf| fs::read_dir(path).map_or(0, Iterator::count);
    let hosts = cluster.hosts.iter().map(|host| {
        let updater = host.directory.join("updater");
        count(updater.join("artifacts")) + count(updater.join("backups"))
    });
    hosts.max().unwrap()
}

/// Returns the first and last index in a host's Raft log. Returns `None` if the store cannot be read,
/// as when the running daemon replaces one of its files.
fn log_bounds(host: &Host) -> Option<(u64, u64)> {
    let path = host.directory.join("updater/raft/db");
    let store = DB::open_cf_for_read_only(&Options::default(), path, ["log"], false).ok()?;
    let index_at = |end| {
        let (key, _) = store
            .iterator_cf(store.cf_handle("log")?, end)
            .next()?
            .ok()?;
        Some(u64::from_be_bytes(key[..].try_into().unwrap()))
    };
    index_at(IteratorMode::Start).zip(index_at(IteratorMode::End))
}

async fn assert_logs_are_purged(cluster: &Cluster) {
    let bounds = |name| log_bounds(cluster.host(name).unwrap());
    for name in MEASURED_HOSTS {
        let (first, last) =
            wait_for(WAIT_TIMEOUT, "the Raft log is read", async || bounds(name)).await;
        assert!(
            last - first <= 2 * RAFT_SNAPSHOT_EVERY,
            "{name} keeps entries {first} to {last}"
        );
    }
    let description = "a periodic Raft snapshot purges the log";
    wait_for(PERIODIC_SNAPSHOT_TIMEOUT, description, async || {
        bounds(DEFAULT_POLICY_HOST).filter(|(first, _)| *first > 1)
    })
    .await;
}

/// Starts a cluster whose rolls do not wait for clients, because it has none.
async fn start_cluster() -> Cluster {
    let timings = Timings {
        drain_grace: Millis(0),
        ready_settle: Millis(0),
        soak: Millis(0),
        ..Timings::DEMO
    };
    let mut cluster = stage::cluster_with(timings, &Recipe::healthy("1.0.0")).await;
    let threshold = (
        RAFT_SNAPSHOT_EVERY_ENV.to_owned(),
        RAFT_SNAPSHOT_EVERY.to_string(),
    );
    cluster.tools.environment.push(threshold);
    for name in MEASURED_HOSTS {
        cluster.restart_daemon(name).await;
    }
    stage::observe(&cluster).await;
    cluster
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "120 rolls take minutes: cargo xtask suites endurance"]
async fn disk_and_memory_stay_flat_over_many_rolls() {
    let cluster = start_cluster().await;
    let mut releases = Vec::new();
    for version in ["1.1.0", "1.2.0"] {
        let published = cluster.publish(&Recipe::healthy(version), version).await;
        releases.push(published.unwrap());
    }
    let rolls = env_number("ROLLS").map_or(ROLLS, |rolls| rolls as usize);
    let mut samples = Vec::new();
    for roll in 1..=rolls {
        let new = match roll % NEW_EVERY {
            0 => {
                let version = format!("1.3.{roll}");
                let published = cluster.publish(&Recipe::healthy(&version), &version).await;
                Some(published.unwrap())
            }
            _ => None,
        };
        let known = &releases[roll % releases.len()];
        let (release, url) = new.as_ref().unwrap_or(known);
        let mut body = scenarios::plan_body(&cluster, release, url, OnNodeFailure::RollbackNode);
        body["strategy"]["allow_downgrade"] = json!(true);
        let key = format!("roll-{roll}");
        let plan = cluster.api.start_plan(&body, &key).await.unwrap();
        let path = format!("/plans/{plan}");
        let ended = wait_for(WAIT_TIMEOUT, "the roll ends", async || {
            let response = cluster.api.get(&path, WAIT_TIMEOUT).await.ok()?;
            let status = response["plan"]["status"].as_str()?.to_owned();
            (!["Pending", "InProgress"].contains(&status.as_str())).then_some((status, response))
        });
        let (status, response) = ended.await;
        assert_eq!(status, "Completed", "roll {roll}: {response:#}");
        let usage = highest_usage(&cluster);
        samples.push(usage);
        if roll % PRUNE_EVERY == 0 {
            let exported = cluster.hosts[0].directory.join(format!("{roll}.jsonl"));
            export(&cluster, &exported).await;
            let binaries = max_binary_count(&cluster);
            println!("after {roll} rolls: {usage:?}, {binaries} binaries");
        }
    }
    let (first_half, second_half) = samples.split_at(samples.len() / 2);
    let peak = |samples: &[Usage]| samples.iter().copied().fold(Usage::default(), Usage::max);
    let (first, second) = (peak(first_half), peak(second_half));
    let peaks = format!("peaks: first half {first:?}, second half {second:?}");
    println!("{peaks}");
    assert!(first.max(second).wal <= WAL_BYTES_MAX, "WAL {peaks}");
    if rolls >= ROLLS {
        // Steady growth doubles the peak. A small store may also grow by a few table files, because
        // RocksDB compacts only after four flushes.
        let disk_max = (first.disk * 3 / 2).max(first.disk + MIB);
        assert!(second.disk <= disk_max, "disk {peaks}");
        assert!(second.memory <= first.memory * 5 / 4, "memory {peaks}");
        assert_logs_are_purged(&cluster).await;
    }
    // Old binaries are deleted once a minute.
    wait_for(3 * WAIT_TIMEOUT, "old binaries are deleted", async || {
        (max_binary_count(&cluster) <= BINARIES_MAX).then_some(())
    })
    .await;
}

//! Tests that a host's disk and memory use stay flat over a hundred rolls (rolling updates),
//! provided that the journal (the cluster's audit log) is exported and pruned regularly.

use std::fs;
use std::path::{Path, PathBuf};

use aegis_updates_core::plans::strategy::OnNodeFailure;
use aegis_updates_testbed::cluster::Cluster;
use aegis_updates_testbed::releases::Recipe;
use aegis_updates_testbed::stage::{WAIT_TIMEOUT, run_cli, run_cli_ok};
use aegis_updates_testbed::support::wait::wait_for;
use aegis_updates_testbed::{scenarios, stage};
use serde_json::json;

/// Default number of rolls. The environment variable `ROLLS` overrides it.
const ROLLS: usize = 100;
/// Every third roll uses a new release. The others alternate between two known releases.
const NEW_EVERY: usize = 3;
const MIB: u64 = 1 << 20;
/// The most binaries that a host may retain: the 4 that ran most recently and 2 downloaded ones,
/// plus up to 3 more of each kind that its record of update progress still refers to.
const BINARIES_MAX: usize = 12;

fn disk_usage(path: &Path) -> u64 {
    let Ok(entries) = fs::read_dir(path) else {
        // The path is a file, or has just been removed.
        return fs::symlink_metadata(path).map_or(0, |file| file.len());
    };
    entries
        .flatten()
        .map(|entry| disk_usage(&entry.path()))
        .sum()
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

/// Returns the highest disk use (excluding binaries) and the highest daemon memory use of any host.
fn peak_usage(cluster: &Cluster) -> (u64, u64) {
    let hosts = || cluster.hosts.iter();
    let state_dirs = ["raft", "ledger", "supervisor", "trust"];
    let disk = hosts().map(|host| {
        let usage_of = |name: &&str| disk_usage(&host.directory.join("updater").join(name));
        state_dirs.iter().map(usage_of).sum::<u64>()
    });
    let memory = hosts().map(|host| anonymous_memory(host.daemon_pid().unwrap()));
    (disk.max().unwrap(), memory.max().unwrap())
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

#[tokio::test(flavor = "multi_thread")]
#[ignore = "a hundred rolls take half an hour: cargo test --test e2e endurance -- --ignored"]
async fn disk_and_memory_stay_flat_over_many_rolls() {
    let cluster = stage::cluster().await;
    let mut releases = Vec::new();
    for version in ["1.1.0", "1.2.0"] {
        let published = cluster.publish(&Recipe::healthy(version), version).await;
        releases.push(published.unwrap());
    }
    let requested = std::env::var("ROLLS").ok();
    let rolls = requested.map_or(ROLLS, |rolls| rolls.parse().unwrap());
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
        // Prune the journal and sample the usage ten times during the run.
        if roll % (rolls / 10).max(1) == 0 {
            let exported = cluster.hosts[0].directory.join(format!("{roll}.jsonl"));
            export(&cluster, &exported).await;
            let (disk, memory) = peak_usage(&cluster);
            println!(
                "after {roll} rolls: {} KiB on disk and {} binaries, {} MiB in memory",
                disk / 1024,
                max_binary_count(&cluster),
                memory / MIB
            );
            samples.push((disk, memory));
        }
    }
    let (first_half, second_half) = samples.split_at(samples.len() / 2);
    let disk = |samples: &[(u64, u64)]| samples.iter().map(|(disk, _)| *disk).max().unwrap();
    let memory = |samples: &[(u64, u64)]| samples.iter().map(|(_, memory)| *memory).max().unwrap();
    // The second half may use at most 25% more than the first. Short runs are exempt, because usage
    // grows until fifty plans are retained and RocksDB starts compacting.
    if rolls >= ROLLS {
        assert!(
            disk(second_half) <= disk(first_half) * 5 / 4,
            "disk: {samples:?}"
        );
        assert!(
            memory(second_half) <= memory(first_half) * 5 / 4,
            "memory: {samples:?}"
        );
    }
    // Old binaries are deleted once a minute.
    wait_for(3 * WAIT_TIMEOUT, "old binaries are deleted", async || {
        (max_binary_count(&cluster) <= BINARIES_MAX).then_some(())
    })
    .await;
}

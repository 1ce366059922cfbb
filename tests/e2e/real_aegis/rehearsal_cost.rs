//! Measures the time, disk space and daemon memory of a rehearsal, which tries a release on a copy
//! of the data before any node is updated. `cargo xtask measure rehearsal` runs it.

use std::fs;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use aegis_updates_host_database::store_paths;
use aegis_updates_testbed::ports::Port;
use aegis_updates_testbed::stage;
use aegis_updates_testbed::stage::run_cli;
use rustix::process::Signal;
use tokio::process::Command;
use tokio::time::Instant;

use super::rotation_time::data;
use super::{AegisCluster, NEW, OLD, prebuilt_server};
use crate::data_loss::assert_output;

const PREVIEW_FLAGS: [&str; 4] = ["--nodes", "n1", "--verify-deadline", "10m"];

#[tokio::test(flavor = "multi_thread")]
#[ignore = "a benchmark: cargo xtask measure rehearsal"]
async fn measure() {
    let aegis = AegisCluster::new(&[]).await;
    let host = &aegis.cluster.hosts[0];
    println!("| Data | Rehearsal | Reference | Ratio | Peak extra disk | Daemon peak memory |");
    for megabytes in [100, 1000] {
        // Generate the data, time the baseline on it, and load it into the first database.
        let source = aegis.cluster.directory().join("generated");
        data::write_keys(&source, megabytes * 100, &"x".repeat(10_000));
        let baseline = baseline_time(&source, &aegis.cluster.directory().join("reference")).await;
        data::load(&aegis.cluster, &source).await;
        let totals = aegis.nodes[0]
            .send(reqwest::Method::GET, "admin/database?local=true", None)
            .await;
        assert!(totals.unwrap()["total_keys"].as_u64().unwrap() >= 10_000);

        // Run the rehearsal, and sample the size of its data copy meanwhile.
        let (release, url) = &aegis.new;
        let arguments = release.arguments(&["plan", "preview", "--rehearse"], url, &PREVIEW_FLAGS);
        let copied_bytes = || {
            store_paths(&host.database_dir())
                .unwrap()
                .iter()
                .map(|it| disk_usage(it))
                .sum::<u64>()
        };
        let (started, mut peak_bytes) = (Instant::now(), 0);
        let mut rehearsal = std::pin::pin!(run_cli(&aegis.cluster, "n1", &arguments));
        let output = loop {
            tokio::select! {
                output = &mut rehearsal => break output,
                () = tokio::time::sleep(Duration::from_millis(50)) => peak_bytes = peak_bytes.max(copied_bytes()),
            }
        };
        let (elapsed, baseline) = (started.elapsed().as_secs_f64(), baseline.as_secs_f64());
        assert_output(&output, 0, &["the rehearsal has finished"]);
        let status =
            fs::read_to_string(format!("/proc/{}/status", host.daemon_pid().unwrap())).unwrap();
        let memory = status
            .lines()
            .find_map(|line| line.strip_prefix("VmHWM:"))
            .unwrap()
            .trim();
        let (ratio, peak) = (elapsed / baseline, peak_bytes / 1_000_000);
        println!(
            "| {megabytes} MB | {elapsed:.1} s | {baseline:.1} s | {ratio:.2} | {peak} MB | {memory} |"
        );
    }
}

/// Returns the baseline duration: one copy of the data, then a start and a stop of each version.
async fn baseline_time(source: &Path, copy: &Path) -> Duration {
    let (port, started) = (Port::lease().unwrap(), Instant::now());
    assert!(
        Command::new("cp")
            .arg("-a")
            .arg(source)
            .arg(copy)
            .status()
            .await
            .unwrap()
            .success()
    );
    for version in [NEW, OLD] {
        let mut command = Command::new(prebuilt_server(version).path);
        command
            .args(["--port", &port.number.to_string(), "--data-dir"])
            .arg(copy);
        let mut child = command
            .stdout(Stdio::null())
            .kill_on_drop(true)
            .spawn()
            .unwrap();
        data::wait_until_healthy(&port.address()).await;
        stage::signal(child.id().unwrap(), Signal::TERM);
        child.wait().await.unwrap();
    }
    let elapsed = started.elapsed();
    fs::remove_dir_all(copy).unwrap();
    elapsed
}

fn disk_usage(path: &Path) -> u64 {
    match fs::read_dir(path) {
        Ok(entries) => entries
            .flatten()
            .map(|entry| disk_usage(&entry.path()))
            .sum(),
        Err(_) => fs::metadata(path).map_or(0, |file| file.len()),
    }
}

//! Measures how long three hosts take to stage a large release when they share it among themselves,
//! compared with three plain downloads from the origin. A release counts as staged once it is
//! verified, synced and stored under its digest.
//!
//! `MEGABYTES` sets the size of the release.

use std::fs::OpenOptions;
use std::io::Write as _;
use std::process::Stdio;

use aegis_updates_testbed::releases::{Recipe, Release};
use aegis_updates_testbed::stage;
use aegis_updates_testbed::stage::{WAIT_TIMEOUT, run_cli};
use aegis_updates_testbed::support::release::reference_node;
use aegis_updates_testbed::support::wait::wait_until;
use aegis_updates_testbed::variables::env_number;
use tokio::process::Command;
use tokio::time::Instant;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "a measurement: `cargo xtask measure sharing`"]
async fn sharing() {
    let cluster = stage::cluster().await;
    stage::observe(&cluster).await;
    let origin = cluster.origin.as_ref().unwrap();
    let path = origin.path("large");
    let recipe = Recipe::healthy("1.1.0");
    recipe.build(&reference_node(), &path).await.unwrap();
    // Pad the binary to the requested size.
    let mut file = OpenOptions::new().append(true).open(&path).unwrap();
    for block in 0..env_number("MEGABYTES").unwrap_or(200) {
        file.write_all(&vec![block as u8; 1 << 20]).unwrap();
    }
    drop(file);
    let release = Release::from_file("1.1.0", &path).unwrap();
    let size = std::fs::metadata(&path).unwrap().len();
    let url = origin.url("large");

    // The baseline: three concurrent downloads, each hashed and synced.
    let started_at = Instant::now();
    let destination = tempfile::tempdir_in(&cluster.hosts[0].directory).unwrap();
    let downloads = [1, 2, 3].map(|number| {
        let destination = destination
            .path()
            .join(number.to_string())
            .display()
            .to_string();
        let fetch = format!("curl -s {url} | tee {destination} | sha256sum && sync {destination}");
        let mut command = Command::new("sh");
        let command = command.args(["-c", &fetch]).stdout(Stdio::null());
        command.spawn().unwrap()
    });
    for mut child in downloads {
        assert!(child.wait().await.unwrap().success());
    }
    let baseline_time = started_at.elapsed();

    // Start a rolling update, and stop timing once every host has staged the release.
    let sent_before = origin.bytes_sent();
    let arguments = release.roll_arguments(&url, &[]);
    let started_at = Instant::now();
    let rolling = run_cli(&cluster, "n1", &arguments);
    let all_staged = async {
        let staged_paths = cluster.hosts.iter().map(|host| {
            host.directory
                .join("updater/artifacts")
                .join(&release.sha256)
        });
        let staged_paths: Vec<_> = staged_paths.collect();
        wait_until(
            WAIT_TIMEOUT,
            "every host has staged the release",
            async || staged_paths.iter().all(|staged_path| staged_path.exists()),
        )
        .await;
        started_at.elapsed()
    };
    let staging_time = tokio::select! {
        staging_time = all_staged => staging_time,
        output = rolling => panic!("{output:?}"),
    };
    let copies_sent = (origin.bytes_sent() - sent_before) as f64 / size as f64;
    println!(
        "measure sharing: bytes={size} shared_ms={} plain_ms={} origin_sent={copies_sent:.2}",
        staging_time.as_millis(),
        baseline_time.as_millis()
    );
    // The hosts share the release among themselves, so the origin sends it only once.
    assert!(copies_sent < 1.1);
}

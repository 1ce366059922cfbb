//! Tests that the observer records process starts and exits, health, and the digest of the running
//! binary.

use std::path::Path;

use aegis_updates_testbed::observations::{Health, Observations};
use aegis_updates_testbed::support::node::NODE_TIMEOUT;
use aegis_updates_testbed::support::wait::wait_until;

use crate::fixture::Fixture;

#[tokio::test(flavor = "multi_thread")]
async fn records_starts_exits_digests_and_health() {
    let world = Fixture::new();
    let setup = &world.setups[0];
    let observer = world.observer();
    let began_ms = world.clock.now_ms();
    let node = setup.start_healthy(&world.old.path).await;
    let pid = node.pid().unwrap();
    let wait_observed = |what: &'static str, ready: fn(&Observations) -> bool| {
        let observer = &observer;
        async move {
            wait_until(NODE_TIMEOUT, what, || async {
                ready(&observer.observations())
            })
            .await
        }
    };
    wait_observed("the process has a digest", |record| {
        record
            .processes
            .iter()
            .any(|process| process.digest.is_some())
    })
    .await;
    setup.set_fault("never-healthy").await;
    wait_observed("the database is unhealthy", |record| {
        matches!(
            record.health_at("n1", u64::MAX),
            Some(Health::Unhealthy { .. })
        )
    })
    .await;
    node.kill().await;
    wait_observed("the process has exited", |record| {
        record
            .processes
            .iter()
            .all(|process| process.ended_at_ms.is_some())
    })
    .await;

    let record = observer.finish().await;
    assert_eq!(record.processes.len(), 1, "{:?}", record.processes);
    let first = &record.processes[0];
    assert_eq!(
        (first.instance.pid, first.digest.as_ref()),
        (pid, Some(&world.old.sha256))
    );
    // The kernel truncates the start time to a clock tick of 10 ms, so allow two ticks.
    assert!(
        first.started_at_ms + 20 >= began_ms,
        "{first:?} began at {began_ms}"
    );
    assert!(first.ended_at_ms.unwrap() > first.started_at_ms);
    assert_eq!(record.starts("n1", began_ms - 20), 1);
    assert_eq!(record.starts("n1", world.clock.now_ms()), 0);
    assert_eq!(record.starts("n2", 0), 0);
    assert!(record.running("n1").is_none());
}

#[tokio::test(flavor = "multi_thread")]
async fn hashes_running_binary_after_path_is_replaced() {
    let world = Fixture::new();
    let setup = &world.setups[0];
    let path = world.root.path().join("installed");
    copy(&world.old.path, &path);
    let node = setup.start_healthy(&path).await;
    let replacement = world.root.path().join("aside");
    copy(&world.new.path, &replacement);
    std::fs::rename(&replacement, &path).unwrap();
    let observer = world.observer();
    wait_until(
        NODE_TIMEOUT,
        "the observer has found the process",
        || async { observer.observations().running("n1").is_some() },
    )
    .await;
    let record = observer.finish().await;
    assert_eq!(
        record.running("n1").unwrap().digest.as_ref(),
        Some(&world.old.sha256)
    );
    node.stop().await;
}

/// Copies in a child process to avoid "text file busy" (see `Recipe::build`).
fn copy(from: &Path, to: &Path) {
    let status = std::process::Command::new("cp")
        .arg(from)
        .arg(to)
        .status()
        .unwrap();
    assert!(status.success());
}

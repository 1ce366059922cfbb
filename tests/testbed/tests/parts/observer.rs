//! Tests the testbed's observer, which polls the process list and each database's health endpoint.
//! It must record process starts and exits, health, and the digest of the running binary. The tests
//! run a reference node without a daemon.

use std::path::Path;

use aegis_updates_testbed::observations::{Health, Observations};
use aegis_updates_testbed::support::node::NODE_TIMEOUT;
use aegis_updates_testbed::support::wait::wait_until;

use crate::fixture::Fixture;

#[tokio::test(flavor = "multi_thread")]
async fn records_starts_exits_digests_and_health() {
    let fixture = Fixture::new();
    let setup = &fixture.setups[0];
    let observer = fixture.observer();
    let began_ms = fixture.clock.now_ms();
    let node = setup.start_healthy(&fixture.old.path).await;
    let pid = node.pid().unwrap();
    let wait_observed = |description: &'static str, predicate: fn(&Observations) -> bool| {
        let observer = &observer;
        async move {
            wait_until(NODE_TIMEOUT, description, || async {
                predicate(&observer.observations())
            })
            .await
        }
    };
    wait_observed("the process has a digest", |observed| {
        observed
            .processes
            .iter()
            .any(|process| process.digest.is_some())
    })
    .await;
    setup.set_fault("never-healthy").await;
    wait_observed("the database is unhealthy", |observed| {
        matches!(
            observed.health_at("n1", u64::MAX),
            Some(Health::Unhealthy { .. })
        )
    })
    .await;
    node.kill().await;
    wait_observed("the process has exited", |observed| {
        observed
            .processes
            .iter()
            .all(|process| process.ended_at_ms.is_some())
    })
    .await;

    let observed = observer.finish().await;
    assert_eq!(observed.processes.len(), 1, "{:?}", observed.processes);
    let first = &observed.processes[0];
    assert_eq!(
        (first.instance.pid, first.digest.as_ref()),
        (pid, Some(&fixture.old.sha256))
    );
    // The kernel truncates the start time to a clock tick of 10 ms, so allow two ticks.
    assert!(
        first.started_at_ms + 20 >= began_ms,
        "{first:?} must not start before the test, at {began_ms}"
    );
    assert!(first.ended_at_ms.unwrap() > first.started_at_ms);
    assert_eq!(observed.starts("n1", began_ms - 20), 1);
    assert_eq!(observed.starts("n1", fixture.clock.now_ms()), 0);
    assert_eq!(observed.starts("n2", 0), 0);
    assert!(observed.running("n1").is_none());
}

#[tokio::test(flavor = "multi_thread")]
async fn hashes_running_binary_after_path_is_replaced() {
    let fixture = Fixture::new();
    let setup = &fixture.setups[0];
    let path = fixture.root.path().join("installed");
    copy(&fixture.old.path, &path);
    let node = setup.start_healthy(&path).await;
    let replacement = fixture.root.path().join("aside");
    copy(&fixture.new.path, &replacement);
    std::fs::rename(&replacement, &path).unwrap();
    let observer = fixture.observer();
    wait_until(
        NODE_TIMEOUT,
        "the observer has found the process",
        || async { observer.observations().running("n1").is_some() },
    )
    .await;
    let observed = observer.finish().await;
    assert_eq!(
        observed.running("n1").unwrap().digest.as_ref(),
        Some(&fixture.old.sha256)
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

//! Tests the testbed's load balancer with three stand-in databases and fake daemons. The balancer
//! must route to a database according to its daemon's `/ready`, close connections to drained
//! backends and hide no failures. Also tests that `read_back` detects lost writes.

use aegis_updates_testbed::read_back::read_back;
use aegis_updates_testbed::support::http;
use aegis_updates_testbed::support::node::NODE_TIMEOUT;
use aegis_updates_testbed::support::wait::wait_until;

use crate::fixture::{Fixture, failures, load_for, three_fake_daemons};

#[tokio::test(flavor = "multi_thread")]
async fn daemon_death_does_not_change_rotation() {
    let fixture = Fixture::new();
    let mut daemons = three_fake_daemons().await;
    let mut nodes = fixture.start_all().await;
    let balancer = fixture.balancer(&daemons).await;
    assert_eq!(balancer.in_rotation(), ["n1", "n2", "n3"]);

    daemons[0].set_status(503);
    let wait_for_rotation = |expected: &'static [&'static str]| {
        let balancer = &balancer;
        async move {
            let description = format!("the rotation is {expected:?}");
            wait_until(NODE_TIMEOUT, &description, || async {
                balancer.in_rotation() == expected
            })
            .await;
        }
    };
    wait_for_rotation(&["n2", "n3"]).await;
    // All daemons die. n1 last reported not ready, and the others ready.
    let addresses: Vec<String> = daemons
        .drain(..)
        .map(|daemon| daemon.address.clone())
        .collect();
    for address in &addresses {
        wait_until(NODE_TIMEOUT, "the daemon is gone", || async {
            http::request("GET", address, "/ready", None).await.is_err()
        })
        .await;
    }
    let log = load_for(&balancer, fixture.clock, 200).await;
    assert_eq!(failures(&log), Vec::<String>::new());
    assert_eq!(
        balancer.in_rotation(),
        ["n2", "n3"],
        "the rotation follows the last readiness and the databases' health"
    );
    assert!(
        log.acknowledged.iter().all(|write| write.backend != "n1"),
        "a drained node receives no writes"
    );

    // Stopping n3's database still removes it from rotation.
    nodes.pop().unwrap().stop().await;
    wait_for_rotation(&["n2"]).await;
    for node in nodes {
        node.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn failed_request_is_not_retried() {
    let fixture = Fixture::new();
    let daemons = three_fake_daemons().await;
    let nodes = fixture.start_all().await;
    let balancer = fixture.balancer(&daemons).await;
    // With this fault, n2 passes its health check but fails every write.
    fixture.setups[1].set_fault("lying-health").await;
    let log = load_for(&balancer, fixture.clock, 200).await;
    let failed = failures(&log);
    assert!(!failed.is_empty(), "writes to n2 must fail");
    assert!(
        failed
            .iter()
            .all(|line| line.contains("write n2 FAILED HTTP 500")),
        "{failed:?}"
    );
    assert!(log.acknowledged.iter().all(|write| write.backend != "n2"));

    let result = read_back(&log.acknowledged, &fixture.addresses()).await;
    assert_eq!(
        (result.checked, result.lost.len()),
        (log.acknowledged.len(), 0),
        "{:?}",
        result.lost
    );
    for node in nodes {
        node.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn leaving_rotation_closes_pooled_connections() {
    let mut fixture = Fixture::new();
    // Heartbeats between peers would be connections too.
    for setup in &mut fixture.setups {
        setup.peers.clear();
    }
    let daemons = three_fake_daemons().await;
    let nodes = fixture.start_all().await;
    let balancer = fixture.balancer(&daemons).await;
    let log = load_for(&balancer, fixture.clock, 50).await;
    assert_eq!(failures(&log), Vec::<String>::new());
    let first = &fixture.setups[0];
    assert!(first.connections() > 0, "the balancer keeps connections");
    daemons[0].set_status(503);
    wait_until(NODE_TIMEOUT, "no connection to n1 is left", || async {
        first.connections() == 0
    })
    .await;
    for node in nodes {
        node.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn read_back_detects_lost_writes() {
    let fixture = Fixture::new();
    let daemons = three_fake_daemons().await;
    let mut nodes = fixture.start_all().await;
    let balancer = fixture.balancer(&daemons).await;
    let log = load_for(&balancer, fixture.clock, 100).await;
    let writes_on_n3 = log
        .acknowledged
        .iter()
        .filter(|write| write.backend == "n3")
        .count();
    assert!(writes_on_n3 > 0);
    // Restart n3 without its data.
    nodes.pop().unwrap().stop().await;
    std::fs::remove_file(fixture.setups[2].data_dir.join("data.log")).unwrap();
    nodes.push(fixture.setups[2].start_healthy(&fixture.old.path).await);
    let result = read_back(&log.acknowledged, &fixture.addresses()).await;
    assert_eq!(result.lost.len(), writes_on_n3, "{:?}", result.lost);
}

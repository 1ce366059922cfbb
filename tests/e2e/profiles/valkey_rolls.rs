//! Rolls a Valkey primary and two replicas under writes.

use std::cell::Cell;
use std::time::Duration;

use aegis_updates_testbed::stage::WAIT_TIMEOUT;
use aegis_updates_testbed::support::wait::wait_for;
use tokio::time::sleep;

use super::isolate;
use super::lab::NODES;
use super::valkey::{self, NEW, OLD, SERVER, call};

const WRITE_INTERVAL: Duration = Duration::from_millis(30);

#[tokio::test]
#[ignore = "needs real databases: `cargo xtask suites profiles`"]
async fn roll_and_rollback_fail_over_once_and_keep_every_key() {
    let Some(lab) =
        isolate("valkey_rolls::roll_and_rollback_fail_over_once_and_keep_every_key").await
    else {
        return;
    };
    // By name order and by the daemons' leader, n2 would not be the last node.
    valkey::install(&lab, 1);
    lab.start().await;
    for node in NODES {
        valkey::link_libraries(&lab.hosts.host(node).join("updater"));
    }
    let mut keys = Vec::new();
    assert_one_failover(lab.roll(SERVER, NEW), NEW, &mut keys).await;
    assert_one_failover(lab.assert_succeeds("rollback"), OLD, &mut keys).await;
    lab.wait_until_ok().await;
}

async fn assert_one_failover(
    plan: impl Future<Output = ()>,
    version: &str,
    keys: &mut Vec<String>,
) {
    let is_done = Cell::new(false);
    let run_plan = async {
        plan.await;
        is_done.set(true);
    };
    let (primaries, ()) = tokio::join!(write_until(&is_done, keys), run_plan);
    assert_eq!(primaries.len(), 2, "writes went to nodes {primaries:?}");
    let (read_all, values) = (format!("MGET {}", keys.join(" ")), keys.join("\n"));
    for node in NODES {
        let role = if node == primaries[1] {
            "role:master".to_owned()
        } else {
            format!("master_port:{}", valkey::port(primaries[1]))
        };
        let info = call(node, "INFO").await.unwrap();
        for line in [role, format!("valkey_version:{version}")] {
            assert!(info.contains(&line), "node {node} lacks {line}:\n{info}");
        }
        wait_for(
            WAIT_TIMEOUT,
            "the node has every acknowledged key",
            async || (call(node, &read_all).await? == values).then_some(()),
        )
        .await;
    }
}

/// Adds each acknowledged key to `keys`. Returns the nodes that accepted writes, in order.
async fn write_until(is_done: &Cell<bool>, keys: &mut Vec<String>) -> Vec<usize> {
    let mut primaries = Vec::new();
    while !is_done.get() {
        // Trying every node also finds a former primary that restarts as a second one.
        for node in NODES {
            let key = format!("key-{}", keys.len());
            if call(node, &format!("SET {key} {key}")).await.as_deref() == Some("OK") {
                keys.push(key);
                primaries.push(node);
            }
        }
        sleep(WRITE_INTERVAL).await;
    }
    primaries.dedup();
    primaries
}

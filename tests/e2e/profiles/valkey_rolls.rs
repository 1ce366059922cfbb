//! Rolls a Valkey primary and two replicas under writes.

use std::cell::Cell;
use std::time::Duration;

use aegis_updates_testbed::stage::WAIT_TIMEOUT;
use aegis_updates_testbed::support::wait::wait_for;
use tokio::time::sleep;

use super::isolate;
use super::lab::{Lab, NODES};
use super::valkey::{self, NEW, OLD, SERVER, call};

/// By name order and by the daemons' leader, n2 would not be the last node.
const PRIMARY: usize = 1;
const WRITE_INTERVAL: Duration = Duration::from_millis(30);

#[tokio::test]
#[ignore = "needs real databases: `cargo xtask suites profiles`"]
async fn roll_and_rollback_hand_back_and_keep_every_key() {
    let Some(lab) = isolate("valkey_rolls::roll_and_rollback_hand_back_and_keep_every_key").await
    else {
        return;
    };
    valkey::install(&lab, PRIMARY);
    valkey::configure(&lab, 0, "replica-priority 0");
    valkey::start(&lab).await;
    let mut keys = Vec::new();
    assert_hands_back(&lab, lab.roll(SERVER, NEW), NEW, &mut keys).await;
    let rollback = async {
        let run = lab.run("rollback", "").await;
        assert_eq!(run.exit_code, 0);
        assert!(run.output.contains("writes move"));
    };
    assert_hands_back(&lab, rollback, OLD, &mut keys).await;
}

async fn assert_hands_back(
    lab: &Lab,
    plan: impl Future<Output = ()>,
    version: &str,
    keys: &mut Vec<String>,
) {
    let is_done = Cell::new(false);
    let run_plan = async {
        plan.await;
        valkey::wait_for_line(PRIMARY, "ROLE", "master").await;
        lab.wait_until_ok().await;
        is_done.set(true);
    };
    let (primaries, ()) = tokio::join!(write_until(&is_done, keys), run_plan);
    assert_eq!(primaries, [PRIMARY, 2, PRIMARY]);
    let (read_all, values) = (format!("MGET {}", keys.join(" ")), keys.join("\n"));
    for node in NODES {
        let role = if node == PRIMARY {
            "role:master".to_owned()
        } else {
            format!("master_port:{}", valkey::port(PRIMARY))
        };
        for line in [role, format!("valkey_version:{version}")] {
            valkey::wait_for_line(node, "INFO", &line).await;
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
    let mut is_last_round = false;
    while !is_last_round {
        is_last_round = is_done.get();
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

//! Tests a roll during which two of three databases are unavailable while all daemons stay up. The
//! outage starts while the second node is soaking.
//!
//! The plan treats this as a loss of the databases' quorum, and rolls back, only if it outlasts the
//! grace period.

use std::collections::BTreeSet;
use std::future::ready;
use std::time::Duration;

use aegis_updates_cluster::journal::fact::Fact;
use aegis_updates_model::plans::progress::Step;
use aegis_updates_testbed::observer::Observer;
use aegis_updates_testbed::process::ProcessInstance;
use aegis_updates_testbed::stage;
use aegis_updates_testbed::stage::WAIT_TIMEOUT;
use aegis_updates_testbed::support::http;
use aegis_updates_testbed::support::wait::wait_until;
use serde_json::json;
use tokio::time::{Instant, sleep};

use crate::roll_tracker::{NodeOrder, Roll, assert_all_run};

/// How long the databases are unhealthy before they crash in the short outage. Their supervisors
/// restart them 0.5 s later.
const UNHEALTHY_TIME: Duration = Duration::from_secs(1);

#[tokio::test(flavor = "multi_thread")]
#[ignore = "a slow scenario: cargo xtask test --real"]
async fn long_outage_of_two_databases_rolls_back() {
    let cluster = stage::cluster().await;
    let observer = stage::observe(&cluster).await;
    let mut roll = Roll::begin(&cluster).await;
    // After one kill, a victim is healthy again for a moment. The soak must not end then, nor before a
    // starved test has begun to kill.
    let (api, soak) = (&cluster.api, json!({ "deadlines": { "soak": "12s" } }));
    let edit = api.request(&api.members[0], "PATCH", "/plans/p-1", Some(&soak), None);
    edit.await.unwrap().into_success("edit").unwrap();
    let order = roll.until_second_enters(Step::Soaking).await;
    let updating_process = observer.instance(&order.updating).unwrap();
    let victims = [order.updated.clone(), order.last.clone()];
    let first_kill = Instant::now();
    let mut killed = BTreeSet::new();
    // The condition is never true, so this keeps killing until the other branch completes.
    let keep_killing = wait_until(2 * WAIT_TIMEOUT, "the quorum loss is detected", || {
        kill_restarted(&observer, &victims, &mut killed);
        ready(false)
    });
    tokio::select! {
        () = keep_killing => {}
        _ = roll.wait_for_fact("the quorum loss is detected", |fact| matches!(fact, Fact::QuorumLost { .. })) => {}
    }
    let detected_after = first_kill.elapsed();
    let grace = cluster.tools.timings.quorum_loss_grace.as_duration();
    assert!(
        detected_after >= grace,
        "the loss was detected after {detected_after:?}, within the grace period"
    );
    assert_eq!(
        observer.instance(&order.updating),
        Some(updating_process),
        "a third database was stopped while two were down"
    );
    let losses = roll.quorum_losses();
    println!("detected {detected_after:?} after the first kill: {losses:?}");
    assert!(
        victims.iter().all(|name| losses[0].contains(name.as_str())),
        "{losses:?}"
    );

    assert_eq!(
        roll.wait_for_end().await,
        "RolledBack",
        "{:#?}",
        roll.facts().collect::<Vec<_>>()
    );
    assert_all_run(&cluster, &observer, &roll.old).await;
    assert_updated_nodes_rolled_back(&roll, &order);
}

#[tokio::test(flavor = "multi_thread")]
async fn short_outage_of_two_databases_is_tolerated() {
    let cluster = stage::cluster().await;
    let observer = stage::observe(&cluster).await;
    let mut roll = Roll::begin(&cluster).await;
    let order = roll.until_second_enters(Step::Soaking).await;
    let victims = [order.updated.clone(), order.last.clone()];
    let outage_start_ms = cluster.tools.clock.now_ms();
    let fault = json!({ "fault": "never-healthy" });
    for name in &victims {
        let address = cluster.host(name).unwrap().ports.database.address();
        http::request("POST", &address, "/fault", Some(&fault))
            .await
            .unwrap();
    }
    let most_down = || {
        let observations = observer.observations();
        observations.max_unavailable(outage_start_ms, u64::MAX).0
    };
    sleep(UNHEALTHY_TIME).await;
    let is_observed = async || most_down() >= 2;
    wait_until(WAIT_TIMEOUT, "the outage is observed", is_observed).await;
    // The restart clears the fault. A second crash would count as a crash loop.
    kill_restarted(&observer, &victims, &mut BTreeSet::new());
    assert_eq!(
        most_down(),
        2,
        "exactly two databases must have been down at the same time"
    );
    assert_eq!(
        roll.wait_for_end().await,
        "Completed",
        "{:?}",
        roll.quorum_losses()
    );
    assert_eq!(roll.quorum_losses(), Vec::<String>::new());
    assert_all_run(&cluster, &observer, &roll.new).await;
}

/// Kills each named database's current process, unless it is already in `killed`.
fn kill_restarted(observer: &Observer, names: &[String], killed: &mut BTreeSet<ProcessInstance>) {
    for process in names.iter().filter_map(|name| observer.instance(name)) {
        if killed.insert(process) {
            stage::kill(process.pid);
        }
    }
}

/// Asserts that the plan rolled back the two nodes that it had updated, and not the third.
fn assert_updated_nodes_rolled_back(roll: &Roll, order: &NodeOrder) {
    let rolled_back: BTreeSet<&str> = roll
        .facts()
        .filter_map(|fact| match fact {
            Fact::NodeStatus { node, to, .. } if to == "RolledBack" => Some(node.as_str()),
            _ => None,
        })
        .collect();
    assert_eq!(
        rolled_back,
        BTreeSet::from([&*order.updated, &*order.updating])
    );
}

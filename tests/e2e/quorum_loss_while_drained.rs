//! Tests a loss of quorum while a node is drained but has no restart permit yet. Its host returns
//! it to rotation and never stops its database.

use aegis_updates_model::base::duration::Millis;
use aegis_updates_model::base::limits::PERMIT_WAIT;
use aegis_updates_model::plans::progress::Step;
use aegis_updates_testbed::releases::Recipe;
use aegis_updates_testbed::stage;
use aegis_updates_testbed::stage::WAIT_TIMEOUT;
use aegis_updates_testbed::timings::Timings;
use hyper::StatusCode;
use tokio::time::Instant;

use crate::quorum_loss::{StopMode, resume_daemons, stop_daemons, wait_for_ready_status};
use crate::roll_tracker::{NAMES, Roll, assert_all_run};

/// Long enough that the quorum is lost before the restart permit, even if a busy machine reads the
/// journal late.
const DRAIN_GRACE: Millis = Millis(6_000);

#[tokio::test(flavor = "multi_thread")]
#[ignore = "a slow scenario: cargo xtask test --real"]
async fn drained_node_returns_to_rotation_without_quorum() {
    let mut timings = Timings::DEMO;
    timings.drain_grace = DRAIN_GRACE;
    let mut cluster = stage::cluster_with(timings, &Recipe::healthy("1.0.0")).await;
    let observer = stage::observe(&cluster).await;
    let mut roll = Roll::begin(&cluster).await;
    let order = roll.until_second_enters(Step::Draining).await;
    let updating = &order.updating;
    wait_for_ready_status(
        &cluster,
        updating,
        StatusCode::SERVICE_UNAVAILABLE,
        WAIT_TIMEOUT,
    )
    .await;
    let processes = || {
        let observations = observer.observations();
        let instance_of = |name| observations.running(name).map(|process| process.instance);
        NAMES.map(instance_of)
    };
    let before = processes();
    // Freeze the other two daemons. The host must give up waiting for its permit and become ready
    // again.
    let others = [order.updated.clone(), order.last.clone()];
    stop_daemons(&mut cluster, &others, StopMode::Frozen).await;
    let lost_at = Instant::now();
    let started = observer.observations().starts(updating, roll.from_ms);
    assert_eq!(
        started, 0,
        "the database was restarted before the quorum was lost"
    );
    wait_for_ready_status(
        &cluster,
        updating,
        StatusCode::OK,
        PERMIT_WAIT.as_duration(),
    )
    .await;
    println!(
        "back in rotation {:?} after the quorum loss",
        lost_at.elapsed()
    );
    assert_eq!(processes(), before, "a database was restarted");
    resume_daemons(&mut cluster, &others, StopMode::Frozen).await;

    // The outage outlasted the grace period, so the updated node is rolled back. The drained node
    // was never changed.
    roll.assert_ends_as("RolledBack").await;
    assert_all_run(&cluster, &observer, &roll.old).await;
    let starts = |name: &String| observer.observations().starts(name, roll.from_ms);
    // The updated node's database started twice: for its update and for its rollback.
    let starts = [&order.updated, updating, &order.last].map(starts);
    assert_eq!(starts, [2, 0, 0]);
}

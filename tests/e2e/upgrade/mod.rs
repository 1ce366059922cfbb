//! Upgrades running clusters from the previous release to this build.
//!
//! A seed chooses the cluster's size, the order of the hosts, the pauses and the crashes. Tokens are
//! created through every member meanwhile. No acknowledged token may be lost, no member may diverge,
//! and no database may restart. `ONLY`, `FROM` and `ROUNDS` select the seeds.

mod builds;
mod checks;
mod large_state;
mod mixed_cluster;
mod processes;
mod script;
mod writer;

use std::time::Duration;

use aegis_updates_model::base::duration::Millis;
use aegis_updates_model::base::ids::PlanId;
use aegis_updates_model::base::limits::NODES_MAX;
use aegis_updates_model::plans::strategy::OnNodeFailure;
use aegis_updates_testbed::cluster::Cluster;
use aegis_updates_testbed::journal::Journal;
use aegis_updates_testbed::ports::Port;
use aegis_updates_testbed::scenarios;
use aegis_updates_testbed::stage::{WAIT_TIMEOUT, wait_for_plan_end};
use aegis_updates_testbed::support::wait::wait_until;
use aegis_updates_testbed::timings::Timings;
use tokio::time::{Instant, sleep};

pub use self::builds::Build;
use self::mixed_cluster::MixedCluster;
pub use self::processes::DatabasePids;
use self::script::Script;
use self::writer::Writer;
use crate::rounds::harness::batch::seeds_from_environment;

const PLAN_TIMEOUT: Duration = Duration::from_secs(240);
/// The largest request that a member accepts, and therefore the largest log entry.
const ENTRY_BYTES_MAX: usize = 32 << 20;

/// A plan's own deadlines outlast the pauses, as the defaults do. The quorum's grace period does not.
const TIMINGS: Timings = Timings {
    soak: Millis(2_500),
    verify: Millis(90_000),
    rejoin: Millis(90_000),
    health_grace: Millis(90_000),
    ..Timings::DEMO
};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a released build: cargo xtask upgrade"]
async fn generated_upgrades_lose_nothing() {
    for seed in seeds_from_environment(12) {
        let script = Script::new(seed);
        println!("seed {seed}: {script:?}");
        let started = Instant::now();
        let writes = run(&script).await;
        println!(
            "seed {seed} passed in {} s: members={} open-plan={} acknowledged={writes}",
            started.elapsed().as_secs(),
            script.names.len(),
            script.has_open_plan,
        );
    }
}

/// Returns the number of acknowledged writes.
async fn run(script: &Script) -> usize {
    let mut mixed = MixedCluster::form(script.names, TIMINGS).await;
    let pids = DatabasePids::watch(&mixed.cluster);
    let writer = Writer::start(&mixed.cluster.api);
    checks::majority_accepts_writes(&mixed, &writer).await;
    if script.has_open_plan {
        begin_roll(&mixed.cluster).await;
    }
    for step in &script.steps {
        mixed.upgrade(step).await;
        checks::majority_accepts_writes(&mixed, &writer).await;
        if !mixed.remaining().is_empty() {
            checks::status_names_remaining_hosts(&mut mixed, step.host).await;
        }
        sleep(step.pause).await;
    }
    if script.has_open_plan {
        wait_for_completion(&mixed.cluster).await;
    }
    checks::previous_release_refuses_to_start(&mut mixed, script.steps[0].host).await;
    checks::status_is_ok(&mut mixed).await;
    let acknowledged = writer.finish();
    checks::members_agree(&mixed.cluster).await;
    checks::every_member_has_tokens(&mixed.cluster, &acknowledged).await;

    let runs = 1 + usize::from(script.has_open_plan);
    let pids = pids.seen();
    assert!(pids.iter().all(|it| it.len() == runs), "{pids:?}");
    acknowledged.len()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a released build: cargo xtask upgrade"]
async fn state_of_the_largest_cluster_is_upgraded() {
    let script = Script::new(6);
    // Unoptimized daemons need seconds to copy this state.
    let timings = Timings {
        heartbeat: Millis(500),
        election_min: Millis(3_000),
        election_max: Millis(6_000),
        quorum_loss_grace: Millis(36_000),
        ..TIMINGS
    };
    let mut mixed = MixedCluster::form(script.names, timings).await;
    begin_roll(&mixed.cluster).await;
    wait_for_completion(&mixed.cluster).await;
    checks::members_agree(&mixed.cluster).await;
    let pids = DatabasePids::watch(&mixed.cluster);

    let unused = Port::lease().unwrap();
    for name in script.names {
        mixed.cluster.stop_daemon(name).await;
    }
    for name in script.names {
        let raft = mixed.cluster.path(name, "updater/raft");
        let size = large_state::inflate(&raft, &unused.address());
        println!("the state of {name} has {size} bytes");
        assert!(size > ENTRY_BYTES_MAX);
    }
    for name in script.names {
        mixed.start(name).await;
    }

    let writer = Writer::start(&mixed.cluster.api);
    checks::majority_accepts_writes(&mixed, &writer).await;
    for step in &script.steps {
        let started = Instant::now();
        mixed.upgrade(step).await;
        checks::majority_accepts_writes(&mixed, &writer).await;
        println!("{step:?} took {} s", started.elapsed().as_secs());
    }
    let acknowledged = writer.finish();
    checks::members_agree(&mixed.cluster).await;
    checks::every_member_has_tokens(&mixed.cluster, &acknowledged).await;
    let nodes = mixed.cluster.get("/nodes?consistency=local").await;
    assert_eq!(nodes["nodes"].as_array().unwrap().len(), NODES_MAX);
    assert!(pids.seen().iter().all(|it| it.len() == 1));
}

/// Starts the cluster's first plan, and waits until it is updating a node.
async fn begin_roll(cluster: &Cluster) {
    let (release, url) = cluster.publish_healthy("1.1.0", "1.1.0").await;
    let mut body = scenarios::plan_body(cluster, &release, &url, OnNodeFailure::RollbackNode);
    body["strategy"]["allow_downtime"] = (cluster.hosts.len() == 1).into();
    cluster.api.start_plan(&body, "roll").await.unwrap();
    let is_updating = async || {
        let nodes = cluster.get("/nodes").await;
        let mut nodes = nodes["nodes"].as_array().unwrap().iter();
        // `in_hand` is the API's name for a node that is being updated.
        nodes.any(|node| node["in_hand"] == true)
    };
    wait_until(WAIT_TIMEOUT, "a node is being updated", is_updating).await;
}

/// Waits for the first plan, which must neither pause nor roll back.
async fn wait_for_completion(cluster: &Cluster) {
    let mut journal = Journal::new(cluster.api.clone());
    let end = wait_for_plan_end(&mut journal, 0, PLAN_TIMEOUT, PlanId(1)).await;
    let (status, detail) = end.unwrap();
    assert_eq!(status, "Completed", "{detail}");
}

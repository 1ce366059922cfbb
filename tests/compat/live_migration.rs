//! Tests upgrading the daemons of a running three-node cluster from the release with storage format
//! 1 to the current build, which migrates their data. A plan that the old release started must
//! still complete. `cargo xtask upgrade` builds that release and runs these tests.

use aegis_updates_testbed::support::programs::assert_prints;

use crate::cluster::{CURRENT_BUILD, Cluster, NODES, released_build};
use crate::open::{assert_members_agree, assert_serving};
use crate::scenario::{self, NEW_VERSION};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a released build: cargo xtask upgrade"]
async fn databases_keep_running_when_all_daemons_are_upgraded() {
    let mut cluster = Cluster::new(released_build()).await;
    scenario::form(&mut cluster).await;
    let plan = scenario::start_roll(&cluster).await;
    cluster.run("db1", &format!("plan pause {plan}")).await;
    cluster.stop_all().await;
    // `run-database` is the supervisor process that keeps a database running.
    let (old_database_pids, old_supervisor_pids) =
        (cluster.database_pids(), cluster.pids("run-database"));
    assert!(
        old_database_pids.iter().all(|pids| pids.len() == 1),
        "{old_database_pids:?}"
    );

    // The new daemons replace the supervisors, but must not restart the databases.
    cluster.program = CURRENT_BUILD.into();
    cluster.start_all().await;
    let are_replaced = async || {
        let current_pids = cluster.pids("run-database");
        (current_pids.len() == 3
            && current_pids
                .iter()
                .all(|pid| !old_supervisor_pids.contains(pid)))
        .then_some(())
    };
    cluster
        .wait_for("the supervisors are replaced", are_replaced)
        .await;
    assert_members_agree(&cluster).await;
    println!(
        "database PIDs before: {old_database_pids:?}, after: {:?}",
        cluster.database_pids()
    );
    assert_eq!(cluster.database_pids(), old_database_pids);

    cluster
        .run("db1", &format!("plan resume {plan} --forward --yes"))
        .await;
    scenario::finish(&cluster, &plan, "Completed").await;
    assert_serving(&cluster, NEW_VERSION).await;
}

/// The documented procedure stops all daemons first. Skipping that must not damage anything.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a released build: cargo xtask upgrade"]
async fn upgrading_host_by_host_also_converges() {
    let mut cluster = Cluster::new(released_build()).await;
    scenario::form(&mut cluster).await;
    let plan = scenario::start_roll(&cluster).await;
    let leader = cluster.get("db1", "/cluster").await["leader"].take();
    // Upgrade the leader last.
    let mut order = NODES;
    order.sort_by_key(|node| leader == *node);

    cluster.program = CURRENT_BUILD.into();
    for (upgraded_count, node) in order.into_iter().enumerate() {
        cluster.stop(node).await;
        cluster.start(node);
        if upgraded_count == 0 {
            cluster.get(node, "/cluster?consistency=local").await;
            // The old majority still commits writes from the old CLI.
            cluster.program = released_build();
            cluster
                .run(order[2], "token create --role viewer --id between")
                .await;
            cluster.program = CURRENT_BUILD.into();
        } else {
            cluster.get(node, "/cluster").await;
        }
    }
    scenario::finish(&cluster, &plan, "Completed").await;
    assert_serving(&cluster, NEW_VERSION).await;
    assert_members_agree(&cluster).await;
    assert!(
        cluster
            .run(order[0], "token list")
            .await
            .contains("between")
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a released build: cargo xtask upgrade"]
async fn migration_is_refused_while_the_old_daemon_runs() {
    let mut cluster = Cluster::new(released_build()).await;
    scenario::form(&mut cluster).await;
    cluster.program = CURRENT_BUILD.into();
    let output = cluster.serve_command("db1").output().await.unwrap();
    assert_prints(&output.stderr, &["stop that daemon first"]);
    // The format 1 `resident` directory is untouched, and the old daemon still responds.
    assert!(cluster.path("db1/updater/resident").exists());
    cluster.get("db1", "/cluster").await;
}

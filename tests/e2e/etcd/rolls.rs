//! Tests rolls of real etcd members under writes, with and without faults.

use std::time::Duration;

use aegis_updates_cluster::journal::fact::Fact;
use aegis_updates_testbed::journal::Journal;
use aegis_updates_testbed::stage::{self, WAIT_TIMEOUT};
use aegis_updates_testbed::support::wait::wait_for;
use rustix::process::Signal;
use serde_json::{Value, json};
use tokio::time::Instant;

use super::client::{self, Writer};
use super::network::Fault;
use super::{EtcdCluster, PROFILE, releases};
use crate::data_loss::{ROLLED_BACK, assert_output};
use crate::inputs::run_cases;

/// Returns the nodes that were granted an update or a rollback, in order.
async fn granted_nodes(etcd: &EtcdCluster) -> Vec<String> {
    let journal = Journal::read(&etcd.cluster.api).await.unwrap();
    let mut nodes: Vec<String> = Vec::new();
    for record in &journal.records {
        if let Fact::Granted { node, .. } = &record.fact {
            nodes.push(node.to_string());
        }
    }
    nodes.dedup();
    nodes
}

/// Makes n2 the etcd leader. Both name order and the daemons' leader, n1, would put it first.
async fn make_n2_leader(etcd: &EtcdCluster) -> u64 {
    let (leader, _) = client::leader(&etcd.addresses).await;
    let body = json!({ "targetID": client::status(&etcd.addresses[1]).await.unwrap()["header"]["member_id"] });
    client::call(
        &etcd.addresses[leader],
        "maintenance/transfer-leadership",
        body,
        WAIT_TIMEOUT,
    )
    .await
    .unwrap();
    let (leader, term) = client::leader(&etcd.addresses).await;
    assert_eq!(leader, 1);
    wait_for_linearizable_reads(etcd).await;
    wait_for_new_samples(etcd).await;
    term
}

/// Waits until each member answers a linearizable read. etcd can drop a read during a leadership
/// transfer, and that member's later reads then wait for seconds. They include the `caught_up` probe.
async fn wait_for_linearizable_reads(etcd: &EtcdCluster) {
    for address in &etcd.addresses {
        wait_for(WAIT_TIMEOUT, "the member answers a read", async || {
            client::missing_keys(address, 0).await
        })
        .await;
    }
}

/// Waits until each host's health sample was taken after this call. An older one can show the
/// previous leader beside the new one, which blocks a roll.
async fn wait_for_new_samples(etcd: &EtcdCluster) {
    /// Allows for the time between a probe and the arrival of its sample.
    const DELIVERY: Duration = Duration::from_secs(1);
    let called_at = Instant::now();
    wait_for(WAIT_TIMEOUT, "every host has a new sample", async || {
        let elapsed = called_at.elapsed();
        let response = etcd.cluster.api.get("/nodes", WAIT_TIMEOUT).await.ok()?;
        let is_new = |node: &Value| {
            let age = node["age_ms"].as_u64().map(Duration::from_millis);
            age.is_some_and(|age| age + DELIVERY < elapsed)
        };
        let nodes = response["nodes"].as_array()?;
        nodes.iter().all(is_new).then_some(())
    })
    .await;
}

async fn versions(etcd: &EtcdCluster) -> Vec<String> {
    let mut versions = Vec::new();
    for address in &etcd.addresses {
        versions.push(
            client::status(address).await.unwrap()["version"]
                .as_str()
                .unwrap()
                .to_owned(),
        );
    }
    versions
}

async fn wait_for_output(etcd: &EtcdCluster, command: &str, phrases: &[&str]) {
    let mut text = String::new();
    for _ in 0..100 {
        let output = String::from_utf8(etcd.cli(&[command]).await.stdout).unwrap();
        text = output.split_whitespace().collect::<Vec<_>>().join(" ");
        if phrases.iter().all(|phrase| text.contains(phrase)) {
            return println!("{text}");
        }
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    panic!("`{command}` lacks {phrases:?}: {text}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs two versions of etcd: cargo xtask test --real"]
async fn roll_updates_the_leader_last_with_one_leader_change_and_no_failed_write() {
    let [old, new] = releases();
    let etcd = EtcdCluster::start(&old).await;
    let term = make_n2_leader(&etcd).await;
    let writer = Writer::start(&etcd.addresses);
    let rolled = etcd.roll(&new, &[]).await;
    assert_output(&rolled, 0, &[]);
    let (writes, order) = (writer.finish().await, granted_nodes(&etcd).await);
    let elections = client::leader(&etcd.addresses).await.1 - term;
    println!("order {order:?}, {elections} leader change, {writes:?}");
    assert_eq!((order.len(), order[2].as_str(), elections), (3, "n2", 1));
    assert_eq!(versions(&etcd).await, [&*new.version; 3]);
    assert!(!String::from_utf8_lossy(&rolled.stderr).contains("cannot check"));
    // etcd also hands over on SIGTERM, so check that this happened before the signal.
    let log =
        std::fs::read_to_string(etcd.cluster.hosts[1].directory.join("database.log")).unwrap();
    let (before_signal, _) = log.split_once("received terminated signal").unwrap();
    assert!(before_signal.contains("finished leadership transfer"));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs two versions of etcd: cargo xtask test --real"]
async fn member_that_cannot_rejoin_is_rolled_back_and_no_other_is_touched() {
    let [old, new] = releases();
    let etcd = EtcdCluster::start(&old).await;
    make_n2_leader(&etcd).await;
    etcd.network.set(Fault::RejectsVersion(new.version.clone()));
    let (before, writer) = (etcd.pids(), Writer::start(&etcd.addresses));
    let rolled = etcd.roll(&new, &["--verify-deadline", "8s"]).await;
    assert_output(&rolled, ROLLED_BACK, &[]);
    etcd.wait_until_ok().await;
    let (writes, granted) = (writer.finish().await, granted_nodes(&etcd).await);
    let restarted = before
        .iter()
        .zip(etcd.pids())
        .filter(|(before, after)| *before != after);
    println!("granted {granted:?}, {writes:?}");
    assert_eq!((granted.len(), restarted.count()), (1, 1));
    assert_eq!(versions(&etcd).await, [&*old.version; 3]);
}

/// The health probe is replaced by one that passes without a quorum, so that only `caught_up` can
/// detect the partition and the lag.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs two versions of etcd: cargo xtask test --real"]
async fn no_member_is_stopped_while_another_is_partitioned_lagging_or_down() {
    let [old, new] = releases();
    let weak_health = PROFILE.replace(
        r#", condition = { pointer = "/leader", at_least = 1, if_missing = false }"#,
        "",
    );
    assert_ne!(weak_health, PROFILE);
    let etcd = EtcdCluster::start_with_profile(&old, &weak_health).await;
    make_n2_leader(&etcd).await;
    let (before, writer) = (etcd.pids(), Writer::start(&etcd.addresses));
    // The plan is created while all is well, so that the leader's checks are tested, not the CLI's.
    assert_output(
        &etcd
            .run_for(&["plan", "create"], &new, &["--nodes", "n1"])
            .await,
        0,
        &[],
    );
    etcd.network.set(Fault::Partitioned(2));
    wait_for_output(&etcd, "status", &["ATTENTION", "not known to be caught up"]).await;
    etcd.cluster
        .api
        .post(
            "/execute",
            &json!({ "plan_id": "p-1" }),
            "execute",
            WAIT_TIMEOUT,
        )
        .await
        .unwrap();
    let assert_blocked = async |phrase| {
        wait_for_output(&etcd, "explain", &[phrase]).await;
        tokio::time::sleep(Duration::from_secs(3)).await;
        assert_eq!(
            (etcd.pids(), granted_nodes(&etcd).await),
            (before.clone(), Vec::new())
        );
    };
    assert_blocked("n3 is not known to be caught up").await;
    wait_for_output(&etcd, "status", &["ATTENTION", "n1 is next but is blocked"]).await;
    etcd.network.set(Fault::Lagging(2));
    assert_blocked("n3 is not known to be caught up").await;
    stage::signal(before[2].unwrap(), Signal::STOP);
    etcd.network.set(Fault::None);
    assert_blocked("n3 is unhealthy").await;
    stage::signal(before[2].unwrap(), Signal::CONT);
    assert_output(&etcd.cli(&["watch", "p-1"]).await, 0, &[]);
    println!("{:?}", writer.finish().await);
    assert_eq!(
        versions(&etcd).await,
        [&*new.version, &old.version, &old.version]
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs two versions of etcd: cargo xtask test --real"]
async fn preview_warns_if_rejoin_cannot_be_checked() {
    let [old, new] = releases();
    let (health_only, _) = PROFILE.split_once("# A binary that is older").unwrap();
    let etcd = EtcdCluster::start_with_profile(&old, health_only).await;
    let previewed = etcd.run_for(&["plan", "preview"], &new, &[]).await;
    assert_output(
        &previewed,
        0,
        &["cannot check that a restarted database has rejoined"],
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs two versions of etcd: cargo xtask test --real"]
async fn doctor_finds_a_wrong_probe_before_the_daemon_uses_it() {
    let [old, _] = releases();
    let etcd = EtcdCluster::start(&old).await;
    let script = r#"mistake() { sed "$1" $CONFIG > edited.toml; says "FAIL database: .*$2" au doctor --config edited.toml; }
        mistake 's,kv/range,kv/rang,' 'status 404'
        mistake 's,^member_id_pointer = .*,member_id_pointer = "/header/id",' 'no value at /header/id'"#;
    run_cases(&etcd.cluster, &[("wrong probes", script)]).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs two versions of etcd: cargo xtask test --real"]
async fn status_shows_that_the_next_member_is_unhealthy() {
    let [old, new] = releases();
    let etcd = EtcdCluster::start(&old).await;
    make_n2_leader(&etcd).await;
    let frozen = etcd.pids()[2].unwrap();
    stage::signal(frozen, Signal::STOP);
    wait_for_output(&etcd, "status", &["ATTENTION"]).await;
    assert_output(&etcd.roll(&new, &["--detach"]).await, 0, &[]);
    wait_for_output(&etcd, "status", &["UPDATING", "n3 3.4.16 unhealthy; "]).await;
    stage::signal(frozen, Signal::CONT);
}

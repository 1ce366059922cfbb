//! The first seed's example, with its literals replaced, rolls two of three real nodes; then the library
//! takes one of them back. A caller is a process of its own: this test binary, started again.

use std::error::Error;
use std::process::Output;
use std::sync::Arc;
use std::time::Duration;

use aegis_updates::maintenance::{
    ActivationCandidate, ActivationPolicy, ActivationScope, AuthorityId, CacheConfig, Epoch,
    Hash32, MaintenanceService, MaintenanceServiceConfig, OTAConfig, SnapshotConfig,
};
use aegis_updates::orchestrator::{CONTROL_SOCKET_VARIABLE, ClusterNode, UpdateOrchestrator};
use aegis_updates::rollback::rollback_node;
use aegis_updates_testbed::cluster::Cluster;
use aegis_updates_testbed::observations::Observations;
use aegis_updates_testbed::releases::Recipe;
use aegis_updates_testbed::stage;
use aegis_updates_testbed::stage::WAIT_TIMEOUT;
use aegis_updates_testbed::support::wait::wait_until;
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::process::Command;
use tokio::time::timeout;

use crate::maintenance as document;

const ROLL: &str = "LIBRARY_TEST_ROLL";
const TAKE_BACK: &str = "LIBRARY_TEST_TAKE_BACK";
const MAINTAIN: &str = "LIBRARY_TEST_MAINTAIN";
/// The example sets no strategy: two nodes with the product's own grace, settle and soak times.
const ROLL_MAX: Duration = Duration::from_secs(240);

/// What stands in the place of each literal of the example.
#[derive(Serialize, Deserialize)]
struct Literals<'a> {
    binary: &'a str,
    data_dir: &'a str,
    version: &'a str,
    url: &'a str,
    sha256: &'a str,
    #[serde(borrow)]
    first: Named<'a>,
    #[serde(borrow)]
    second: Named<'a>,
}

#[derive(Serialize, Deserialize)]
struct Named<'a> {
    node_id: &'a str,
    name: &'a str,
    address: &'a str,
}

/// The example between its braces; `tests/library.rs` holds it to the seed's text.
#[allow(unused_variables)] // The example looks at nothing that it was answered.
async fn example(literal: &Literals<'_>) -> Result<(), Box<dyn Error>> {
    include!("with_other_literals.txt");
    Ok(())
}

/// The second document's functions, in an order in which somebody would call them.
async fn maintain() -> Result<(), Box<dyn Error>> {
    let timeout = Duration::from_secs(20);
    let service = MaintenanceService::new(MaintenanceServiceConfig {
        snapshot: SnapshotConfig {
            proposal_timeout: timeout,
            approval_timeout: timeout,
            max_proposals: 10,
        },
        ota: OTAConfig {
            soft_fork_auto_activate: true,
            ..OTAConfig::default()
        },
        cache: CacheConfig {
            source: Some(Arc::new(|key| {
                Box::pin(async move { Ok(key.into_bytes()) })
            })),
        },
    })?;
    let authority = || AuthorityId::new("operations");
    document::snapshot_workflow(&service, authority()).await?;
    document::collect_approvals(&service, 2).await?;
    document::finalize_snapshot(&service).await?;
    document::capture_with_fence(&service).await?;
    document::monitor_snapshots(&service).await?;
    document::monitor_upgrades(&service).await?;
    let status = service.snapshot_status().await?;
    assert_eq!(status.last_snapshot_epoch, Epoch::new(100));
    let now = service.get_current_state().await?.compute_digest();
    document::propose_snapshot(&service, authority(), Epoch::new(101), now).await?;
    assert_eq!(service.capture_snapshot().await?.state_digest, now);
    // Who proposes other records than there are gets none.
    let other = Hash32::of(b"other");
    let refused = document::propose_snapshot(&service, authority(), Epoch::new(102), other).await;
    assert!(
        refused
            .unwrap_err()
            .to_string()
            .contains("does not match the proposed digest")
    );

    // Kept where it was asked for, until somebody says that it was changed.
    let key = "a row/of a table";
    let (first, second) = (Epoch::new(7), Epoch::new(8));
    let got = document::query_cache(&service, key, first).await?;
    assert_eq!(got.as_deref(), None, "nobody kept it, and it counts");
    service.cache_set(key, b"old".to_vec(), first).await?;
    let got = document::query_cache(&service, key, first).await?;
    assert_eq!(got.as_deref(), Some(&b"old"[..]));
    document::invalidate_cache(&service, vec![key.to_owned()], second).await?;
    let got = document::query_cache(&service, key, first).await?;
    assert_eq!(got.as_deref(), Some(key.as_bytes()), "from its source");
    assert_eq!(service.get_cached(key).await?, None);

    activate(&service).await
}

/// A release goes to one scope, and where the database cannot do what was asked nothing is touched.
async fn activate(service: &MaintenanceService) -> Result<(), Box<dyn Error>> {
    document::create_maintenance_service()?;
    let candidate = ActivationCandidate::default();
    document::evaluate_activation(&ActivationPolicy::default(), &candidate).await;
    let manager = service.ota("1.1.0");
    let there = std::env::var(MAINTAIN)?;
    let scope = || ActivationScope::Nodes(vec![there.clone()]);
    document::soft_fork_workflow(&manager, scope()).await?;
    loop {
        let status = service.upgrade_status().await?;
        if status.active_upgrades.is_empty() {
            break;
        }
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    // This database keeps no sessions.
    document::execute_managed_quorum_cutover(&manager, ActivationScope::Cluster).await?;
    Ok(())
}

/// The only entry point of the child; as a test of its own it does nothing.
#[tokio::test]
async fn child() {
    if let Ok(literals) = std::env::var(ROLL) {
        example(&serde_json::from_str(&literals).unwrap())
            .await
            .unwrap();
    }
    if std::env::var(MAINTAIN).is_ok() {
        maintain().await.unwrap();
    }
    if let Ok(plan_and_node) = std::env::var(TAKE_BACK) {
        let (plan, node) = plan_and_node.split_once(' ').unwrap();
        let orchestrator = UpdateOrchestrator::new("", "");
        let node = ClusterNode {
            node_id: node.to_owned(),
            name: String::new(),
            address: String::new(),
            is_leader: false,
        };
        rollback_node(&orchestrator, plan, &node).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_seeds_example_rolls_two_nodes_and_one_goes_back() {
    let cluster = stage::cluster().await;
    let observer = stage::observe(&cluster).await;
    let before = observer.observations();
    let from_ms = cluster.tools.clock.now_ms();
    let recipe = Recipe::healthy("1.1.0");
    let (release, url) = cluster.publish(&recipe, "database-1.1.0").await.unwrap();

    // The example calls its first node the leader. Who leads is Raft's answer, not the caller's.
    let second = cluster.leader().await.unwrap();
    let others: Vec<_> = cluster
        .names()
        .into_iter()
        .filter(|name| *name != second)
        .collect();
    let [first, spare] = others.as_slice() else {
        panic!("there are three nodes: {others:?}");
    };
    let databases = cluster.databases();
    let binary = cluster.host(first).unwrap().install_path();
    let data_dir = cluster.host(first).unwrap().database_dir();
    let named = |node_id, name, address| Named {
        node_id,
        name,
        address,
    };
    let literals = Literals {
        binary: &binary.to_string_lossy(),
        data_dir: &data_dir.to_string_lossy(),
        version: &release.version,
        url: &url,
        sha256: &release.sha256,
        first: named(first, "Dashboard", &databases[first]),
        second: named(&second, "NexusScribe", &databases[&second]),
    };
    green(&cluster, &literals).await;
    let literals = serde_json::to_string(&literals).unwrap();
    let rolled = call(&cluster, first, ROLL, &literals).await;
    assert!(rolled.status.success(), "{rolled:#?}");

    runs(&observer.observations(), first, &release.sha256);
    runs(&observer.observations(), &second, &release.sha256);
    let record = observer.observations();
    for name in [first, &second] {
        assert_eq!(record.starts(name, from_ms), 1, "{name}");
    }
    let started = |name: &str| record.running(name).unwrap().started_at_ms;
    assert!(started(first) < started(&second), "the leader came first");

    let history = cluster.api.get("/history", WAIT_TIMEOUT).await.unwrap();
    let plans = history["plans"].as_array().unwrap();
    let [plan] = plans.as_slice() else {
        panic!("one plan was made: {history}");
    };
    assert_eq!(plan["status"], "Completed");
    let id = plan["id"].as_str().unwrap();
    let back = call(&cluster, first, TAKE_BACK, &format!("{id} {first}")).await;
    assert!(back.status.success(), "{back:#?}");

    let maintained = call(&cluster, spare, MAINTAIN, &second).await;
    assert!(maintained.status.success(), "{maintained:#?}");

    let record = observer.finish().await;
    runs(&record, first, &cluster.installed.sha256);
    runs(&record, &second, &release.sha256);
    let life = |record: &Observations| record.running(spare).unwrap().instance;
    assert_eq!(life(&record), life(&before), "{spare} was touched");
}

/// The library's calls on the host `at`, in a process of their own.
async fn call(cluster: &Cluster, at: &str, what: &str, with: &str) -> Output {
    let socket = cluster.host(at).unwrap().directory.join("control.sock");
    let mut command = Command::new(std::env::current_exe().unwrap());
    command
        .args(["live_cluster::child", "--exact", "--nocapture"])
        .env(CONTROL_SOCKET_VARIABLE, socket)
        .env(what, with)
        .kill_on_drop(true);
    let ended = timeout(ROLL_MAX, command.output()).await;
    ended.expect("the call ends").unwrap()
}

/// Waits until executing would not be refused: a cluster that has just formed has gates to open.
async fn green(cluster: &Cluster, literals: &Literals<'_>) {
    let body = json!({
        "version": literals.version, "binary_url": literals.url, "sha256": literals.sha256,
        "nodes": [literals.first.node_id, literals.second.node_id],
    });
    wait_until(WAIT_TIMEOUT, "every gate is green", async || {
        let path = "/plans/preview";
        let member = &cluster.api.members[0];
        let answer = cluster
            .api
            .request(member, "POST", path, Some(&body), None)
            .await;
        answer.is_ok_and(|answer| answer.body["ready"] == true)
    })
    .await;
}

fn runs(record: &Observations, name: &str, sha256: &str) {
    let process = record.running(name).unwrap();
    assert_eq!(process.digest.as_deref(), Some(sha256), "{name}");
}

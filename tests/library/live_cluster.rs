//! Tests the library's update, rollback and maintenance APIs, and the examples from their guides,
//! against a cluster of three real daemons and databases.
//!
//! The library reads its socket path from the environment, so each step runs in a child process:
//! this test binary, started again to run only `child`.

use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use aegis_updates::health::{
    FailureClass, HealthCheck, HealthError, check_node_health, wait_for_healthy,
};
use aegis_updates::maintenance::{
    ActivationCandidate, ActivationDecision, ActivationPolicy, ActivationReason, ActivationScope,
    AuthorityId, CacheConfig, Epoch, Hash32, InFlightIncompatibilityAction, MaintenanceService,
    MaintenanceServiceConfig, OTAConfig, OtaManager, OtaPolicyEvaluator, SnapshotConfig,
    UpgradeProgress,
};
use aegis_updates::orchestrator::{
    CONTROL_SOCKET_VARIABLE, ClusterNode, UpdateOrchestrator, UpdateStatus,
};
use aegis_updates::rollback::{rollback_node, rollback_nodes};
use aegis_updates::version::cluster_versions;
use aegis_updates_testbed::cluster::Cluster;
use aegis_updates_testbed::observations::Observations;
use aegis_updates_testbed::releases::Recipe;
use aegis_updates_testbed::stage;
use aegis_updates_testbed::stage::WAIT_TIMEOUT;
use aegis_updates_testbed::support::profile_directory;
use aegis_updates_testbed::support::wait::wait_until;
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::process::Command;
use tokio::time::timeout;

use crate::maintenance as guide;

// Environment variables that select the step that `child` runs. The value is the step's argument.
const ROLL: &str = "LIBRARY_TEST_ROLL";
const ROLL_BACK: &str = "LIBRARY_TEST_ROLL_BACK";
const ORCHESTRATE: &str = "LIBRARY_TEST_ORCHESTRATE";
const MAINTAIN: &str = "LIBRARY_TEST_MAINTAIN";
/// Long enough to roll two nodes with the default drain and soak times, which the example uses.
const STEP_TIMEOUT: Duration = Duration::from_secs(240);

/// The values that replace the example's string literals.
#[derive(Serialize, Deserialize)]
struct Literals<'a> {
    binary: &'a str,
    data_dir: &'a str,
    version: &'a str,
    url: &'a str,
    sha256: &'a str,
    #[serde(borrow)]
    first: NodeLiterals<'a>,
    #[serde(borrow)]
    second: NodeLiterals<'a>,
}

#[derive(Serialize, Deserialize)]
struct NodeLiterals<'a> {
    node_id: &'a str,
    name: &'a str,
    address: &'a str,
}

/// Runs the orchestrator example. A test in `main.rs` checks that it matches the guide.
#[allow(unused_variables)] // The example does not use the status that it reads.
async fn example(literal: &Literals<'_>) -> Result<(), Box<dyn Error>> {
    include!("with_other_literals.txt");
    Ok(())
}

/// Runs the maintenance guide's examples and checks their effects.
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
    // State snapshots: a majority of the members signs a digest of the cluster state.
    let authority = || AuthorityId::new("operations");
    guide::snapshot_workflow(&service, authority()).await?;
    guide::collect_approvals(&service, 2).await?;
    guide::finalize_snapshot(&service).await?;
    guide::capture_with_fence(&service).await?;
    guide::monitor_snapshots(&service).await?;
    guide::monitor_upgrades(&service).await?;
    let status = service.snapshot_status().await?;
    assert_eq!(status.last_snapshot_epoch, Epoch::new(100));
    let state_digest = service.get_current_state().await?.compute_digest();
    guide::propose_snapshot(&service, authority(), Epoch::new(101), state_digest).await?;
    let captured = service.capture_snapshot().await?;
    assert_eq!(
        (captured.epoch.get(), captured.state_digest),
        (101, state_digest)
    );
    assert!(captured.members.len() >= 2, "{captured:?}");
    assert_eq!(service.pending_snapshots().await?, []);
    assert_eq!(service.commit_snapshot().await, Ok(()));
    assert_eq!(service.approve_snapshot("s-1").await, Ok(()));
    let unknown = service.approve_snapshot("s-999").await.unwrap_err();
    assert_eq!(unknown.code, "unknown_snapshot");
    // A snapshot with the wrong digest is aborted.
    let wrong_digest = Hash32::of(b"other");
    let rejected =
        guide::propose_snapshot(&service, authority(), Epoch::new(102), wrong_digest).await;
    assert!(
        rejected
            .unwrap_err()
            .to_string()
            .contains("does not match the proposed digest")
    );

    // The local daemon serves a cached value until it is invalidated.
    let key = "a row/of a table";
    let (old_epoch, new_epoch) = (Epoch::new(7), Epoch::new(8));
    let value = guide::query_cache(&service, key, old_epoch).await?;
    assert_eq!(value.as_deref(), None, "the key is valid but has no value");
    service.cache_set(key, b"old".to_vec(), old_epoch).await?;
    let value = guide::query_cache(&service, key, old_epoch).await?;
    assert_eq!(value.as_deref(), Some(&b"old"[..]));
    guide::invalidate_cache(&service, vec![key.to_owned()], new_epoch).await?;
    let value = guide::query_cache(&service, key, old_epoch).await?;
    assert_eq!(
        value.as_deref(),
        Some(key.as_bytes()),
        "fetched from the source"
    );
    assert_eq!(service.get_cached(key).await?, None);
    assert!(!service.is_cache_valid(key, old_epoch).await?);
    assert!(service.is_cache_valid(key, new_epoch).await?);
    assert_eq!(service.fetch_fresh(key).await?, key.as_bytes());

    activate(&service).await
}

/// Evaluates a release and rolls it to one scope, then requests an unsupported hard fork.
async fn activate(service: &MaintenanceService) -> Result<(), Box<dyn Error>> {
    guide::create_maintenance_service()?;
    let candidate = ActivationCandidate::default();
    guide::evaluate_activation(&ActivationPolicy::default(), &candidate).await;
    // `ota` returns the manager for over-the-air updates to this version.
    let manager = service.ota("1.1.0");
    let node_name = std::env::var(MAINTAIN)?;
    let scope = || ActivationScope::Nodes(vec![node_name.clone()]);
    evaluate(&scope()).await?;

    // Without `soft_fork_auto_activate`, the plan stays pending. It is a soft fork (`false` below):
    // the old and new versions may run side by side.
    let in_flight = InFlightIncompatibilityAction::Finish;
    let manual = OtaManager::new("1.1.0", OTAConfig::default());
    let cutover = manual
        .begin_scoped_cutover(&scope(), in_flight, false)
        .await?;
    assert_eq!(
        (cutover.partition_required, cutover.in_flight),
        (false, in_flight)
    );
    // The environment selects the daemon.
    let orchestrator = UpdateOrchestrator::new("", "");
    assert_eq!(
        orchestrator.get_plan(&cutover.plan)?.status,
        UpdateStatus::Pending
    );
    orchestrator.execute_plan(&cutover.plan).await?;

    // Run the guide's soft fork, and wait for it to finish.
    guide::soft_fork_workflow(&manager, scope()).await?;
    loop {
        let status = service.upgrade_status().await?;
        if status.active_upgrades.is_empty() {
            break;
        }
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    // The plan starts, but this database cannot delegate sessions, so no node is restarted.
    guide::execute_managed_quorum_cutover(&manager, ActivationScope::Cluster).await?;
    Ok(())
}

/// Evaluates releases in a healthy cluster that trusts no repository.
async fn evaluate(scope: &ActivationScope) -> Result<(), Box<dyn Error>> {
    let codes = |reasons: &[ActivationReason]| -> Vec<String> {
        reasons.iter().map(|reason| reason.code.clone()).collect()
    };
    let evaluator = OtaPolicyEvaluator::new();
    let mut manager = OtaManager::new("1.1.0", OTAConfig::default());
    let report = evaluator.evaluate_in_cluster(&manager, scope).await?;
    assert_eq!(report.decision, ActivationDecision::Deny);
    assert_eq!(codes(&report.policy_reasons), ["no_repository"]);
    assert_eq!(report.plan_blockers, []);

    manager.version = "9.9.9".to_owned();
    let report = evaluator.evaluate_in_cluster(&manager, scope).await?;
    assert_eq!(codes(&report.plan_blockers), ["unknown_release"]);

    manager.version = "not a version".to_owned();
    let malformed = evaluator.evaluate_in_cluster(&manager, scope).await;
    assert_eq!(malformed.unwrap_err().code, "malformed_version");
    Ok(())
}

/// Rolls two of the three nodes, and checks the reported progress and versions.
async fn roll(literals: &Literals<'_>) -> Result<(), Box<dyn Error>> {
    let service = guide::create_maintenance_service()?;
    let is_staged = |it: &UpgradeProgress| {
        it.version == literals.version && [it.ready_count, it.total_devices, it.threshold] == [2; 3]
    };
    let wait_for_staging = async {
        wait_until(WAIT_TIMEOUT, "both nodes are staged", async || {
            let status = service.upgrade_status().await;
            status.is_ok_and(|status| matches!(&status.active_upgrades[..], [it] if is_staged(it)))
        })
        .await;
        Ok(())
    };
    tokio::try_join!(example(literals), wait_for_staging)?;

    let versions = cluster_versions().await?;
    assert!(!versions.agree);
    assert_eq!(versions.nodes.len(), 3);
    for node in versions.nodes {
        let is_updated = [literals.first.node_id, literals.second.node_id].contains(&&*node.name);
        let expected = if is_updated {
            literals.version
        } else {
            "1.0.0"
        };
        assert!(node.reachable, "{node:?}");
        assert_eq!(node.version.as_deref(), Some(expected), "{node:?}");
        assert_eq!(
            node.binary_sha256.as_deref() == Some(literals.sha256),
            is_updated,
            "{node:?}"
        );
    }
    Ok(())
}

/// Runs a plan with the options that relax data protection. Its node already runs the release, so
/// nothing restarts.
async fn orchestrate(literals: &Literals<'_>) -> Result<(), Box<dyn Error>> {
    // The environment selects the daemon.
    let orchestrator = UpdateOrchestrator::new("", "")
        .accept_loss("vault")
        .skip_rehearsal();
    let Literals {
        version,
        url,
        sha256,
        ..
    } = *literals;
    let name = literals.second.node_id;
    let plan = orchestrator.create_plan(version, url, sha256, vec![cluster_node(name)])?;
    assert_eq!((&*plan.version, &*plan.sha256), (version, sha256));
    assert_eq!(plan.status, UpdateStatus::Pending);
    assert_eq!(
        plan.node_statuses,
        [(name.to_owned(), "Pending".to_owned())]
    );
    orchestrator.execute_plan(&plan.id).await?;
    assert_eq!(
        orchestrator.get_plan(&plan.id)?.status,
        UpdateStatus::Completed
    );

    assert_eq!(
        orchestrator.get_plan("p-999").unwrap_err().code,
        "unknown_plan"
    );
    let unknown = rollback_nodes(&orchestrator, "p-999", &[cluster_node(name)]).await;
    assert_eq!(unknown.unwrap_err().code, "unknown_plan");
    Ok(())
}

fn cluster_node(name: &str) -> ClusterNode {
    ClusterNode {
        node_id: name.to_owned(),
        name: String::new(),
        address: String::new(),
        is_leader: false,
    }
}

/// Runs the step that the environment selects.
#[tokio::test]
#[ignore = "the live cluster test runs this in a child process"]
async fn child() -> Result<(), Box<dyn Error>> {
    if let Ok(literals) = std::env::var(ROLL) {
        roll(&serde_json::from_str(&literals)?).await
    } else if let Ok(literals) = std::env::var(ORCHESTRATE) {
        orchestrate(&serde_json::from_str(&literals)?).await
    } else if let Ok(plan_and_node) = std::env::var(ROLL_BACK) {
        let (plan, name) = plan_and_node.split_once(' ').unwrap();
        let orchestrator = UpdateOrchestrator::new("", "");
        Ok(rollback_node(&orchestrator, plan, &cluster_node(name)).await?)
    } else if std::env::var(MAINTAIN).is_ok() {
        maintain().await
    } else {
        Err("no step is selected; run the live cluster test instead".into())
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "a slow scenario: cargo xtask test --real"]
async fn library_updates_rolls_back_and_maintains_a_cluster() {
    let cluster = stage::cluster().await;
    // The observer records the database processes independently of the daemons.
    let observer = stage::observe(&cluster).await;
    let before = observer.observations();
    let from_ms = cluster.tools.clock.now_ms();
    let recipe = Recipe::healthy("1.1.0");
    let (release, url) = cluster.publish(&recipe, "database-1.1.0").await.unwrap();

    // The example marks its first node as the leader. Pass a follower, to check that this is ignored.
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
    let node_literals = |node_id, name, address| NodeLiterals {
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
        first: node_literals(first, "Dashboard", &databases[first]),
        second: node_literals(&second, "NexusScribe", &databases[&second]),
    };
    // Update two nodes. Each must restart once, and the leader's node last.
    wait_until_ready(&cluster, &literals).await;
    let literals = serde_json::to_string(&literals).unwrap();
    run_step(&cluster, first, ROLL, &literals).await;
    check_health(&databases[first], &release.version).await;

    assert_runs(&observer.observations(), first, &release.sha256);
    assert_runs(&observer.observations(), &second, &release.sha256);
    let observed = observer.observations();
    for name in [first, &second] {
        assert_eq!(observed.starts(name, from_ms), 1, "{name}");
    }
    let started_at_ms = |name: &str| observed.running(name).unwrap().started_at_ms;
    assert!(
        started_at_ms(first) < started_at_ms(&second),
        "the leader was updated first"
    );

    // Roll back the first node only.
    let history = cluster.api.get("/history", WAIT_TIMEOUT).await.unwrap();
    let plans = history["plans"].as_array().unwrap();
    let [plan] = plans.as_slice() else {
        panic!("expected one plan: {history}");
    };
    assert_eq!(plan["status"], "Completed");
    let id = plan["id"].as_str().unwrap();
    run_step(&cluster, first, ROLL_BACK, &format!("{id} {first}")).await;

    // The plan's data protection options must reach the daemon.
    run_step(&cluster, spare, ORCHESTRATE, &literals).await;
    let history = cluster.api.get("/history", WAIT_TIMEOUT).await.unwrap();
    let data_policy = &history["plans"][0]["data_policy"];
    assert_eq!(data_policy["accept_loss"], json!(["vault"]), "{history}");
    assert_eq!(data_policy["skip_rehearsal"], true, "{history}");

    // Run the programs in `examples/`, and then the maintenance guide.
    let example = |name| Command::new(profile_directory().join("examples").join(name));
    let mut command = example("orchestrator");
    command.args([&release.version, &url, &release.sha256, &second]);
    let output = run_on(&cluster, spare, command).await;
    assert!(output.contains("Completed"), "{output}");
    let output = run_on(&cluster, spare, example("maintenance")).await;
    assert!(output.contains("cached value: hello"), "{output}");

    run_step(&cluster, spare, MAINTAIN, &second).await;

    // Only the second node is still updated, and the third was never restarted.
    let observed = observer.finish().await;
    assert_runs(&observed, first, &cluster.installed.sha256);
    assert_runs(&observed, &second, &release.sha256);
    let instance = |observed: &Observations| observed.running(spare).unwrap().instance;
    assert_eq!(
        instance(&observed),
        instance(&before),
        "{spare} was restarted"
    );
}

/// Checks the health functions against a database that runs `version`.
async fn check_health(address: &str, version: &str) {
    let check = HealthCheck::new(format!("http://{address}/health"));
    let sample = check_node_health(&check).await;
    assert!(sample.healthy, "{sample:?}");
    assert_eq!(sample.version.as_deref(), Some(version));
    assert_eq!(wait_for_healthy(&check, Some(version)).await, Ok(sample));
    let error = wait_for_healthy(&check, Some("9.9.9")).await.unwrap_err();
    assert!(matches!(error, HealthError::WrongVersion { .. }), "{error}");
    assert_eq!(error.class(), FailureClass::VersionMismatch);
}

/// Runs one step of `child` against the daemon on `host`.
async fn run_step(cluster: &Cluster, host: &str, step: &str, argument: &str) {
    let mut command = Command::new(std::env::current_exe().unwrap());
    command
        .args(["live_cluster::child", "--exact", "--ignored", "--nocapture"])
        .env(step, argument);
    let output = run_on(cluster, host, command).await;
    // The test harness also exits successfully if the filter matches no test.
    assert!(
        output.contains("test result: ok. 1 passed;"),
        "{step}: {output}"
    );
}

/// Runs `command` against the daemon on `host`, asserts that it succeeds, and returns its stdout.
async fn run_on(cluster: &Cluster, host: &str, mut command: Command) -> String {
    let socket = cluster.host(host).unwrap().directory.join("control.sock");
    command
        .env(CONTROL_SOCKET_VARIABLE, socket)
        .kill_on_drop(true);
    let output = timeout(STEP_TIMEOUT, command.output()).await;
    let output = output.expect("the child process timed out").unwrap();
    assert!(output.status.success(), "{output:#?}");
    String::from_utf8(output.stdout).unwrap()
}

/// Waits until the plan could start. Checks block it briefly after the cluster forms.
async fn wait_until_ready(cluster: &Cluster, literals: &Literals<'_>) {
    let body = json!({
        "version": literals.version, "binary_url": literals.url, "sha256": literals.sha256,
        "nodes": [literals.first.node_id, literals.second.node_id],
    });
    wait_until(WAIT_TIMEOUT, "no check blocks the plan", async || {
        let path = "/plans/preview";
        let member = &cluster.api.members[0];
        let response = cluster
            .api
            .request(member, "POST", path, Some(&body), None)
            .await;
        response.is_ok_and(|response| response.body["ready"] == true)
    })
    .await;
}

fn assert_runs(observed: &Observations, name: &str, sha256: &str) {
    let process = observed.running(name).unwrap();
    assert_eq!(process.digest.as_deref(), Some(sha256), "{name}");
}

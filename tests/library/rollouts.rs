//! Tests the release policies, the upgrade status and the runbook methods against real daemons.

use std::error::Error;

use aegis_updates::maintenance::ActivationScope;
use aegis_updates::orchestrator::{CONTROL_SOCKET_VARIABLE, UpdateOrchestrator};
use aegis_updates_testbed::cluster::Cluster;
use aegis_updates_testbed::releases::Recipe;
use aegis_updates_testbed::stage::{self, WAIT_TIMEOUT};
use aegis_updates_testbed::support::wait::wait_until;
use serde_json::{Value, json};
use tokio::process::Command;

use crate::lifecycle::connection;
use crate::maintenance::create_maintenance_service;

/// The environment variable with the plan that `child` reports on.
const PLAN: &str = "LIBRARY_TEST_PLAN";

/// Prints what the library reports about a plan and the scope `edge`. The library reads its socket
/// path from the environment, so this needs its own process.
#[tokio::test]
#[ignore = "`library_report` runs this in a child process"]
async fn child() -> Result<(), Box<dyn Error>> {
    let plan = std::env::var(PLAN)?;
    let service = create_maintenance_service()?;
    let upgrades = service.upgrade_status().await?.active_upgrades;
    let counts: Vec<_> = upgrades
        .iter()
        .map(|it| [it.ready_count, it.total_devices, it.threshold])
        .collect();
    let edge = service
        .scope_status(&ActivationScope::Named("edge".into()))
        .await?;
    let runbook = format!(
        "{:?} {:?} {:?} {:?} {:?}",
        edge.residency,
        edge.transition,
        service.compatibility_class(&plan).await?,
        service.rollback_preference(&plan).await?,
        service.failure_class(&plan).await?,
    );
    let progress = service.upgrade_progress().await?;
    let cluster = service.scope_status(&ActivationScope::Cluster).await?;
    let unknown = service
        .scope_status(&ActivationScope::Nodes(vec!["n9".into()]))
        .await;
    assert_eq!(unknown.unwrap_err().code, "unknown_node");
    let report = json!({
        "counts": counts, "progress": progress, "runbook": runbook, "cluster": cluster.residency,
    });
    println!("\n{report}");
    Ok(())
}

async fn library_report(cluster: &Cluster, plan: &str) -> Value {
    let socket = cluster.host("n1").unwrap().directory.join("control.sock");
    let mut command = Command::new(std::env::current_exe().unwrap());
    command
        .args(["rollouts::child", "--exact", "--ignored", "--nocapture"])
        .env(CONTROL_SOCKET_VARIABLE, socket)
        .env(PLAN, plan)
        .kill_on_drop(true);
    let output = command.output().await.unwrap();
    assert!(output.status.success(), "{output:#?}");
    let stdout = String::from_utf8(output.stdout).unwrap();
    serde_json::from_str(stdout.lines().find(|line| line.starts_with('{')).unwrap()).unwrap()
}

/// Runs the CLI on `n1`, asserts that it succeeds, and returns its stdout.
pub async fn run(cluster: &Cluster, command: &str) -> String {
    let arguments: Vec<_> = command.split(' ').collect();
    let output = stage::run_cli(cluster, "n1", &arguments).await;
    assert!(output.status.success(), "{command}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

async fn run_json(cluster: &Cluster, command: &str) -> Value {
    serde_json::from_str(&run(cluster, &format!("{command} -o json")).await).unwrap()
}

/// Creates a plan for `n2`, which must become healthy within `verify`.
pub async fn create_plan(cluster: &Cluster, recipe: &Recipe, verify: &str) {
    let (release, url) = cluster.publish(recipe, &recipe.version).await.unwrap();
    let body = json!({
        "version": release.version, "binary_url": url, "sha256": release.sha256, "nodes": ["n2"],
        "strategy": { "deadlines": {
            "drain_grace": "100ms", "ready_settle": "100ms", "soak": "100ms", "verify": verify,
        } },
    });
    // Checks block a plan briefly after the cluster forms.
    let api = &cluster.api;
    wait_until(WAIT_TIMEOUT, "no check blocks the plan", async || {
        let preview = api
            .request(&api.members[0], "POST", "/plans/preview", Some(&body), None)
            .await;
        preview.is_ok_and(|response| response.body["ready"] == true)
    })
    .await;
    api.post("/plan", &body, &recipe.version, WAIT_TIMEOUT)
        .await
        .unwrap();
}

async fn execute_until(cluster: &Cluster, plan: &str, status: &str) {
    let (api, body) = (&cluster.api, json!({ "plan_id": plan }));
    api.post("/execute", &body, plan, WAIT_TIMEOUT)
        .await
        .unwrap();
    wait_until(WAIT_TIMEOUT, status, async || {
        let response = api.get(&format!("/plans/{plan}"), WAIT_TIMEOUT).await;
        response.is_ok_and(|response| response["plan"]["status"] == status)
    })
    .await;
}

/// Asserts that the table, the JSON and the library all report `plan` with its one node not ready.
async fn assert_not_ready(cluster: &Cluster, plan: &str, threshold: usize) {
    let report = library_report(cluster, plan).await;
    assert_eq!(report["counts"], json!([[0, 1, threshold]]));
    let document = run_json(cluster, "upgrade status").await;
    assert_eq!(document["active_upgrades"], report["progress"]);
    assert_eq!(document["plans"][0]["id"], plan);
    let table = run(cluster, "upgrade status").await;
    let expected = format!("Ready devices: 0/1\n  Threshold: {threshold}");
    assert!(table.contains(&expected), "{table}");
}

#[tokio::test(flavor = "multi_thread")]
async fn policies_are_journaled_and_sharing_is_enforced() {
    let cluster = stage::cluster().await;
    let recipe = Recipe::healthy("1.1.0");
    let (release, _) = cluster.publish(&recipe, "1.1.0").await.unwrap();
    run(&cluster, "cluster set --url-allow upload://").await;
    let upload = ["release", "upload", "1.1.0", release.path.to_str().unwrap()];
    stage::run_cli_ok(&cluster, "n1", &upload).await;
    let (api, path) = (&cluster.api, format!("/artifacts/{}", release.sha256));
    let is_served = async || {
        let response = api
            .request(&api.members[0], "HEAD", &path, None, None)
            .await;
        response.unwrap().status.is_success()
    };
    assert!(is_served().await);

    // Repeating a policy adds no record.
    for policy in ["discovery 90s", "sharing off", "sharing off"] {
        run(&cluster, &format!("policy {policy}")).await;
    }
    let too_short = stage::run_cli(&cluster, "n1", &["policy", "discovery", "1ms"]).await;
    assert!(!too_short.status.success());
    let policies = run_json(&cluster, "policy get").await;
    assert_eq!(policies["discovery"]["interval"], "90s");
    assert_eq!(policies["sharing"]["enabled"], false);
    let journal = run_json(&cluster, "journal list --family ReleasePolicy").await;
    for fact in ["discovery_policy_published", "sharing_policy_published"] {
        let records = journal["records"].as_array().unwrap().iter();
        let matching = records.filter(|record| record.to_string().contains(fact));
        assert_eq!(matching.count(), 1, "{journal}");
    }

    assert!(!is_served().await);
    let rejected = stage::run_cli(&cluster, "n1", &upload).await;
    assert!(!rejected.status.success(), "{rejected:?}");
    run(&cluster, "policy sharing on").await;
    wait_until(WAIT_TIMEOUT, "the release is served again", is_served).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn upgrade_status_includes_a_plan_that_waits_for_approvals() {
    let cluster = stage::cluster().await;
    create_plan(&cluster, &Recipe::healthy("1.1.0"), "30s").await;
    let document = run_json(&cluster, "upgrade status").await;
    assert_eq!(document["active_upgrades"], json!([]));

    let key = cluster.directory().join("ana").display().to_string();
    run(&cluster, &format!("release keygen {key}")).await;
    let create = format!("token create --role approver --id ana --key {key}.pub");
    run(&cluster, &create).await;
    run(&cluster, "scope set edge --nodes n2 --approvers ana").await;
    assert_not_ready(&cluster, "p-1", 1).await;
    let table = run(&cluster, "upgrade status").await;
    assert!(table.contains("Approvals: 0/1"), "{table}");
}

#[tokio::test(flavor = "multi_thread")]
async fn program_follows_the_failed_rollout_runbook() {
    let cluster = stage::cluster().await;
    run(&cluster, "scope set edge --nodes n2").await;
    create_plan(&cluster, &Recipe::healthy("1.1.0"), "30s").await;
    execute_until(&cluster, "p-1", "Completed").await;
    let report = library_report(&cluster, "p-1").await;
    assert_eq!(report["runbook"], "TargetOnly Idle SoftFork Automatic None");
    assert_eq!(report["cluster"], "coexisting");

    run(&cluster, "scope set edge --nodes n2 --rollback manual").await;
    create_plan(&cluster, &Recipe::faulty("1.2.0", "never-healthy"), "3s").await;
    let report = library_report(&cluster, "p-2").await;
    assert_eq!(
        report["runbook"],
        "LegacyOnly AwaitingCutover SoftFork Manual None"
    );

    execute_until(&cluster, "p-2", "Paused").await;
    let report = library_report(&cluster, "p-2").await;
    let runbook = report["runbook"].as_str().unwrap();
    assert!(
        runbook.ends_with("Manual Some(HealthGateFailed)"),
        "{runbook}"
    );
    assert_not_ready(&cluster, "p-2", 0).await;

    let orchestrator = UpdateOrchestrator::connect(connection(&cluster, 0, &cluster.api.token));
    let report = orchestrator.plan_report("p-2").await.unwrap();
    assert!(
        report.findings.iter().any(|it| it.node == "n2"),
        "{report:?}"
    );
    let id = orchestrator.roll_back_plan("p-2").await.unwrap();
    let ended = tokio::time::timeout(WAIT_TIMEOUT, orchestrator.wait_for_plan(&id)).await;
    assert_eq!(ended.unwrap().unwrap_err().code, "plan_rolled_back");
}

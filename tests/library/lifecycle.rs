//! Tests a plan's whole life through members that are reached with tokens.

use std::error::Error;

use aegis_updates::orchestrator::{ClusterNode, Connection, UpdateOrchestrator, UpdateStatus};
use aegis_updates_testbed::cluster::Cluster;
use aegis_updates_testbed::releases::Recipe;
use aegis_updates_testbed::stage::{self, WAIT_TIMEOUT};
use aegis_updates_testbed::support::wait::wait_until;
use serde_json::json;
use tokio::time::timeout;

use crate::maintenance::create_maintenance_service;
use crate::rollouts::{create_plan, run};

pub fn connection(cluster: &Cluster, member: usize, token: &str) -> Connection {
    let url = format!("http://{}", cluster.api.members[member]);
    Connection::member(&url, token, None).unwrap()
}

async fn set_waits(cluster: &Cluster, plan: &str, soak: &str) {
    let (api, path) = (&cluster.api, format!("/plans/{plan}"));
    let body =
        json!({ "deadlines": { "drain_grace": "100ms", "ready_settle": "100ms", "soak": soak } });
    let response = api
        .request(&api.members[0], "PATCH", &path, Some(&body), None)
        .await;
    response.unwrap().into_success("edit").unwrap();
}

#[test]
fn connection_rejects_bad_arguments_and_hides_its_token() {
    let url = "https://db1.invalid:7460";
    for (url, token, ca_pem) in [
        ("db1.invalid:7460", "secret", None),
        ("http://", "secret", None),
        ("http://:7460", "secret", None),
        ("http://db1.invalid:74600", "secret", None),
        ("http://ci:secret@db1.invalid:7460", "secret", None),
        ("http://db1.invalid:7460/?token=secret", "secret", None),
        (url, "\n", None),
        (url, "two\nlines", None),
        (url, "secret", Some(b"not a certificate".as_slice())),
    ] {
        let error = Connection::member(url, token, ca_pem).unwrap_err();
        assert_eq!(error.code, "malformed_connection");
        assert!(!error.detail.contains("secret"), "{error}");
    }
    let url = "http://db1.invalid:7460";
    let error = Connection::member(url, "secret", Some(b"any".as_slice())).unwrap_err();
    assert!(error.detail.contains("unencrypted"), "{error}");
    Connection::member("http://[::1]/", "secret", None).unwrap();
    // One unencrypted member is enough, because a request can fail over to it.
    for urls in [&[url][..], &["http://localhost:7460", url][..]] {
        let error = Connection::members(urls, "secret", None).unwrap_err();
        assert_eq!(error.code, "malformed_connection");
        assert!(error.detail.contains("token unencrypted to"), "{error}");
    }
    let connection = Connection::member("http://localhost:7460", "secret\n", None).unwrap();
    assert!(!format!("{connection:?}").contains("secret"));
}

#[tokio::test(flavor = "multi_thread")]
async fn plans_are_cancelled_approved_paused_and_resumed() -> Result<(), Box<dyn Error>> {
    let cluster = stage::cluster().await;
    create_plan(&cluster, &Recipe::healthy("1.1.0"), "30s").await;
    let connect =
        |member, token: &str| UpdateOrchestrator::connect(connection(&cluster, member, token));
    let key = cluster.directory().join("ana");
    run(&cluster, &format!("release keygen {}", key.display())).await;
    let create = format!(
        "token create --role approver --id ana --key {}.pub",
        key.display()
    );
    let approver = connect(0, &run(&cluster, &create).await);
    let token = run(&cluster, "token create --role operator --id ci").await;
    let operator = connect(1, &token);
    run(&cluster, "scope set edge --nodes n2 --approvers ana").await;

    let rejected = connect(2, "wrong").list_plans().await;
    assert_eq!(rejected.unwrap_err().code, "unauthorized");
    assert_eq!(
        approver.cancel_plan("p-1").await.unwrap_err().code,
        "forbidden"
    );
    let pending = timeout(WAIT_TIMEOUT, operator.wait_for_plan("p-1")).await?;
    assert_eq!(pending.unwrap_err().code, "wrong_status");
    operator.cancel_plan("p-1").await?;
    assert_eq!(
        operator.wait_for_plan("p-1").await.unwrap_err().code,
        "plan_cancelled"
    );

    // Create the plan again, for a node that only its address identifies.
    let first = operator.get_plan("p-1")?;
    let node = ClusterNode {
        node_id: "node-2".into(),
        name: "NexusScribe".into(),
        address: cluster.databases()["n2"].clone(),
        is_leader: false,
    };
    let id = operator
        .create_plan("1.1.0", &first.binary_url, &first.sha256, vec![node])?
        .id;
    assert_eq!(
        operator.execute_plan(&id).await.unwrap_err().code,
        "not_approved"
    );

    // An approval covers only the revision that was reviewed. The soak leaves time for the pause.
    let outdated = approver.plan_report(&id).await?;
    set_waits(&cluster, &id, "20s").await;
    let rejected = approver.approve_plan(&outdated, &key).await;
    assert_eq!(rejected.unwrap_err().code, "revision_mismatch");
    let report = approver.plan_report(&id).await?;
    let rejected = approver
        .approve_plan(&report, &key.with_extension("missing"))
        .await;
    assert_eq!(rejected.unwrap_err().code, "unusable_key");
    approver.approve_plan(&report, &key).await?;
    assert_eq!(operator.plan_report(&id).await?.approved_by, ["ana"]);

    let pause = wait_until(WAIT_TIMEOUT, "the plan is paused", async || {
        operator.pause_plan(&id).await.is_ok()
    });
    let (executed, ()) = tokio::join!(operator.execute_plan(&id), pause);
    assert_eq!(executed.unwrap_err().code, "plan_paused");
    assert!(operator.plan_report(&id).await?.detail.is_some());
    let rejected = operator.retry_node(&id, "n2").await;
    assert_eq!(rejected.unwrap_err().code, "wrong_node_status");
    let rejected = operator.skip_node(&id, "n1").await;
    assert_eq!(rejected.unwrap_err().code, "not_in_plan");
    let service = create_maintenance_service()?.with_connection(connection(&cluster, 2, &token));
    assert_eq!(service.upgrade_status().await?.active_upgrades.len(), 1);

    operator.resume_plan_forward(&id).await?;
    operator.pause_plan(&id).await?;
    set_waits(&cluster, &id, "100ms").await;
    operator.resume_plan(&id).await?;
    timeout(WAIT_TIMEOUT, operator.wait_for_plan(&id)).await??;

    let plans = operator.list_plans().await?;
    let statuses: Vec<_> = plans.iter().map(|plan| plan.status).collect();
    assert_eq!(statuses, [UpdateStatus::Completed, UpdateStatus::Cancelled]);
    let versions = operator.cluster_versions().await?;
    assert_eq!(versions.nodes[1].version.as_deref(), Some("1.1.0"));
    Ok(())
}

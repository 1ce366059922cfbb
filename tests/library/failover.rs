//! Tests a connection to several members, against the chaos cluster's HTTP API.

use std::error::Error;
use std::time::Duration;

use aegis_updates::orchestrator::{Connection, UpdateOrchestrator};
use aegis_updates_testbed::chaos::Cluster;
use aegis_updates_testbed::support::wait::wait_until;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, copy};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::sleep;

type TestResult = Result<(), Box<dyn Error>>;

fn connect<'a>(
    cluster: &Cluster,
    urls: impl IntoIterator<Item = &'a String>,
) -> UpdateOrchestrator {
    UpdateOrchestrator::connect(Connection::members(urls, cluster.token(), None).unwrap())
}

async fn curl(cluster: &Cluster, method: &str, path: &str, body: Value) -> Value {
    let url = format!(
        "{}/api/v1/updates{path}",
        cluster.urls()[&cluster.nodes()[0]]
    );
    let mut curl = tokio::process::Command::new("curl");
    curl.args([
        "-s",
        "--noproxy",
        "*",
        "-X",
        method,
        &url,
        "--oauth2-bearer",
        cluster.token(),
    ]);
    curl.args([
        "-H",
        "content-type: application/json",
        "-d",
        &body.to_string(),
    ]);
    serde_json::from_slice(&curl.output().await.unwrap().stdout).unwrap()
}

/// Starts a proxy that closes the connection just before the end of a response with status 201.
async fn truncating_proxy(url: &str) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (own, target) = (listener.local_addr().unwrap(), url.replace("http://", ""));
    tokio::spawn(async move {
        loop {
            let (mut requests, mut client) = listener.accept().await.unwrap().0.into_split();
            let (mut responses, mut member) =
                TcpStream::connect(&target).await.unwrap().into_split();
            tokio::spawn(async move { copy(&mut requests, &mut member).await });
            let mut buffer = vec![0; 1 << 16];
            while let Ok(size @ 1..) = responses.read(&mut buffer).await {
                let is_created = buffer.starts_with(b"HTTP/1.1 201");
                client
                    .write_all(&buffer[..size - usize::from(is_created)])
                    .await
                    .unwrap();
                if is_created {
                    return;
                }
            }
        }
    });
    format!("http://{own}")
}

#[tokio::test(flavor = "multi_thread")]
async fn writes_fail_over_once_and_local_reads_are_marked() -> TestResult {
    let mut cluster = Cluster::start(3).await?;
    let (urls, leader) = (cluster.urls(), cluster.leader().await?);
    let alone = connect(&cluster, [&urls[&leader]]);
    let status = alone.cluster_status().await?;
    assert_eq!(
        (status.leader.as_deref(), status.quorum_size),
        (Some(leader.as_str()), 2)
    );

    let proxied = connect(
        &cluster,
        [&truncating_proxy(&urls[&leader]).await, &urls[&leader]],
    );
    let create = |it: UpdateOrchestrator| {
        it.create_plan("1.1.0", "https://origin/1", &"a".repeat(64), status.nodes())
    };
    assert_eq!(create(proxied.window("daily 02:00-04:00"))?.id, "p-1");
    assert!(create(alone.clone().window("at night")).is_err());
    assert_eq!(alone.list_plans().await?.len(), 1);
    let plan = curl(&cluster, "GET", "/plans/p-1", json!({})).await;
    assert!(
        plan["plan"]["strategy"].to_string().contains("02:00-04:00"),
        "{plan}"
    );

    cluster.partition([&leader])?;
    let strict = alone.clone().require_quorum();
    wait_until(Duration::from_secs(60), "the quorum is lost", async || {
        strict
            .list_plans()
            .await
            .is_err_and(|it| it.code == "quorum_lost")
    })
    .await;
    let all = connect(&cluster, [&urls[&leader]].into_iter().chain(urls.values()));
    all.cancel_plan("p-1").await?;
    assert_eq!(all.plan_report("p-1").await?.stale, None);
    assert!(alone.plan_report("p-1").await?.stale.is_some());
    let local = alone.cluster_status().await?;
    assert!(!local.has_quorum() && local.leader.is_none());
    assert_eq!(
        all.cluster_status().await?.leader,
        Some(cluster.leader().await?.to_string())
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn roll_of_a_local_file_outlasts_its_only_member() -> TestResult {
    let mut cluster = Cluster::start(3).await?;
    let (node, url) = cluster.urls().pop_last().unwrap();
    let updater = connect(&cluster, [&url])
        .canary(1)
        .soak(Duration::from_millis(300));
    let (nodes, directory) = (
        updater.cluster_status().await?.nodes(),
        tempfile::tempdir()?,
    );
    let file = directory.path().join("release");
    let missing = updater
        .create_plan_from_file("2.0.0", &file, nodes.clone())
        .await;
    assert_eq!(missing.unwrap_err().code, "unusable_file");
    std::fs::write(&file, "a release")?;
    let id = updater
        .create_plan_from_file("2.0.0", &file, nodes)
        .await?
        .id;
    let waits = json!({ "deadlines": { "drain_grace": "100ms", "ready_settle": "100ms" } });
    let edited = curl(&cluster, "PATCH", "/plans/p-1", waits).await;
    assert_eq!(
        edited["plan"]["strategy"]["deadlines"]["soak"], "300ms",
        "{edited}"
    );

    let updated = |it: &Cluster| {
        it.versions()
            .values()
            .flatten()
            .filter(|it| *it == "2.0.0")
            .count()
    };
    assert_eq!(
        updater.execute_plan(&id).await.unwrap_err().code,
        "plan_paused"
    );
    assert_eq!(updated(&cluster), 1);
    updater.resume_plan(&id).await?;
    let outage = async {
        cluster
            .wait_for_updated(id.parse().unwrap(), 2)
            .await
            .unwrap();
        cluster.kill(&node).await.unwrap();
        // Longer than the timeout of a request.
        sleep(Duration::from_secs(11)).await;
        cluster.heal().await;
    };
    tokio::join!(updater.wait_for_plan(&id), outage).0?;
    assert_eq!(updated(&cluster), 3);
    Ok(cluster.check().await?)
}

#[tokio::test(flavor = "multi_thread")]
async fn plans_select_described_nodes_and_the_replacement_in_a_scope() -> TestResult {
    let cluster = Cluster::start(3).await?;
    let post = async |path: &str, body| curl(&cluster, "POST", path, body).await;
    let described = json!({ "node_id": "7f", "name": "Node_2", "address": "http://node-2:1", "is_leader": true });
    let created = post(
        "/plan",
        json!({ "kind": "restart", "nodes": ["node-1", described] }),
    )
    .await;
    assert_eq!(
        created["plan"]["asked_nodes"],
        json!(["node-1", "node-2"]),
        "{created}"
    );

    curl(
        &cluster,
        "PUT",
        "/scopes/edge",
        json!({ "nodes": ["node-3"] }),
    )
    .await;
    for (new, succeeds) in [("node-3", false), ("node-9", false), ("node-2", true)] {
        let replaced = post(
            "/cluster/replacements",
            json!({ "old": "node-3", "new": new }),
        )
        .await;
        assert_eq!(replaced["success"], succeeds, "{replaced}");
    }
    let created = post("/plan", json!({ "kind": "restart", "scope": "edge" })).await;
    assert_eq!(
        created["plan"]["asked_nodes"],
        json!(["node-2"]),
        "{created}"
    );
    Ok(())
}

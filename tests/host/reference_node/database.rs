//! Tests the normal behavior of the reference node: durability, peer discovery, login, backups and
//! shutdown.
//!
//! Also tests the trailer, a record of the version and faults that the `mint` subcommand appends to
//! the binary to make it a release.
//!
//! `wait_for_exit` returns `Some(Ok(code))` if the process exits within the timeout.

use std::fs;
use std::process::Stdio;

use aegis_updates_testbed::releases::{Recipe, Release};
use aegis_updates_testbed::support::http;
use aegis_updates_testbed::support::node::{NODE_TIMEOUT, NodeSetup};
use aegis_updates_testbed::support::release::{digest_of, reference_node};
use aegis_updates_testbed::support::wait::wait_until;
use rustix::process::Signal;
use serde_json::json;
use tempfile::TempDir;

fn good_release(root: &TempDir) -> Release {
    Recipe::healthy("1.0.0").build_blocking(&root.path().join("sound"))
}

#[tokio::test]
async fn writes_survive_kill_and_clean_stop() {
    let root = TempDir::new().unwrap();
    let release = good_release(&root);
    let setup = NodeSetup::new(root.path(), "n1");

    let node = setup.start_healthy(&release.path).await;
    for number in 0..50 {
        assert!(
            setup
                .put(&format!("key-{number}"), &format!("value-{number}"))
                .await
        );
    }
    assert!(setup.put("key-7", "changed").await);
    node.kill().await;

    let node = setup.start_healthy(&release.path).await;
    assert_eq!(setup.read("key-49").await.as_deref(), Some("value-49"));
    assert_eq!(setup.read("key-7").await.as_deref(), Some("changed"));
    let before = fs::metadata(setup.data_dir.join("data.log")).unwrap().len();
    node.stop().await;
    let after = fs::metadata(setup.data_dir.join("data.log")).unwrap().len();
    assert!(
        after < before,
        "a clean stop leaves one record per key: {before} → {after} bytes"
    );

    let node = setup.start_healthy(&release.path).await;
    assert_eq!(setup.read("key-0").await.as_deref(), Some("value-0"));
    assert_eq!(setup.read("key-7").await.as_deref(), Some("changed"));
    node.stop().await;
}

#[tokio::test]
async fn delete_persists_and_list_filters_by_prefix() {
    let root = TempDir::new().unwrap();
    let release = good_release(&root);
    let setup = NodeSetup::new(root.path(), "n1");
    let node = setup.start_healthy(&release.path).await;
    for key in ["a-1", "a-2", "b-1"] {
        assert!(setup.put(key, "x").await);
    }
    let path = "/api/v1/kv/keys/a-1";
    let deleted = http::request("DELETE", &setup.port.address(), path, None)
        .await
        .unwrap();
    assert_eq!(
        (deleted.status, deleted.json()["success"].clone()),
        (200, json!(true))
    );
    let second_delete = http::request("DELETE", &setup.port.address(), path, None)
        .await
        .unwrap();
    assert_eq!(second_delete.status, 404);
    node.kill().await;

    let node = setup.start_healthy(&release.path).await;
    assert_eq!(setup.read("a-1").await, None);
    let listed = setup.get("/api/v1/kv/keys?prefix=a-").await.unwrap().json();
    assert_eq!(listed["total"], 1);
    assert_eq!(listed["keys"][0]["key"], "a-2");
    node.stop().await;
}

#[tokio::test]
async fn torn_tail_is_truncated_and_corruption_is_rejected() {
    let root = TempDir::new().unwrap();
    let release = good_release(&root);
    let setup = NodeSetup::new(root.path(), "n1");
    let data = setup.data_dir.join("data.log");

    let node = setup.start_healthy(&release.path).await;
    assert!(setup.put("first", "1").await);
    assert!(setup.put("second", "2").await);
    node.kill().await;
    let intact_log = fs::read(&data).unwrap();

    // First a record that lacks its last bytes, then one of which only the header was written.
    for torn in [
        &intact_log[..intact_log.len() - 3],
        &[&intact_log[..], &[200, 0, 0, 0, 9]].concat()[..],
    ] {
        fs::write(&data, torn).unwrap();
        let node = setup.start_healthy(&release.path).await;
        assert_eq!(setup.read("first").await.as_deref(), Some("1"));
        assert!(
            setup.put("third", "3").await,
            "the log must accept writes after truncation"
        );
        node.kill().await;
        let node = setup.start_healthy(&release.path).await;
        assert_eq!(setup.read("third").await.as_deref(), Some("3"));
        node.kill().await;
    }

    // A corrupt record that is not the last one cannot be a torn write, so the node refuses to
    // start.
    let mut damaged = intact_log;
    let middle = damaged
        .windows(5)
        .position(|window| window == b"first")
        .unwrap();
    damaged[middle] ^= 1;
    fs::write(&data, &damaged).unwrap();
    let mut node = setup.start(&release.path);
    assert_eq!(node.wait_for_exit(NODE_TIMEOUT).await, Some(Ok(1)));
    assert!(
        setup.log_text().contains("is damaged and others follow it"),
        "{}",
        setup.log_text()
    );
}

#[tokio::test]
async fn trailer_determines_release_digest_and_version() {
    let root = TempDir::new().unwrap();
    let one = Recipe::healthy("1.1.0").build_blocking(&root.path().join("one"));
    let other = Recipe {
        salt: "other",
        ..Recipe::healthy("1.1.0")
    }
    .build_blocking(&root.path().join("other"));
    assert_ne!(
        one.sha256, other.sha256,
        "a different salt must change the digest"
    );
    assert_ne!(one.sha256, digest_of(&reference_node()));

    let run = |argument: &'static str| {
        std::process::Command::new(&one.path)
            .arg(argument)
            .output()
            .unwrap()
    };
    assert!(run("--help").status.success());
    assert!(
        !run("--version").status.success(),
        "the real database has no such flag either"
    );

    // Running `mint` on an existing release replaces its trailer.
    let out = root.path().join("again");
    let status = std::process::Command::new(&one.path)
        .args(["mint", "--version", "1.1.0", "--salt", "other", "--out"])
        .arg(&out)
        .status()
        .unwrap();
    assert!(status.success());
    assert_eq!(digest_of(&out), other.sha256);

    let setup = NodeSetup::new(root.path(), "n1");
    let node = setup.start_healthy(&one.path).await;
    assert_eq!(
        setup.health().await.unwrap().json(),
        json!({ "status": "healthy", "version": "1.1.0" })
    );
    let running = digest_of(format!("/proc/{}/exe", node.pid().unwrap()).as_ref());
    assert_eq!(running, one.sha256);
    node.stop().await;
}

#[tokio::test]
async fn corrupt_trailer_is_rejected() {
    let root = TempDir::new().unwrap();
    let release = good_release(&root);
    let mut bytes = fs::read(&release.path).unwrap();
    // Flip a bit inside the trailer.
    let offset = bytes.len() - 60;
    bytes[offset] ^= 1;
    let path = root.path().join("damaged");
    fs::write(&path, &bytes).unwrap();
    fs::set_permissions(&path, fs::metadata(&release.path).unwrap().permissions()).unwrap();
    let output = std::process::Command::new("sh")
        // Start the file through a shell, to avoid a "text file busy" error (see `Recipe::build`).
        .args(["-c", "exec \"$0\" --data-dir /nonexistent"])
        .arg(&path)
        .output()
        .unwrap();
    assert!(!output.status.success());
    assert!(
        String::from_utf8_lossy(&output.stderr).contains("checksum"),
        "{output:?}"
    );
}

/// Draining a node makes one peer mark it offline, until the node's next heartbeat.
#[tokio::test]
async fn peer_drain_mark_lasts_until_next_heartbeat() {
    let root = TempDir::new().unwrap();
    let release = good_release(&root);
    let mut setups = NodeSetup::cluster(root.path(), 3);
    // Give the first node a long heartbeat interval, so that a peer's drain mark on it stays
    // visible.
    setups[0].environment = vec![
        ("REFERENCE_JOIN_MS", "50".to_owned()),
        ("REFERENCE_HEARTBEAT_MS", "3000".to_owned()),
    ];
    let first = setups[0].start_healthy(&release.path).await;
    let second = setups[1].start_healthy(&release.path).await;
    let third = setups[2].start_healthy(&release.path).await;
    // The second argument is a timestamp that the peer's last heartbeat must be newer than.
    let last_heartbeat = second.wait_for_peer("n1", 0).await;
    second.wait_for_peer("n3", 0).await;
    third.wait_for_peer("n1", 0).await;
    first.wait_for_peer("n2", 0).await;

    let drain = "/api/v1/admin/nodes/n1/drain";
    // Start right after a heartbeat, so that the mark is visible for 3 s.
    second.wait_for_peer("n1", last_heartbeat).await;
    // A join that is still in flight can undo the first mark.
    let mut is_marked = false;
    for _ in 0..3 {
        let response = setups[1].post(drain, &json!({})).await.unwrap();
        assert_eq!(
            (response.status, response.json()["success"].clone()),
            (200, json!(true))
        );
        is_marked |= second.peer_last_seen("n1").await.is_none();
    }
    assert!(is_marked, "the mark must be visible immediately");
    assert!(
        third.peer_last_seen("n1").await.is_some(),
        "the mark must not affect other peers"
    );
    second.wait_for_peer("n1", 0).await;

    // A node refuses to drain itself.
    let self_drain = setups[0].post(drain, &json!({})).await.unwrap();
    assert_eq!(
        (self_drain.status, self_drain.json()["success"].clone()),
        (200, json!(false))
    );

    // Every node reports its identity and the cluster's size.
    let info = setups[0].get("/api/v1/cluster/info").await.unwrap().json();
    assert_eq!(
        (info["id"].clone(), info["address"].clone()),
        (json!("n1"), json!(setups[0].port.address()))
    );
    for setup in &setups {
        let cluster = setup.get("/api/v1/admin/cluster").await.unwrap().json();
        assert_eq!(
            cluster["leader_id"],
            json!(setup.id),
            "each node calls itself the leader"
        );
        assert_eq!(cluster["node_count"], 3);
    }
    for node in [first, second, third] {
        node.stop().await;
    }
}

#[tokio::test]
async fn peer_goes_offline_and_returns_after_restart() {
    let root = TempDir::new().unwrap();
    let release = good_release(&root);
    let setups = NodeSetup::cluster(root.path(), 2);
    let first = setups[0].start_healthy(&release.path).await;
    let second = setups[1].start_healthy(&release.path).await;
    let before = first.wait_for_peer("n2", 0).await;
    second.stop().await;
    wait_until(NODE_TIMEOUT, "n1 lists n2 as offline", || async {
        first.peer_last_seen("n2").await.is_none()
    })
    .await;
    let second = setups[1].start_healthy(&release.path).await;
    assert!(first.wait_for_peer("n2", before).await > before);
    second.stop().await;
    first.stop().await;
}

#[tokio::test]
async fn login_protects_every_route_except_health() {
    let root = TempDir::new().unwrap();
    let release = good_release(&root);
    let mut setup = NodeSetup::new(root.path(), "n1");
    setup
        .environment
        .push(("REFERENCE_USERNAME", "admin".to_owned()));
    setup
        .environment
        .push(("REFERENCE_PASSWORD", "twelve letters".to_owned()));
    let node = setup.start_healthy(&release.path).await;
    assert_eq!(
        setup.get("/api/v1/cluster/peers").await.unwrap().status,
        401
    );
    assert!(!setup.put("key", "value").await);

    let login = |password: &str| json!({ "username": "admin", "password": password });
    assert_eq!(
        setup
            .post("/api/v1/auth/login", &login("wrong"))
            .await
            .unwrap()
            .status,
        401
    );
    let response = setup
        .post("/api/v1/auth/login", &login("twelve letters"))
        .await
        .unwrap();
    let bearer = format!("Bearer {}", response.json()["token"].as_str().unwrap());
    let path = "/api/v1/cluster/peers";
    let headers = [("authorization", bearer.as_str())];
    let response = http::request_with_headers("GET", &setup.port.address(), path, None, &headers)
        .await
        .unwrap();
    assert_eq!(response.status, 200);
    node.stop().await;
}

#[tokio::test]
async fn backup_is_written_to_disk() {
    let root = TempDir::new().unwrap();
    let release = good_release(&root);
    let setup = NodeSetup::new(root.path(), "n1");
    let node = setup.start_healthy(&release.path).await;
    assert!(setup.put("key", "value in the backup").await);
    let response = setup
        .post("/api/v1/admin/backup", &json!({}))
        .await
        .unwrap()
        .json();
    assert_eq!(response["success"], true);
    let file = setup
        .data_dir
        .join("backups")
        .join(response["backup"]["id"].as_str().unwrap())
        .join("data.log");
    assert!(String::from_utf8_lossy(&fs::read(file).unwrap()).contains("value in the backup"));
    node.stop().await;
}

#[tokio::test]
async fn closed_log_pipe_does_not_block_writes() {
    let root = TempDir::new().unwrap();
    let release = good_release(&root);
    let setup = NodeSetup::new(root.path(), "n1");
    let (reader, writer) = std::io::pipe().unwrap();
    let node = setup.start_with(
        &release.path,
        Stdio::from(writer.try_clone().unwrap()),
        Stdio::from(writer),
    );
    setup.wait_healthy().await;
    drop(reader);
    assert!(setup.put("key", "value").await);
    node.stop().await;
    let node = setup.start_healthy(&release.path).await;
    assert_eq!(setup.read("key").await.as_deref(), Some("value"));
    node.stop().await;
}

#[tokio::test]
async fn port_and_data_directory_are_exclusive() {
    let root = TempDir::new().unwrap();
    let release = good_release(&root);
    let setup = NodeSetup::new(root.path(), "n1");
    let node = setup.start_healthy(&release.path).await;

    let mut same_port = setup.start(&release.path);
    assert_eq!(same_port.wait_for_exit(NODE_TIMEOUT).await, Some(Ok(1)));
    assert!(
        setup.log_text().contains("cannot listen on"),
        "{}",
        setup.log_text()
    );

    let mut same_data = NodeSetup::new(root.path(), "n2");
    same_data.data_dir = setup.data_dir.clone();
    let mut second = same_data.start(&release.path);
    assert_eq!(second.wait_for_exit(NODE_TIMEOUT).await, Some(Ok(1)));
    assert!(
        same_data.log_text().contains("in use by another process"),
        "{}",
        same_data.log_text()
    );

    // Neither failed start affects the running node.
    assert!(
        setup.put("key", "value").await,
        "the first node keeps serving"
    );
    node.stop().await;
}

#[tokio::test]
async fn shutdown_finishes_in_flight_request() {
    let root = TempDir::new().unwrap();
    let release =
        Recipe::faulty("1.0.0", "slow-health=700").build_blocking(&root.path().join("slow"));
    let setup = NodeSetup::new(root.path(), "n1");
    let mut node = setup.start_healthy(&release.path).await;
    let address = setup.port.address();
    let request =
        tokio::spawn(async move { http::request("GET", &address, "/health", None).await });
    let log = setup.log.clone();
    // Send the signal after the request has connected and before its slow response.
    wait_until(NODE_TIMEOUT, "the request has a connection", || async {
        setup.connections() > 0
    })
    .await;
    node.signal(Signal::TERM);
    let response = request.await.unwrap();
    assert_eq!(
        response
            .expect("the in-flight request must get a response")
            .status,
        200
    );
    assert_eq!(node.wait_for_exit(NODE_TIMEOUT).await, Some(Ok(0)));
    assert!(fs::read_to_string(log).unwrap().contains("saved, bye"));
}

#[tokio::test]
async fn sigint_stops_the_node() {
    let root = TempDir::new().unwrap();
    let release = good_release(&root);
    let setup = NodeSetup::new(root.path(), "n1");
    let mut node = setup.start_healthy(&release.path).await;
    node.signal(Signal::INT);
    assert_eq!(node.wait_for_exit(NODE_TIMEOUT).await, Some(Ok(0)));
}

//! The requests that do not count data: peers, the vault, the shield, backups and the login.

use std::collections::BTreeSet;
use std::fs;
use std::process::Command;

use aegis_updates_host_database::aegis::{Credentials, ImportProgress, RowCounter, Secrets};
use aegis_updates_host_database::{Adapter, Peer};
use aegis_updates_model::data::carry::SETTINGS;
use aegis_updates_model::data::error::DataError;
use aegis_updates_testbed::stage::WAIT_TIMEOUT;
use aegis_updates_testbed::support::wait::wait_for;
use http::Method;
use serde_json::{Value, json};

use super::node::{Node, connect, unix_ms};

pub async fn peer_is_seen_and_drained(node: &Node) {
    let peer = Peer {
        name: "peer".to_owned(),
        address: node.address.clone(),
    };
    assert!(node.aegis().peer_view(&peer).await.unwrap().is_none());
    let mut local = Node::start(
        node.version,
        &["--node-id", "n1", "--peers", &node.port.address()],
    )
    .await;
    let joined = async || local.aegis().peer_view(&peer).await.unwrap();
    assert!(
        wait_for(WAIT_TIMEOUT, "the node has joined", joined)
            .await
            .online
    );
    let health = local.adapter.health_of(&peer).await.unwrap();
    assert_eq!(health.version.as_deref(), Some(node.version));
    assert_eq!(local.adapter.accepts_replication().await, Some(true));
    node.sql(
        "default",
        "CREATE TABLE t (id INT); INSERT INTO t VALUES (1), (2)",
    )
    .await;
    node.sql("default", "BEGIN; DELETE FROM t WHERE id = 1; COMMIT")
        .await;
    node.sql(
        "default",
        "CREATE TABLE u (id INT); INSERT INTO u VALUES (1), (2)",
    )
    .await;
    let counter = RowCounter::new(local.aegis(), &peer.address);
    let live = counter.count(&counter.list().await.unwrap()).await;
    assert_eq!((&live["t"], &live["u"]), (&Ok(1), &Ok(2)));

    // A heartbeat would undo the mark.
    local.stop().await;
    local
        .aegis()
        .drain(std::slice::from_ref(&peer))
        .await
        .unwrap();
    assert!(
        !local
            .aegis()
            .peer_view(&peer)
            .await
            .unwrap()
            .unwrap()
            .online
    );
}

pub async fn secrets_and_shield_are_carried(node: &mut Node) {
    node.send(
        Method::PUT,
        "vault/secrets/a%2Fb%20c",
        json!({ "value": "hidden" }),
    )
    .await;
    node.post(
        "shield/blocked",
        json!({ "ip": "198.51.100.20", "reason": "abuse", "duration_secs": 7200 }),
    )
    .await;
    node.post("shield/allowlist", json!({ "ip": "192.0.2.77" }))
        .await;
    node.send(
        Method::PUT,
        "shield/policy",
        json!({ "preset": "permissive" }),
    )
    .await;
    node.post("streaming/channels", json!({ "id": "events" }))
        .await;
    let erasure = json!({ "subject_id": "eve", "requestor": "eve", "reason": "left" });
    node.send(Method::DELETE, "compliance/data-subject/eve", erasure)
        .await;
    let forgotten = [
        "streams",
        "erasure certificates",
        "the vault's audit log",
        "old versions of secrets",
        SETTINGS,
    ];
    assert_eq!(node.aegis().forgotten(false).await, forgotten);
    let secrets = node.aegis().read_secrets(usize::MAX).await.unwrap();
    let shield = node.aegis().read_shield().await.unwrap();

    node.restart().await;
    assert_eq!(node.aegis().forgotten(false).await, [""; 0]);
    node.aegis()
        .import_secrets(&secrets, &mut Default::default(), || false)
        .await
        .unwrap();
    node.aegis().import_shield(shield, unix_ms()).await.unwrap();
    for (path, pointer, expected) in [
        ("vault/secrets/a%2Fb%20c", "/value", "hidden"),
        ("shield/blocked", "/blocked/0/ip", "198.51.100.20"),
        ("shield/allowlist", "/allowlist/0", "192.0.2.77"),
        ("shield/policy", "/preset", "Permissive"),
    ] {
        let response = node.send(Method::GET, path, Value::Null).await;
        assert_eq!(response.pointer(pointer).unwrap(), expected);
    }
    assert_eq!(node.count().await.total("vault"), Some(1));
    // The block applies to none of the addresses that the adapter rotates through.
    for _ in 0..=u8::MAX {
        node.adapter.probe_count().await.unwrap();
    }
    node.post("vault/seal", Value::Null).await;
    let refusal = node
        .aegis()
        .import_secrets(&secrets, &mut Default::default(), || false)
        .await
        .map(drop)
        .unwrap_err();
    assert_eq!(refusal.to_string(), "the vault is sealed");
}

pub async fn secret_that_is_deleted_during_the_import_stays_deleted(node: &mut Node) {
    node.restart().await;
    let secrets = Secrets(
        ["a", "b", "c"]
            .map(|it| (it.to_owned(), "value".to_owned()))
            .into(),
    );
    let url = format!("http://{}/api/v1/vault/secrets/a", node.port.address());
    // The import asks about the fence between its requests. The client revokes `a` as soon as it exists.
    let is_fenced = || {
        let mut curl = Command::new("curl");
        curl.args(["-s", "-X", "DELETE", &url]).output().unwrap();
        false
    };
    let mut written = ImportProgress::default();
    let aegis = node.aegis();
    aegis
        .import_secrets(&secrets, &mut written, is_fenced)
        .await
        .unwrap();
    aegis
        .import_secrets(&secrets, &mut written, || false)
        .await
        .unwrap();
    // A daemon that dies during a write has no record of it.
    aegis
        .import_secrets(&secrets, &mut ImportProgress::default(), || false)
        .await
        .unwrap();
    let held = BTreeSet::from_iter(aegis.list_secrets().await.unwrap());
    assert_eq!(Vec::from_iter(held), ["b", "c"]);
}

pub async fn backup_is_encrypted_if_the_server_has_a_key(node: &mut Node) {
    for (key, requests) in [(None, 2), (Some("ab".repeat(32)), 3)] {
        node.environment
            .extend(key.map(|key| ("AEGIS_ENCRYPTION_KEY", key)));
        node.restart().await;
        let id = node.aegis().back_up().await.unwrap();
        // Two backups in one second have the same ID.
        fs::remove_dir_all(node.path("backups").join(id)).unwrap();
        assert_eq!(node.requests("admin/backup"), requests);
    }
}

pub async fn login_is_repeated_and_follows_its_file(node: &mut Node) {
    let password = "Correct-horse-battery-1";
    node.environment = vec![
        ("AEGIS_ADMIN_USERNAME", "admin".to_owned()),
        ("AEGIS_ADMIN_PASSWORD", password.to_owned()),
    ];
    node.restart().await;
    assert_eq!(
        node.adapter.probe_count().await,
        Err(DataError::LoginRequired)
    );
    assert_eq!(node.adapter.accepts_replication().await, Some(false));

    let file = node.path("login");
    fs::write(&file, "admin\noutdated\n").unwrap();
    let aegis = connect(&node.address, Credentials::from_file(&file).ok());
    node.adapter = Adapter::Aegis(aegis.with_files(Some(file.clone()), node.path("fence")));
    assert_eq!(
        node.adapter.probe_count().await,
        Err(DataError::LoginRefused)
    );
    fs::write(&file, format!("admin\n{password}\n")).unwrap();
    let before = node.trial(&["users"]).await;
    assert_eq!(
        (before.total("users"), before.refused().count()),
        (Some(1), 0)
    );
    // Only the old version has unread blocks, also if the probe for that needs a login.
    assert_eq!(
        before.unread_files.contains_key("timeseries"),
        node.version == super::OLD
    );

    // The restart ends the session, and the credentials that last worked replace the file's.
    fs::write(&file, "admin\nnot set yet\n").unwrap();
    for _ in 0..2 {
        node.restart().await;
        assert!(before.has_same_records("users", &node.trial(&["users"]).await));
    }
}

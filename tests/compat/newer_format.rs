//! Tests the format numbers in stored data, using real daemons.
//!
//! The current build must reject data in a newer format. It must also not write a number that the
//! previous release rejects until an operator runs `cluster finalize`, which raises the cluster
//! version and rules out a downgrade.

use std::fs;
use std::process::Output;

use aegis_updates_model::base::base64::Base64;
use aegis_updates_testbed::api::Api;
use serde_json::{Value, json};

use crate::cluster::{CURRENT_BUILD, Cluster, NEWEST_VERSION, NODES, TIMEOUT, address};
use crate::fixture::{self, FORMAT_2, Scene};
use crate::scenario;

/// The ownership marker, a file beside the database's binary that names the managing cluster.
const MARKER: &str = ".database.aegis-updates-cluster";
const NEWER_FORMAT_JSON: &str = r#"{"format":99,"unknown":true}"#;
/// The daemon's exit code for stored data that it cannot use.
const EXIT_STORAGE: i32 = 70;

fn assert_rejected(output: &Output, context: &str) {
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success(), "{context}: {stderr}");
    assert!(
        stderr.contains("format 99") && stderr.contains("newer"),
        "{context}: {stderr}"
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs libfaketime: cargo xtask test --real"]
async fn daemon_rejects_each_file_in_a_newer_format_and_leaves_it_unchanged() {
    let (cluster, _) = fixture::unpack(FORMAT_2, Scene::Paused).await;
    for (file, newer) in [
        ("updater/member.json", NEWER_FORMAT_JSON),
        ("updater/joining.json", NEWER_FORMAT_JSON),
        ("updater/manager.json", NEWER_FORMAT_JSON),
        ("updater/ledger/ledger.json", NEWER_FORMAT_JSON),
        ("updater/ledger/told-to-end.json", NEWER_FORMAT_JSON),
        ("updater/supervisor/database.json", NEWER_FORMAT_JSON),
        ("updater/supervisor/allowed.json", NEWER_FORMAT_JSON),
        ("updater/raft/format", "99\n"),
        (MARKER, NEWER_FORMAT_JSON),
    ] {
        let path = cluster.path("db1").join(file);
        let original = fs::read(&path).ok();
        fs::write(&path, newer).unwrap();
        let serve = cluster.serve_command("db1").output();
        let output = tokio::time::timeout(TIMEOUT, serve)
            .await
            .expect(file)
            .unwrap();
        assert_rejected(&output, file);
        assert_eq!(output.status.code(), Some(EXIT_STORAGE), "{file}");
        assert_eq!(fs::read_to_string(&path).unwrap(), newer, "{file}");
        match original {
            Some(bytes) => fs::write(&path, bytes).unwrap(),
            None => fs::remove_file(&path).unwrap(),
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn newer_backup_and_journal_export_are_rejected() {
    let mut cluster = Cluster::new(CURRENT_BUILD).await;
    scenario::form(&mut cluster).await;
    for (export_command, import_command) in [
        ("cluster backup", "cluster restore newer --yes"),
        ("journal export", "journal verify newer"),
    ] {
        let exported = cluster.run("db1", export_command).await;
        let newer = exported.replacen(r#""format":2"#, r#""format":99"#, 1);
        fs::write(cluster.path("newer"), newer).unwrap();
        assert_rejected(
            &cluster.try_run("db1", import_command).await,
            import_command,
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_of_a_newer_cluster_version_is_rejected() {
    let mut cluster = Cluster::new(CURRENT_BUILD).await;
    scenario::form(&mut cluster).await;
    let token = fs::read_to_string(cluster.path("admin.token")).unwrap();
    let api = Api {
        members: Vec::new(),
        token: token.trim().to_owned(),
    };
    // Restore a minimal backup through `/records`. The newest supported cluster version succeeds
    // without an error code.
    for (version, code) in [
        (NEWEST_VERSION + 1, json!("cluster_version")),
        (NEWEST_VERSION, Value::Null),
    ] {
        let settings =
            json!({ "cluster": null, "version": version, "next_plan": 1, "cache_floor": 0 });
        let row = Base64::from(rmp_serde::to_vec_named(&settings).unwrap());
        let body =
            json!({ "cluster": "lost", "epoch": 1, "rows": [{ "key": "settings", "value": row }] });
        let member = address("db1", 7460);
        let response = api
            .request(&member, "POST", "/records", Some(&body), None)
            .await;
        assert_eq!(response.unwrap().body["code"], code, "version {version}");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs libfaketime: cargo xtask test --real"]
async fn marker_and_store_get_their_format_number_at_finalize() {
    let (mut cluster, _) = fixture::unpack(FORMAT_2, Scene::Paused).await;
    cluster.start_all().await;
    // Returns the format numbers in a node's ownership marker and Raft store.
    let formats = |node: &str| {
        let read = |file| fs::read_to_string(cluster.path(node).join(file)).unwrap();
        let marker: Value = serde_json::from_str(&read(MARKER)).unwrap();
        (marker["format"].as_u64(), read("updater/raft/format"))
    };
    assert_eq!(cluster.get("db1", "/cluster").await["version"], 1);
    for node in NODES {
        assert_eq!(formats(node), (None, "1\n".to_owned()), "{node}");
    }
    scenario::finalize(&cluster).await;
    for node in NODES {
        let is_raised = async || (formats(node) == (Some(2), "2\n".to_owned())).then_some(());
        cluster
            .wait_for("the format numbers are written", is_raised)
            .await;
    }
}

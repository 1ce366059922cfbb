//! Tests that the current build rejects the data of a newer release, and leaves it unchanged.

use std::fs;
use std::process::Output;

use aegis_updates_model::base::base64::Base64;
use aegis_updates_model::base::version;
use aegis_updates_testbed::support::programs::assert_prints;
use serde_json::{Value, json};

use crate::cluster::{CURRENT_BUILD, Cluster, TIMEOUT, address};
use crate::fixture::Scene;
use crate::scenario;
use crate::store::Store;
use crate::table::{self, PREVIOUS_RELEASE};

const CURRENT_VERSION: u32 = version::Cluster::CURRENT.0;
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

/// Runs the daemon of `db1`, which must exit because of its stored data.
async fn fail_to_start(cluster: &Cluster) -> Output {
    let serve = cluster.serve_command("db1").output();
    let exited = tokio::time::timeout(TIMEOUT, serve).await;
    let output = exited.expect("the daemon exits").unwrap();
    assert_eq!(output.status.code(), Some(EXIT_STORAGE), "{output:?}");
    output
}

#[tokio::test]
#[ignore = "needs root and libfaketime: cargo xtask test --real"]
async fn daemon_rejects_each_file_in_a_newer_format_and_leaves_it_unchanged() {
    let (cluster, _) = table::find(PREVIOUS_RELEASE).unpack(Scene::Paused).await;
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
        assert_rejected(&fail_to_start(&cluster).await, file);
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
    let api = cluster.api();
    // The current version succeeds, without an error code.
    for (version, code) in [
        (CURRENT_VERSION + 1, json!("cluster_version")),
        (CURRENT_VERSION, Value::Null),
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
async fn daemon_rejects_the_state_of_a_newer_cluster_version_and_leaves_it_unchanged() {
    let mut cluster = Cluster::new(CURRENT_BUILD).await;
    scenario::form(&mut cluster).await;
    cluster.stop_all().await;
    let mut head = Store::read(&cluster, "db1").head();
    head["version"] = json!(CURRENT_VERSION + 1);
    Store::write_head(&cluster, "db1", &head);
    let before = Store::read(&cluster, "db1");

    let output = fail_to_start(&cluster).await;
    let found = format!("version {}", CURRENT_VERSION + 1);
    assert_prints(&output.stderr, &[&found, "start the newer daemon"]);
    let after = Store::read(&cluster, "db1");
    assert!(
        after.state == before.state && after.log == before.log && after.journal == before.journal
    );
}

//! Runs `adopt` and `doctor` on a database that was started without a daemon.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::process::Stdio;

use aegis_updates_testbed::stage::WAIT_TIMEOUT;
use aegis_updates_testbed::support::wait::wait_for;
use tokio::process::{Child, Command};

use super::lab::Lab;
use super::{etcd, isolate, valkey};
use crate::etcd::PROFILE;

#[tokio::test]
#[ignore = "needs real databases: `cargo xtask suites profiles`"]
async fn recognizes_etcd() {
    let Some(lab) = isolate("adopt::recognizes_etcd").await else {
        return;
    };
    let database = start_etcd(&lab, etcd::NEW, "").await;
    assert_adopts(
        &lab,
        database,
        &format!("{}/v3/maintenance/status", etcd::url(0)),
    )
    .await;
}

#[tokio::test]
#[ignore = "needs real databases: `cargo xtask suites profiles`"]
async fn recognizes_the_prefix_of_etcd_3_3() {
    let Some(lab) = isolate("adopt::recognizes_the_prefix_of_etcd_3_3").await else {
        return;
    };
    let database = start_etcd(&lab, etcd::OLD_MINOR, "").await;
    assert_adopts(&lab, database, "/v3beta/maintenance/status").await;
}

#[tokio::test]
#[ignore = "needs real databases: `cargo xtask suites profiles`"]
async fn recognizes_etcd_without_json_api() {
    let Some(lab) = isolate("adopt::recognizes_etcd_without_json_api").await else {
        return;
    };
    let database = start_etcd(&lab, etcd::NEW, "--enable-grpc-gateway=false").await;
    assert_adopts(&lab, database, "etcdctl").await;
}

#[tokio::test]
#[ignore = "needs real databases: `cargo xtask suites profiles`"]
async fn recognizes_etcd_with_authentication() {
    let Some(lab) = isolate("adopt::recognizes_etcd_with_authentication").await else {
        return;
    };
    let _database = start_etcd(&lab, etcd::NEW, "--bcrypt-cost 4").await;
    etcd::enable_authentication().await;
    let doctor = adopt(&lab, "etcdctl").await;
    assert_ne!(lab.run(&doctor, "").await.exit_code, 0);

    let environment = lab.path(0, "probes.env");
    fs::write(
        &environment,
        format!("ETCDCTL_USER={}\n", etcd::root_login()),
    )
    .unwrap();
    fs::set_permissions(&environment, fs::Permissions::from_mode(0o600)).unwrap();
    lab.set(0, "database.http.environment_file", environment);
    lab.assert_succeeds(&doctor).await;
}

#[tokio::test]
#[ignore = "needs real databases: `cargo xtask suites profiles`"]
async fn recognizes_valkey() {
    let Some(lab) = isolate("adopt::recognizes_valkey").await else {
        return;
    };
    valkey::install(&lab, 0);
    let database = start(&lab, valkey::SERVER, &[lab.path(0, "valkey.conf")]);
    wait_for(WAIT_TIMEOUT, "Valkey serves", async || {
        valkey::call(0, "PING").await
    })
    .await;
    assert_adopts(&lab, database, "FAILOVER").await;
}

async fn start_etcd(lab: &Lab, version: &str, flags: &str) -> Child {
    let url = etcd::url(0);
    etcd::install(lab, 0, version, PROFILE, &url, "");
    let flags = format!("--initial-cluster n1={} {flags}", etcd::peer_url(0));
    let database = start(lab, "etcd", &etcd::arguments(lab, 0, &url, &flags));
    wait_for(WAIT_TIMEOUT, "etcd serves", async || {
        etcd::ctl(&url, "put key value").await.ok()
    })
    .await;
    database
}

fn start(lab: &Lab, binary: &str, arguments: &[String]) -> Child {
    let mut command = Command::new(lab.path(0, binary));
    command
        .args(arguments)
        .env_clear()
        .current_dir(lab.hosts.host(0))
        .stdout(Stdio::null())
        .stderr(Stdio::null());
    command.kill_on_drop(true).spawn().unwrap()
}

/// Checks that `adopt` writes `probe`, and that `doctor` passes only while the database runs.
async fn assert_adopts(lab: &Lab, mut database: Child, probe: &str) {
    let doctor = adopt(lab, probe).await;
    lab.assert_succeeds(&doctor).await;
    database.kill().await.unwrap();
    assert!(lab.run(&doctor, "").await.output.contains("FAIL database"));
}

/// Checks that `adopt` writes `probe`. Returns the `doctor` command for that configuration.
async fn adopt(lab: &Lab, probe: &str) -> String {
    let path = lab.path(0, "config.toml");
    fs::remove_file(&path).unwrap();
    lab.assert_succeeds(&format!("adopt --name n1 --config {path}"))
        .await;
    let config = fs::read_to_string(&path).unwrap();
    assert!(config.contains(probe), "{config}");
    // The default paths are outside the test's directory.
    lab.set(0, "node.data_dir", lab.path(0, "updater"));
    lab.set(0, "node.control_socket", lab.path(0, "control.sock"));
    lab.set(0, "database.log", lab.path(0, "database.log"));
    format!("doctor --config {path}")
}

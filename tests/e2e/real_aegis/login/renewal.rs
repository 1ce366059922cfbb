//! Tests that the daemon follows its credentials file and its trusted certificates (R14).

use std::fs;
use std::net::SocketAddr;
use std::path::Path;

use aegis_updates_host_database::RejoinEvidence;
use aegis_updates_host_database::aegis::{Aegis, AegisSettings, Credentials};
use aegis_updates_host_os::proc::find_database;
use aegis_updates_model::data::error::DataError;
use aegis_updates_testbed::http_client;
use aegis_updates_testbed::stage::{self, WAIT_TIMEOUT};
use aegis_updates_testbed::support::wait::{wait_for, wait_until};
use reqwest::Method;
use rustix::process::Signal;
use serde_json::{Value, json};
use tokio::process::Command;

use super::{CHANGED_PASSWORD, Database, PASSWORD, login_problem};
use crate::real_aegis::node::Node;
use crate::real_aegis::{OLD, prebuilt_server};

const RESTART: &str = "restart --allow-downtime --soak 0s --drain-grace 100ms --ready-settle 0s";

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root, HAProxy and aegis-server: cargo xtask test --real"]
async fn previous_password_is_kept_until_the_new_one_works() {
    let database = Database::start(true).await;
    let file = database.credentials();
    let settings = AegisSettings {
        address: database.port.address(),
        node_id: "n1".to_owned(),
        advertised: None,
        timeout: WAIT_TIMEOUT,
        ca_file: None,
        tls_name: None,
        rejoin_evidence: RejoinEvidence::Peers,
    };
    let credentials = Credentials {
        username: "admin".to_owned(),
        password: PASSWORD.to_owned(),
    };
    let aegis = Aegis::new(settings, Some(credentials)).unwrap();
    let aegis = aegis.with_files(Some(file.clone()), file.with_file_name("fence"));
    let log_in_with = async |content: &str| {
        fs::write(&file, content).unwrap();
        aegis.forget_session();
        aegis.vault_status().await.map(drop)
    };
    let (changed, partial) = (format!("admin\n{CHANGED_PASSWORD}\n"), "admin\n Sec");
    for content in ["", "adm", &changed, partial] {
        assert_eq!(log_in_with(content).await, Ok(()), "{content:?}");
    }
    database.change_password().await;
    assert_eq!(log_in_with(partial).await, Err(DataError::LoginRefused));
    for content in [&changed, partial] {
        assert_eq!(log_in_with(content).await, Ok(()), "{content:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root and aegis-server: cargo xtask test --real"]
async fn status_reports_a_changed_password_until_the_file_has_it() {
    let administrator = [
        ("AEGIS_ADMIN_USERNAME", "admin"),
        ("AEGIS_ADMIN_PASSWORD", PASSWORD),
    ];
    let mut node = Node::start_with("127.0.0.1", &prebuilt_server(OLD), &administrator).await;
    let file = node.path("login");
    fs::write(&file, format!("admin\n{PASSWORD}\n")).unwrap();
    node.start_daemon(&format!("credentials_file = {file:?}"))
        .await;
    let login = json!({ "username": "admin", "password": PASSWORD });
    let session = node.client.post("auth/login", login).await.unwrap();
    node.client.token = session["token"].as_str().map(str::to_owned);
    let put = async |path: &str, body: Value| {
        node.client
            .send(Method::PUT, path, Some(body))
            .await
            .unwrap();
    };
    put("vault/secrets/card", json!({ "value": "hush-4711" })).await;
    await_status(&node, "OK  1 node").await;

    put("admin/users/admin", json!({ "password": CHANGED_PASSWORD })).await;
    await_status(&node, "a reboot would erase the vault on n1").await;
    assert!(!node.run("status --check").await.status.success());

    fs::write(&file, format!("admin\n{CHANGED_PASSWORD}\n")).unwrap();
    await_status(&node, "OK  1 node").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root, HAProxy and aegis-server: cargo xtask test --real"]
async fn node_stays_in_rotation_while_its_certificate_changes() {
    let administrator = [
        ("AEGIS_ADMIN_USERNAME", "admin"),
        ("AEGIS_ADMIN_PASSWORD", PASSWORD),
    ];
    let node = Node::configure("127.0.0.1", &administrator, true);
    let (server, trusted) = (node.path("server.pem"), node.path("trusted.pem"));
    fs::write(node.path("login"), format!("admin\n{PASSWORD}\n")).unwrap();
    issue_certificate(&server).await;
    fs::copy(&server, &trusted).unwrap();
    let first = fs::read(&server).unwrap();
    let mut node = node.launch(&prebuilt_server(OLD)).await;
    let serving = format!("{OLD}  serving");
    await_status(&node, &serving).await;

    // The files are renewed. The server keeps its certificate, also across a restart of the daemon.
    issue_certificate(&server).await;
    fs::copy(&server, &trusted).unwrap();
    node.start_daemon("").await;
    await_status(&node, &serving).await;
    assert_eq!(login_problem(&node.path("config.toml")).await, None);
    fs::write(node.path("login"), "adm").unwrap();
    let output = restart(&node).await;
    assert!(!output.contains("counted on copies"), "{output}");
    let stored = fs::read_to_string(node.path("updater/database-ca.pem")).unwrap();
    assert!(!stored.contains("PRIVATE KEY"));

    // Neither the daemon nor its helper depends on a file that is half written.
    fs::write(&trusted, &first[..first.len() - 100]).unwrap();
    restart(&node).await;

    // The first certificate is no longer trusted, because the second one has worked.
    fs::write(&server, &first).unwrap();
    let address: SocketAddr = node.client.address.parse().unwrap();
    let pid = find_database(&node.path("aegis-server").into(), address.port());
    stage::signal(pid.unwrap(), Signal::TERM);
    await_status(&node, "in service; health unknown").await;
    await_status(&node, "trusted.pem").await;
    assert!(!node.run(RESTART).await.status.success());
    let ready = http_client::get(&node.probes, "/ready", WAIT_TIMEOUT).await;
    assert!(ready.unwrap().0.is_success());

    fs::write(&trusted, &first).unwrap();
    await_status(&node, &serving).await;
}

/// Writes a new key and its self-signed certificate to one file.
async fn issue_certificate(path: &Path) {
    let arguments =
        "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=n1 -keyout -";
    let output = Command::new("openssl")
        .args(arguments.split(' '))
        .output()
        .await
        .unwrap();
    assert!(output.status.success(), "{output:?}");
    fs::write(path, output.stdout).unwrap();
}

/// Runs a restart plan, which is accepted once the cluster has recorded the database's version.
async fn restart(node: &Node) -> String {
    wait_for(WAIT_TIMEOUT, "the restart is accepted", async || {
        let output = node.run(RESTART).await;
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        let is_done = output.status.success();
        assert!(is_done || text.contains("cluster_not_ready"), "{text}");
        is_done.then_some(text)
    })
    .await
}

async fn await_status(node: &Node, expected: &str) {
    wait_until(WAIT_TIMEOUT, expected, async || {
        String::from_utf8_lossy(&node.run("status").await.stdout).contains(expected)
    })
    .await;
}

//! Follows `docs/runbooks/no-quorum.md`, and tests that the API's certificate follows the
//! member's.

use std::fs;
use std::path::Path;
use std::time::Duration;

use aegis_updates_raft::pki::{Authority, Credentials, Request};
use aegis_updates_server::Identity;
use aegis_updates_server::bootstrap::wall_now;
use aegis_updates_testbed::cluster::Cluster;
use aegis_updates_testbed::stage::{self, WAIT_TIMEOUT, run_cli};
use aegis_updates_testbed::support::http::request;
use aegis_updates_testbed::support::programs::words;
use aegis_updates_testbed::support::wait::{wait_for, wait_until};

/// Gives a stopped member a certificate from `ca` for `host`.
fn issue_certificate(data_dir: &Path, ca: &Authority, host: &str) {
    let identity = fs::read(data_dir.join("member.json")).unwrap();
    let identity: Identity = serde_json::from_slice(&identity).unwrap();
    let (name, member) = (
        identity.store().certificate_cluster_name(),
        identity.member.0,
    );
    let tls = data_dir.join("tls");
    let mut credentials = Credentials::load(&tls).unwrap().unwrap();
    let csr = Request::for_existing_key(&credentials).unwrap().csr_pem;
    let issued = ca.issue(&csr, &name, member, &[host.to_owned()], wall_now());
    credentials.certificate_pem = issued.unwrap();
    credentials.authority_pem.clone_from(&ca.certificate_pem);
    credentials.save(&tls).unwrap();
}

/// Runs a command on n1 until its output contains `expected`, and returns that output on one line.
async fn wait_for_output(cluster: &Cluster, arguments: &[&str], expected: &str) -> String {
    wait_for(WAIT_TIMEOUT, expected, async || {
        let text = words(&run_cli(cluster, "n1", arguments).await);
        text.contains(expected).then_some(text)
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn runbook_replaces_an_expired_ca_without_restarting_a_database() {
    let mut cluster = stage::cluster().await;
    let observer = stage::observe(&cluster).await;
    let (root, names) = (cluster.directory().to_owned(), ["n1", "n2", "n3"]);
    let instance = |name: &str| observer.instance(name);
    let before = names.map(instance);
    assert!(before.iter().all(Option::is_some));
    stage::create_scope_all(&cluster).await;

    // Without the CA's key, the daemons keep their expired certificates when they start.
    let created = wall_now() - Duration::from_secs(11 * 365 * 86_400);
    let expired = [Authority::create("expired", created).unwrap()];
    for name in names {
        cluster.kill_daemon(name).await;
        issue_certificate(&root.join(name).join("updater"), &expired[0], "127.0.0.1");
        Authority::save(&[], &root.join(name).join("updater/tls")).unwrap();
    }
    for name in names {
        cluster.start_daemon(name).unwrap();
    }
    let status = wait_for_output(&cluster, &["status"], "NO QUORUM").await;
    assert!(status.contains("CA certificate expired"), "{status}");
    assert!(!status.contains("cluster recover"), "{status}");
    let config = root.join("n1/config.toml");
    let doctor = ["doctor", "--config", config.to_str().unwrap()];
    wait_for_output(&cluster, &doctor, "CA certificate expired").await;
    let probes = cluster.host("n1").unwrap().ports.probes.address();
    let metrics = request("GET", &probes, "/metrics", None).await.unwrap();
    assert!(
        metrics
            .text()
            .contains(r#"certificate_expiry_timestamp_seconds{certificate="ca"}"#)
    );

    for name in names {
        Authority::save(&expired, &root.join(name).join("updater/tls")).unwrap();
        cluster.stop_daemon(name).await;
        cluster.start_daemon(name).unwrap();
    }
    wait_for_output(&cluster, &["cluster", "rotate-ca"], "--ca-file").await;
    for name in names {
        wait_until(WAIT_TIMEOUT, "the status is OK", async || {
            run_cli(&cluster, name, &["status"])
                .await
                .stdout
                .starts_with(b"OK")
        })
        .await;
    }
    // This panics if the scope was lost.
    stage::scope_status(&cluster, "all").await;
    assert_eq!(names.map(instance), before);
}

#[tokio::test(flavor = "multi_thread")]
async fn api_certificate_follows_the_address_and_the_ca() {
    let mut cluster = stage::cluster().await;
    let root = cluster.directory().to_owned();
    let old_ca = Authority::load(&root.join("n1/updater/tls"))
        .unwrap()
        .remove(0);
    let host = cluster.host_mut("n3").unwrap();
    host.stop().await.unwrap();
    issue_certificate(&root.join("n3/updater"), &old_ca, "previous.invalid");
    let config = fs::read_to_string(host.config_path()).unwrap();
    fs::write(host.config_path(), format!("{config}\n[tls]\n")).unwrap();
    let endpoint = format!("https://{}", host.ports.api.address());
    cluster.start_daemon("n3").unwrap();

    let (ca_file, token_file) = (
        root.join("n3/updater/tls/ca.pem"),
        root.join("client.token"),
    );
    fs::write(&token_file, &cluster.api.token).unwrap();
    let is_verified = async || {
        let mut client = cluster.tools.command();
        client.args(["token", "whoami", "--endpoint", &endpoint]);
        client.arg("--ca-file").arg(&ca_file);
        client.arg("--token-file").arg(&token_file);
        client.output().await.unwrap().status.success()
    };
    // Shorter than the interval at which the daemon reloads the files anyway.
    let timeout = WAIT_TIMEOUT / 2;
    wait_until(timeout, "the API names its address", &is_verified).await;
    wait_for_output(&cluster, &["cluster", "rotate-ca"], "--ca-file").await;
    wait_until(WAIT_TIMEOUT, "n3 drops the old CA", async || {
        !fs::read_to_string(&ca_file)
            .unwrap()
            .contains(&old_ca.certificate_pem)
    })
    .await;
    wait_until(timeout, "the API uses the new CA", &is_verified).await;
}

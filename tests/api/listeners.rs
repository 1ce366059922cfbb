//! Tests who may connect to the daemon's listeners, and which addresses they may bind.
//!
//! The member listener, which serves other members, rejects members of other clusters and removed
//! members, and lets a caller without a certificate only join. These tests call a `Rig`, one real
//! Raft member in the test process.
//!
//! The last tests run the real binary, to check that it does not serve plaintext on a non-loopback
//! address by accident, and that it has enough files for its connections.

use std::process::{Command, Stdio};

use aegis_updates_model::base::ids::MemberId;
use aegis_updates_raft::network::request_join;
use aegis_updates_raft::pki::{Authority, fingerprint};
use aegis_updates_server::testing::wire::HostsResponse;
use aegis_updates_server::testing::{PeerCallError, call_peer, wire};
use aegis_updates_testbed::in_process::rig::{ME, Rig, TIMEOUT, wall_now};
use aegis_updates_testbed::support::programs::assert_contains;
use http::Request;
use hyper::body::Bytes;

use crate::test_peer::{TestPeer, start_peer, start_peer_in_cluster};

const OTHER_CLUSTER: &str = "rock";

/// Sends a read-only request to the rig's member, whose ID is `ME`.
async fn request_hosts(client_peer: &TestPeer) -> Result<HostsResponse, PeerCallError> {
    let peers = client_peer.member.peer_client();
    call_peer(&peers, ME, wire::HOSTS, &(), TIMEOUT).await
}

/// Asserts that the peer's request is not processed and that the cluster state is unchanged.
async fn assert_rejected(rig: &Rig, client_peer: TestPeer) {
    let before = rig.fingerprint();
    let response = request_hosts(&client_peer).await;
    assert!(
        matches!(response, Err(PeerCallError::NotProcessed(_))),
        "{response:?}"
    );
    assert_eq!(rig.fingerprint(), before);
    client_peer.member.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn member_of_this_cluster_is_accepted() {
    let rig = Rig::with_nodes(2).await;
    let second = start_peer(2, &rig.authority, &rig.peer).await;
    let response = request_hosts(&second).await;
    assert!(
        matches!(response, Ok(HostsResponse::Known(_))),
        "{response:?}"
    );
    second.member.shutdown().await;
    rig.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn member_of_another_cluster_is_rejected() {
    let rig = Rig::with_nodes(2).await;
    let other_authority = Authority::create(OTHER_CLUSTER, wall_now()).unwrap();
    assert_rejected(
        &rig,
        start_peer_in_cluster(2, OTHER_CLUSTER, &other_authority, &rig.peer).await,
    )
    .await;
    // The certificate names this cluster, but another CA signed it.
    assert_rejected(&rig, start_peer(2, &other_authority, &rig.peer).await).await;
    // This cluster's CA signed the certificate, but it names another cluster.
    assert_rejected(
        &rig,
        start_peer_in_cluster(2, OTHER_CLUSTER, &rig.authority, &rig.peer).await,
    )
    .await;
    rig.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn removed_member_is_rejected_despite_valid_certificate() {
    let rig = Rig::with_nodes(1).await;
    let second = start_peer(2, &rig.authority, &rig.peer).await;
    let learner = aegis_updates_raft::application::Node {
        name: "node-2".to_owned(),
        peer_addr: "127.0.0.1:1".to_owned(),
        key: None,
    };
    rig.member().add_learner(2, learner, TIMEOUT).await.unwrap();
    assert!(matches!(
        request_hosts(&second).await,
        Ok(HostsResponse::Known(_))
    ));
    rig.member().remove(2, TIMEOUT).await.unwrap();
    assert_eq!(rig.state().head.membership.members, [MemberId(1)].into());
    assert_rejected(&rig, second).await;
    rig.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn caller_without_certificate_may_only_join() {
    let rig = Rig::with_nodes(1).await;
    let ca = fingerprint(&rig.authority.certificate_pem).unwrap();
    for path in [
        wire::SUBMIT,
        wire::PERMIT,
        wire::MEMBERSHIP,
        wire::HOSTS,
        wire::SAMPLE,
    ] {
        let request = Request::post(path).body(Bytes::new()).unwrap();
        let response = request_join(&rig.peer, ca, request, TIMEOUT).await.unwrap();
        assert_eq!(response.status(), 403, "{path}");
    }
    rig.shutdown().await;
}

/// `serve --dev` prints an administrator token only when it forms the cluster. The test occupies
/// the member port, so that each run exits before it probes a database.
#[test]
fn dev_mode_forms_cluster_once_and_requires_loopback() {
    let dir = tempfile::tempdir().unwrap();
    let occupied_port = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    // Runs the daemon with this member address, and returns its stdout and stderr.
    let serve = |members: &str| {
        let (root, file) = (dir.path().display(), dir.path().join("config.toml"));
        let text = format!(
            "node = {{ name = 'db1', data_dir = '{root}/data', control_socket = '{root}/socket' }}
            listen = {{ members = '{members}' }}
            [database]
            address = 'http://127.0.0.1:1'
            address_advertised = 'http://192.0.2.1:1'
            install_path = '{root}/database'"
        );
        std::fs::write(&file, text).unwrap();
        let mut serve = Command::new(env!("CARGO_BIN_EXE_aegis-updates"));
        let output = serve
            .args(["serve", "--dev", "--config"])
            .arg(file)
            .output();
        let output = output.unwrap();
        [output.stdout, output.stderr].map(|stderr_text| String::from_utf8(stderr_text).unwrap())
    };
    // A non-loopback address is rejected.
    let [token, stderr_text] = serve("192.0.2.1:7461");
    assert!(
        token.is_empty() && stderr_text.contains("--dev runs a single-host cluster"),
        "{stderr_text}"
    );
    // The first run on loopback forms the cluster and prints the token. The second prints none.
    let loopback_address = occupied_port.local_addr().unwrap().to_string();
    let [token, stderr_text] = serve(&loopback_address);
    assert!(token.starts_with("aut_"), "{stderr_text}");
    let [token, stderr_text] = serve(&loopback_address);
    assert!(
        token.is_empty() && stderr_text.contains("in use"),
        "{stderr_text}"
    );
}

/// Runs the real binary with the output of `config example`, minus its TLS section. Exit code 78
/// means that the configuration is invalid.
#[test]
fn plaintext_non_loopback_listener_fails_at_startup() {
    let dir = tempfile::tempdir().unwrap();
    let program = env!("CARGO_BIN_EXE_aegis-updates");
    let example = Command::new(program).args(["config", "example"]).output();
    let text = String::from_utf8(example.unwrap().stdout).unwrap();
    let mut table: toml::Table = toml::from_str(&text).unwrap();
    table.remove("tls");
    let data_dir = dir.path().join("data");
    set(&mut table, "node", "data_dir", data_dir.to_str().unwrap());
    let file = dir.path().join("config.toml");
    let mut serve = |api: &str| {
        set(&mut table, "listen", "api", api);
        std::fs::write(&file, toml::to_string(&table).unwrap()).unwrap();
        let config = file.to_str().unwrap();
        let output = Command::new(program)
            .args(["serve", "--config", config])
            .stdin(Stdio::null())
            .output();
        let output = output.unwrap();
        (
            output.status.code(),
            String::from_utf8(output.stderr).unwrap(),
        )
    };
    for api in ["0.0.0.0:0", "[::]:0", "192.0.2.1:7460"] {
        let (code, stderr_text) = serve(api);
        assert_eq!(code, Some(78), "{stderr_text}");
        assert_contains(&stderr_text, &["listen.api", "loopback"]);
        assert!(!data_dir.exists(), "{stderr_text}");
    }
    // With a loopback address this check passes, and the daemon fails later because it belongs to
    // no cluster.
    let (_, stderr_text) = serve("127.0.0.1:0");
    assert!(!stderr_text.contains("listen.api"), "{stderr_text}");
}

/// The test occupies the member port, so that the daemon exits after it has bound the others.
#[test]
fn daemon_raises_its_limit_of_open_files() {
    let dir = tempfile::tempdir().unwrap();
    let occupied_port = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let occupied = occupied_port.local_addr().unwrap();
    let root = dir.path().display();
    let file = dir.path().join("config.toml");
    let text = format!(
        "node = {{ name = 'db1', data_dir = '{root}/data', control_socket = '{root}/socket' }}
        database = {{ address = 'http://{occupied}', install_path = '{root}/database' }}
        [listen]
        members = '{occupied}'
        api = '127.0.0.1:0'
        probes = '127.0.0.1:0'
        agent_check = '127.0.0.1:0'"
    );
    std::fs::write(&file, text).unwrap();
    let mut daemon = Command::new("prlimit")
        .args(["--nofile=1024:2048", env!("CARGO_BIN_EXE_aegis-updates")])
        .args(["serve", "--dev", "--config"])
        .arg(file)
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let log = std::io::read_to_string(daemon.stderr.take().unwrap()).unwrap();
    // A process that has exited keeps its limits until it is reaped.
    let limits = std::fs::read_to_string(format!("/proc/{}/limits", daemon.id())).unwrap();
    daemon.wait().unwrap();
    let limits = Vec::from_iter(limits.split_whitespace()).join(" ");
    assert!(limits.contains("open files 2048 2048"), "{limits}\n{log}");
}

fn set(table: &mut toml::Table, section: &str, key: &str, value: &str) {
    let section = table[section].as_table_mut().unwrap();
    section.insert(key.to_owned(), value.into());
}

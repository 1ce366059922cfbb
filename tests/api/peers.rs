//! Tests access to the listeners.
//!
//! The member listener rejects members of other clusters and removed members, and lets a caller
//! without a certificate only join. The daemon does not serve plaintext on a non-loopback address
//! by accident.

use std::process::{Command, Stdio};

use aegis_updates_core::base::ids::MemberId;
use aegis_updates_raft::network::ask_to_join;
use aegis_updates_raft::pki::{Authority, fingerprint};
use aegis_updates_server::control::peers::client::Unanswered;
use aegis_updates_server::control::peers::wire::HostsAnswer;
use aegis_updates_server::control::peers::{client, wire};
use aegis_updates_testbed::in_process::rig::{LATE, ME, Rig, wall_now};
use http::Request;
use hyper::body::Bytes;

use super::stranger::{Stranger, certified_stranger, stranger};

const OTHER: &str = "rock";

async fn ask(stranger: &Stranger) -> Result<HostsAnswer, Unanswered> {
    let peers = stranger.member.peer_client();
    client::ask(&peers, ME, wire::HOSTS, &(), LATE).await
}

async fn kept_out(rig: &Rig, stranger: Stranger) {
    let before = rig.print();
    let answer = ask(&stranger).await;
    assert!(matches!(answer, Err(Unanswered::NotTaken(_))), "{answer:?}");
    assert_eq!(rig.print(), before);
    stranger.member.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_of_this_cluster_is_answered() {
    let rig = Rig::of(2).await;
    let second = stranger(2, &rig.authority, &rig.peer).await;
    let answer = ask(&second).await;
    assert!(matches!(answer, Ok(HostsAnswer::Known(_))), "{answer:?}");
    second.member.shutdown().await;
    rig.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_of_another_cluster_is_refused_whoever_signed_for_it() {
    let rig = Rig::of(2).await;
    let elsewhere = Authority::create(OTHER, wall_now()).unwrap();
    kept_out(
        &rig,
        certified_stranger(2, OTHER, &elsewhere, &rig.peer).await,
    )
    .await;
    // The certificate names this cluster, but another CA signed it.
    kept_out(&rig, stranger(2, &elsewhere, &rig.peer).await).await;
    // This cluster's CA signed the certificate, but it names another cluster.
    kept_out(
        &rig,
        certified_stranger(2, OTHER, &rig.authority, &rig.peer).await,
    )
    .await;
    rig.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_removed_member_is_refused_though_its_certificate_is_good() {
    let rig = Rig::of(1).await;
    let second = stranger(2, &rig.authority, &rig.peer).await;
    let seat = aegis_updates_raft::application::Node {
        name: "node-2".to_owned(),
        peer_addr: "127.0.0.1:1".to_owned(),
        key: None,
    };
    rig.member().add_learner(2, seat, LATE).await.unwrap();
    assert!(matches!(ask(&second).await, Ok(HostsAnswer::Known(_))));
    rig.member().remove(2, LATE).await.unwrap();
    assert_eq!(rig.state().head.membership.members, [MemberId(1)].into());
    kept_out(&rig, second).await;
    rig.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn whoever_shows_no_certificate_may_only_ask_to_join() {
    let rig = Rig::of(1).await;
    let ca = fingerprint(&rig.authority.certificate_pem).unwrap();
    for path in [
        wire::SUBMIT,
        wire::PERMIT,
        wire::STEER,
        wire::HOSTS,
        wire::SAMPLE,
    ] {
        let request = Request::post(path).body(Bytes::new()).unwrap();
        let answer = ask_to_join(&rig.peer, ca, request, LATE).await.unwrap();
        assert_eq!(answer.status(), 403, "{path}");
    }
    rig.end().await;
}

/// The member port is already in use, so the daemon exits before it probes a database.
#[test]
fn dev_forms_a_cluster_once_and_only_at_loopback() {
    let dir = tempfile::tempdir().unwrap();
    let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let serve = |members: &str| {
        let (at, file) = (dir.path().display(), dir.path().join("config.toml"));
        let text = format!(
            "node = {{ name = 'db1', data_dir = '{at}/data', control_socket = '{at}/socket' }}
            listen = {{ members = '{members}' }}
            [database]
            address = 'http://127.0.0.1:1'
            address_advertised = 'http://192.0.2.1:1'
            install_path = '{at}/database'"
        );
        std::fs::write(&file, text).unwrap();
        let mut serve = Command::new(env!("CARGO_BIN_EXE_aegis-updates"));
        let ended = serve
            .args(["serve", "--dev", "--config"])
            .arg(file)
            .output();
        let ended = ended.unwrap();
        [ended.stdout, ended.stderr].map(|said| String::from_utf8(said).unwrap())
    };
    let [token, said] = serve("192.0.2.1:7461");
    assert!(
        token.is_empty() && said.contains("--dev runs a single-host cluster"),
        "{said}"
    );
    let local = taken.local_addr().unwrap().to_string();
    let [token, said] = serve(&local);
    assert!(token.starts_with("aut_"), "{said}");
    let [token, said] = serve(&local);
    assert!(token.is_empty() && said.contains("in use"), "{said}");
}

/// Runs the real binary with the output of `config example`, minus its TLS section.
#[test]
fn a_listener_beyond_loopback_without_tls_is_refused_before_anything_is_opened() {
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
        let ended = Command::new(program)
            .args(["serve", "--config", config])
            .stdin(Stdio::null())
            .output();
        let ended = ended.unwrap();
        (
            ended.status.code(),
            String::from_utf8(ended.stderr).unwrap(),
        )
    };
    for api in ["0.0.0.0:0", "[::]:0", "192.0.2.1:7460"] {
        let (code, said) = serve(api);
        assert_eq!(code, Some(78), "{said}");
        assert!(
            said.contains("listen.api") && said.contains("loopback"),
            "{said}"
        );
        assert!(!data_dir.exists(), "{said}");
    }
    // With a loopback address this check passes, and the daemon fails later because it belongs to
    // no cluster.
    let (_, said) = serve("127.0.0.1:0");
    assert!(!said.contains("listen.api"), "{said}");
}

fn set(table: &mut toml::Table, section: &str, key: &str, value: &str) {
    let section = table[section].as_table_mut().unwrap();
    section.insert(key.to_owned(), value.into());
}

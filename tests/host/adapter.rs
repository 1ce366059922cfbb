//! Tests the adapters through which the daemon talks to a database, and the health checks. The
//! databases are reference nodes: real processes of a test server that imitates `aegis-server`.
//!
//! The Aegis adapter drains a node by asking each peer to mark it offline. The node's next
//! heartbeat clears this drain mark.

use std::time::Duration;

use aegis_updates_host::{DataPreview, Helper};
use aegis_updates_host_database::aegis::{Aegis, AegisSettings, Credentials};
use aegis_updates_host_database::http::{Connection, Http};
use aegis_updates_host_database::testing::{Flush, PeerView};
use aegis_updates_host_database::{
    Adapter, AdapterError, HealthCheck, HealthError, Peer, RejoinEvidence, check_node_health, http,
    wait_for_healthy,
};
use aegis_updates_model::base::failure::Class;
use aegis_updates_model::data::error::DataError;
use aegis_updates_testbed::releases::{Recipe, Release};
use aegis_updates_testbed::support::node::{NODE_TIMEOUT, NodeSetup};
use aegis_updates_testbed::support::wait::{wait_for, wait_until};

const USER: &str = "admin";
const PASSWORD: &str = "a long enough password";

fn adapter(fixture: &NodeSetup, credentials: Option<(&str, &str)>) -> Adapter {
    let settings = AegisSettings {
        address: fixture.port.address(),
        node_id: fixture.id.clone(),
        timeout: Duration::from_secs(10),
        ca_file: None,
        tls_name: None,
        rejoin_evidence: RejoinEvidence::Peers,
        advertised: Default::default(),
    };
    let credentials = credentials.map(|(username, password)| Credentials {
        username: username.to_owned(),
        password: password.to_owned(),
    });
    Adapter::Aegis(Aegis::new(settings, credentials).unwrap())
}

fn peer(fixture: &NodeSetup) -> Peer {
    Peer {
        name: fixture.id.clone(),
        address: fixture.port.address(),
    }
}

fn build_release(directory: &std::path::Path) -> Release {
    Recipe::healthy("1.0.0").build_blocking(&directory.join("release"))
}

/// Waits until `target_peer`'s view of the adapter's node satisfies `predicate`.
async fn wait_for_peer_view(
    adapter: &Adapter,
    target_peer: &Peer,
    predicate: impl Fn(PeerView) -> bool,
) -> PeerView {
    wait_for(NODE_TIMEOUT, "the peer's view is as expected", async || {
        adapter
            .peer_view(target_peer)
            .await
            .unwrap()
            .filter(|view| predicate(*view))
    })
    .await
}

#[tokio::test]
async fn health_requires_a_valid_healthy_response() {
    let directory = tempfile::tempdir().unwrap();
    let release = build_release(directory.path());
    let fixture = NodeSetup::new(directory.path(), "n1");
    let adapter = adapter(&fixture, None);
    assert!(
        !adapter.health().await.healthy,
        "the node is not running yet"
    );
    let _node = fixture.start_healthy(&release.path).await;
    let sample = adapter.health().await;
    assert_eq!(
        (sample.healthy, sample.version.as_deref()),
        (true, Some("1.0.0"))
    );
    for fault in ["never-healthy", "garbage-health", "slow-health=3600000"] {
        fixture.set_fault(fault).await;
        assert!(!adapter.health().await.healthy, "{fault}");
    }
    fixture.set_fault("wrong-version=9.9.9").await;
    assert_eq!(adapter.health().await.version.as_deref(), Some("9.9.9"));
    // Aegis flushes when it stops, and is always safe to stop.
    assert_eq!(adapter.flush().await.unwrap(), Flush::OnStop);
    assert_eq!(adapter.probe_arguments(), ["--help"]);
    adapter.safe_to_stop().await.unwrap();
}

#[tokio::test]
async fn drain_marks_node_offline_until_next_heartbeat() {
    let directory = tempfile::tempdir().unwrap();
    let release = build_release(directory.path());
    let mut fixtures = NodeSetup::cluster(directory.path(), 2);
    // Raise `REFERENCE_HEARTBEAT_MS`, so that the mark can be seen before a heartbeat clears it.
    for fixture in &mut fixtures {
        fixture.environment[1].1 = "2000".to_owned();
    }
    let (_one, _two) = (
        fixtures[0].start_healthy(&release.path).await,
        fixtures[1].start_healthy(&release.path).await,
    );
    let adapter = adapter(&fixtures[0], None);
    let other = peer(&fixtures[1]);
    wait_for_peer_view(&adapter, &other, |view| view.online).await;
    // Repeat the drain, as the executor does, because a heartbeat can clear the mark immediately.
    let drained_view = wait_for(
        NODE_TIMEOUT,
        "the peer lists the node as offline",
        async || {
            adapter.drain(std::slice::from_ref(&other)).await.unwrap();
            let view = adapter.peer_view(&other).await.unwrap();
            view.filter(|view| !view.online)
        },
    )
    .await;
    let online_view = wait_for_peer_view(&adapter, &other, |view| view.online).await;
    assert!(online_view.last_seen_ms > drained_view.last_seen_ms);

    // The node rejects a drain mark for itself. The call is best effort, so that is no error.
    adapter.drain(&[peer(&fixtures[0])]).await.unwrap();
    // A peer that does not list the node routes no clients to it, so this is no error. It happens
    // when databases require a login and reject each other's join requests.
    let unlisted_node = NodeSetup::new(directory.path(), "n9");
    let _unlisted_process = unlisted_node.start_healthy(&release.path).await;
    adapter.drain(&[peer(&unlisted_node)]).await.unwrap();
    let offline_peer = Peer {
        name: "gone".to_owned(),
        address: aegis_updates_testbed::support::ports::lease().address(),
    };
    // An offline peer routes no clients either, so it must not fail the update.
    adapter.drain(&[offline_peer, other]).await.unwrap();
}

#[tokio::test]
async fn peer_sees_node_again_after_restart() {
    let directory = tempfile::tempdir().unwrap();
    let release = build_release(directory.path());
    let fixtures = NodeSetup::cluster(directory.path(), 2);
    let one = fixtures[0].start_healthy(&release.path).await;
    let _two = fixtures[1].start_healthy(&release.path).await;
    let adapter = adapter(&fixtures[0], None);
    let other = peer(&fixtures[1]);
    wait_for_peer_view(&adapter, &other, |view| view.online).await;
    one.stop().await;
    let before = adapter.peer_view(&other).await.unwrap().unwrap();
    assert!(matches!(adapter.ask_peer(&other).await, Some((_, Some(_)))));
    let _one = fixtures[0].start_healthy(&release.path).await;
    wait_for_peer_view(&adapter, &other, |view| {
        view.online && view.last_seen_ms > before.last_seen_ms
    })
    .await;
}

#[tokio::test]
async fn adapter_logs_in_again_after_restart() {
    let directory = tempfile::tempdir().unwrap();
    let release = build_release(directory.path());
    let mut fixture = NodeSetup::new(directory.path(), "n1");
    fixture
        .environment
        .push(("REFERENCE_USERNAME", USER.to_owned()));
    fixture
        .environment
        .push(("REFERENCE_PASSWORD", PASSWORD.to_owned()));
    let node = fixture.start_healthy(&release.path).await;
    assert_eq!(
        adapter(&fixture, None).probe_count().await,
        Err(DataError::LoginRequired)
    );
    let login_error = adapter(&fixture, Some((USER, "wrong")))
        .back_up()
        .await
        .unwrap_err();
    assert!(
        matches!(login_error, AdapterError::LoginRefused { status: 401, .. }),
        "{login_error}"
    );
    // The error must not reveal the password.
    assert!(!login_error.to_string().contains("wrong "));

    let adapter = adapter(&fixture, Some((USER, PASSWORD)));
    adapter.back_up().await.unwrap();
    node.stop().await;
    let _node = fixture.start_healthy(&release.path).await;
    let backup = adapter.back_up().await;
    backup.expect("the adapter must log in again after the restart");
}

#[tokio::test]
async fn peer_with_users_gives_no_rejoin_evidence() {
    let directory = tempfile::tempdir().unwrap();
    let release = build_release(directory.path());
    let local = NodeSetup::new(directory.path(), "n1");
    let mut remote = NodeSetup::new(directory.path(), "n2");
    remote.environment.extend([
        ("REFERENCE_USERNAME", USER.to_owned()),
        ("REFERENCE_PASSWORD", PASSWORD.to_owned()),
    ]);
    let _node = remote.start_healthy(&release.path).await;
    let other = peer(&remote);
    // The result is the same if the peer has this host's address, as a replaced node can.
    for fixture in [&local, &remote] {
        let adapter = adapter(fixture, Some((USER, PASSWORD)));
        let error = adapter.peer_view(&other).await.unwrap_err();
        assert!(
            matches!(error, AdapterError::UnexpectedStatus { status: 401, .. }),
            "{error}"
        );
        // A roll must not wait for a peer that can never list this node.
        assert_eq!(adapter.ask_peer(&other).await, None);
        // The drain mark is best effort, so its rejection is no error.
        adapter.drain(std::slice::from_ref(&other)).await.unwrap();
    }
}

#[tokio::test]
async fn wait_for_healthy_checks_expected_version() {
    let directory = tempfile::tempdir().unwrap();
    let release = build_release(directory.path());
    let fixture = NodeSetup::new(directory.path(), "n1");
    let check = HealthCheck {
        interval: Duration::from_millis(20),
        deadline: Duration::from_secs(15),
        ..HealthCheck::new(format!("http://{}/health", fixture.port.address()))
    };
    assert!(!check_node_health(&check).await.healthy);
    let short_check = HealthCheck {
        deadline: Duration::from_millis(100),
        ..check.clone()
    };
    let error = wait_for_healthy(&short_check, Some("1.0.0"))
        .await
        .unwrap_err();
    assert_eq!(error.class(), Class::HealthGateFailed);
    let _node = fixture.start(&release.path);
    wait_for_healthy(&check, Some("1.0.0")).await.unwrap();
    let error = wait_for_healthy(&check, Some("1.1.0")).await.unwrap_err();
    assert_eq!(error.class(), Class::VersionMismatch);
    assert!(matches!(error, HealthError::WrongVersion { found, .. } if found == "1.0.0"));
}

#[tokio::test]
async fn preview_stops_warning_once_the_login_is_corrected() {
    let directory = tempfile::tempdir().unwrap();
    let root = directory.path();
    let mut fixture = NodeSetup::new(root, "n1");
    fixture.environment.extend([
        ("REFERENCE_USERNAME", USER.to_owned()),
        ("REFERENCE_PASSWORD", PASSWORD.to_owned()),
    ]);
    let _node = fixture.start_healthy(&build_release(root).path).await;
    let Adapter::Aegis(aegis) = adapter(&fixture, Some((USER, "wrong"))) else {
        unreachable!()
    };
    let aegis = aegis.with_files(Some(root.join("login")), root.join("fence"));
    let helper = Helper {
        directory: root.join("checks"),
        command: vec!["false".into()],
        transient_unit: None,
    };
    let preview = DataPreview::new(Adapter::Aegis(aegis).into(), helper);
    let warns = async || {
        preview
            .warnings()
            .await
            .concat()
            .contains("refused the login")
    };
    assert!(warns().await);
    std::fs::write(root.join("login"), format!("{USER}\n{PASSWORD}\n")).unwrap();
    assert!(!warns().await);
}

#[tokio::test]
async fn http_adapter_calls_configured_endpoints() {
    let directory = tempfile::tempdir().unwrap();
    let release = build_release(directory.path());
    let fixture = NodeSetup::new(directory.path(), "n1");
    let _node = fixture.start_healthy(&release.path).await;
    let url = |path: &str| format!("http://{}{path}", fixture.port.address());
    let settings: http::HttpSettings = serde_json::from_value(serde_json::json!({
        "health": { "url": url("/health") },
        "drain": { "url": url("/no/such/route"), "method": "POST" },
        "flush": { "url": url("/api/v1/admin/backup"), "method": "POST" },
        "safe_to_stop": { "url": url("/api/v1/cluster/info") },
    }))
    .unwrap();
    let connection = || Connection {
        timeout: Duration::from_secs(10),
        ..Default::default()
    };
    let adapter = Adapter::Http(Box::new(Http::new(settings.clone(), connection()).unwrap()));
    let sample = adapter.health().await;
    assert_eq!(
        (sample.healthy, sample.version.as_deref()),
        (true, Some("1.0.0"))
    );
    assert_eq!(adapter.flush().await.unwrap(), Flush::Done);
    adapter.safe_to_stop().await.unwrap();
    adapter.undrain().await.unwrap();
    let error = adapter.drain(&[]).await.unwrap_err();
    assert!(
        matches!(error, AdapterError::UnexpectedStatus { status: 404, .. }),
        "{error}"
    );
    assert_eq!(adapter.rejoin_evidence(), RejoinEvidence::LocalHealth);
    fixture.set_fault("garbage-health").await;
    wait_until(
        NODE_TIMEOUT,
        "a malformed health response counts as unhealthy",
        async || !adapter.health().await.healthy,
    )
    .await;

    // A JSON pointer that matches nothing makes the node unhealthy, and a malformed one is a
    // configuration error.
    let unmatched_pointer = http::HttpSettings {
        version_pointer: "/nothing/here".to_owned(),
        ..settings.clone()
    };
    fixture.set_fault("none").await;
    assert!(
        !Adapter::Http(Box::new(
            Http::new(unmatched_pointer, connection()).unwrap()
        ))
        .health()
        .await
        .healthy
    );
    let malformed_pointer = http::HttpSettings {
        version_pointer: "version".to_owned(),
        ..settings
    };
    assert!(matches!(
        Http::new(malformed_pointer, connection()),
        Err(AdapterError::BadSetting { .. })
    ));
}

#[tokio::test]
async fn peer_is_matched_by_address_when_its_id_is_unknown() {
    let directory = tempfile::tempdir().unwrap();
    let release = build_release(directory.path());
    let mut fixtures = NodeSetup::cluster(directory.path(), 2);
    let _one = fixtures[0].start_healthy(&release.path).await;
    let _two = fixtures[1].start_healthy(&release.path).await;
    fixtures[0].id = "an-id-from-an-earlier-start".to_owned();
    wait_for_peer_view(&adapter(&fixtures[0], None), &peer(&fixtures[1]), |view| {
        view.online
    })
    .await;
}

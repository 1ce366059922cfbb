//! Tests each fault mode of the reference node by observing a real process. A release's faults are
//! stored in its trailer, a record appended to the binary. A number in a fault, as in
//! `exit-after=1500`, is in milliseconds.
//!
//! `wait_for_exit` returns `Some(Ok(code))`, `Some(Err(signal))`, or `None` if the process is still
//! running after the timeout. Signal 6 is SIGABRT, and 15 is SIGTERM.

use std::net::TcpListener;
use std::time::Duration;

use aegis_updates_testbed::releases::{Recipe, Release};
use aegis_updates_testbed::support::node::{NODE_TIMEOUT, Node, NodeSetup};
use aegis_updates_testbed::support::wait::wait_until;
use rustix::process::Signal;
use serde_json::json;
use tempfile::TempDir;
use tokio::time::Instant;

/// How long to wait to confirm that something does not happen.
const QUIET_PERIOD: Duration = Duration::from_millis(400);

struct NodeFixture {
    root: TempDir,
    setup: NodeSetup,
}

impl NodeFixture {
    fn new() -> Self {
        let root = TempDir::new().unwrap();
        let setup = NodeSetup::new(root.path(), "n1");
        Self { root, setup }
    }

    async fn start_healthy(&self, fault: &str) -> Node<'_> {
        self.setup.start_healthy(&self.release(fault).path).await
    }

    fn release(&self, fault: &str) -> Release {
        Recipe::faulty("1.1.0", fault).build_blocking(&self.root.path().join("release"))
    }

    /// Returns the HTTP status of the health endpoint, or `None` if it does not respond.
    async fn health_status(&self) -> Option<u16> {
        self.setup.health().await.map(|response| response.status)
    }
}

#[tokio::test]
async fn crash_at_start() {
    let fixture = NodeFixture::new();
    let mut node = fixture.setup.start(&fixture.release("crash-at-start").path);
    assert_eq!(
        node.wait_for_exit(NODE_TIMEOUT).await,
        Some(Err(6)),
        "the node must abort"
    );
}

#[tokio::test]
async fn hang_at_start() {
    let fixture = NodeFixture::new();
    let mut node = fixture.setup.start(&fixture.release("hang-at-start").path);
    wait_until(NODE_TIMEOUT, "the node logs that it hangs", || async {
        fixture.setup.log_text().contains("hanging")
    })
    .await;
    assert!(
        node.wait_for_exit(QUIET_PERIOD).await.is_none(),
        "the node must keep running"
    );
    assert_eq!(
        fixture.health_status().await,
        None,
        "the node must not listen"
    );
    node.signal(Signal::TERM);
    assert_eq!(node.wait_for_exit(NODE_TIMEOUT).await, Some(Err(15)));
}

#[tokio::test]
async fn exit_after_delay() {
    let fixture = NodeFixture::new();
    let release = fixture.release("exit-after=3600000");
    let started = Instant::now();
    let mut node = fixture.setup.start_healthy(&release.path).await;
    assert!(fixture.setup.put("key", "value").await);
    assert!(node.is_running());
    fixture.setup.set_fault("exit-after=1500").await;
    assert_eq!(node.wait_for_exit(NODE_TIMEOUT).await, Some(Ok(1)));
    assert!(started.elapsed() >= Duration::from_millis(1_500));
}

#[tokio::test]
async fn unhealthy_after_delay() {
    let fixture = NodeFixture::new();
    let mut node = fixture.start_healthy("unhealthy-after=3600000").await;
    fixture.setup.set_fault("unhealthy-after=1500").await;
    wait_until(NODE_TIMEOUT, "the node becomes unhealthy", || async {
        fixture.health_status().await == Some(503)
    })
    .await;
    assert!(node.is_running());
    assert!(
        fixture.setup.put("key", "value").await,
        "writes must still succeed"
    );
    node.stop().await;
}

#[tokio::test]
async fn wrong_version() {
    let fixture = NodeFixture::new();
    let node = fixture.start_healthy("wrong-version=9.9.9").await;
    assert_eq!(
        fixture.setup.health().await.unwrap().json()["version"],
        "9.9.9"
    );
    node.stop().await;
}

#[tokio::test]
async fn ignore_term() {
    let fixture = NodeFixture::new();
    let mut node = fixture.start_healthy("ignore-term").await;
    node.signal(Signal::TERM);
    wait_until(NODE_TIMEOUT, "the node logs the ignored signal", || async {
        fixture.setup.log_text().contains("ignoring a stop")
    })
    .await;
    assert!(node.wait_for_exit(QUIET_PERIOD).await.is_none());
    assert!(
        fixture.setup.put("key", "value").await,
        "the node keeps serving"
    );
    node.kill().await;
}

#[tokio::test]
async fn keep_port() {
    let fixture = NodeFixture::new();
    let node = fixture.start_healthy("keep-port=1500").await;
    let started = Instant::now();
    node.stop().await;
    let bind = || TcpListener::bind(("127.0.0.1", fixture.setup.port.number));
    wait_until(NODE_TIMEOUT, "the child releases the port", || async {
        bind().is_ok()
    })
    .await;
    assert!(
        started.elapsed() >= Duration::from_millis(1_500),
        "a child holds the port after the exit"
    );
}

#[tokio::test]
async fn slow_stop() {
    let fixture = NodeFixture::new();
    let mut node = fixture.start_healthy("slow-stop=1000").await;
    let started = Instant::now();
    node.signal(Signal::TERM);
    assert_eq!(node.wait_for_exit(NODE_TIMEOUT).await, Some(Ok(0)));
    assert!(
        started.elapsed() >= Duration::from_secs(1),
        "it took {:?}",
        started.elapsed()
    );
}

#[tokio::test]
async fn never_healthy() {
    let fixture = NodeFixture::new();
    let node = fixture.setup.start(&fixture.release("never-healthy").path);
    wait_until(NODE_TIMEOUT, "the node responds", || async {
        fixture.health_status().await.is_some()
    })
    .await;
    assert_eq!(fixture.health_status().await, Some(503));
    assert!(fixture.setup.put("key", "value").await);
    node.stop().await;
}

#[tokio::test]
async fn garbage_health() {
    let fixture = NodeFixture::new();
    let node = fixture.setup.start(&fixture.release("garbage-health").path);
    wait_until(NODE_TIMEOUT, "the node responds", || async {
        fixture.health_status().await == Some(200)
    })
    .await;
    let response = fixture.setup.health().await.unwrap();
    assert!(
        serde_json::from_slice::<serde_json::Value>(&response.body).is_err(),
        "{}",
        response.text()
    );
    node.stop().await;
}

#[tokio::test]
async fn flapping_health() {
    let fixture = NodeFixture::new();
    let node = fixture.start_healthy("flapping=150").await;
    for status in [503, 200, 503, 200] {
        wait_until(
            NODE_TIMEOUT,
            &format!("health turns to {status}"),
            || async { fixture.health_status().await == Some(status) },
        )
        .await;
    }
    node.stop().await;
}

#[tokio::test]
async fn lying_health() {
    let fixture = NodeFixture::new();
    let node = fixture.start_healthy("lying-health").await;
    assert!(!fixture.setup.put("key", "value").await, "writes fail");
    assert!(
        fixture.setup.is_healthy().await,
        "the health check still passes"
    );
    assert_eq!(fixture.setup.read("key").await, None);
    node.stop().await;
}

#[tokio::test]
async fn slow_health() {
    let fixture = NodeFixture::new();
    let node = fixture.start_healthy("slow-health=600").await;
    let started = Instant::now();
    assert_eq!(fixture.health_status().await, Some(200));
    assert!(started.elapsed() >= Duration::from_millis(600));
    assert!(fixture.setup.put("key", "value").await);
    node.stop().await;
}

#[tokio::test]
async fn old_release_rejects_changed_format() {
    let fixture = NodeFixture::new();
    let old = Recipe::healthy("1.0.0").build_blocking(&fixture.root.path().join("old"));
    let new = fixture.release("changes-format");
    let node = fixture.setup.start_healthy(&old.path).await;
    assert!(fixture.setup.put("key", "value").await);
    node.stop().await;
    let node = fixture.setup.start_healthy(&new.path).await;
    assert_eq!(
        fixture.setup.read("key").await.as_deref(),
        Some("value"),
        "the new release reads the old data"
    );
    node.stop().await;
    let mut node = fixture.setup.start(&old.path);
    assert_eq!(node.wait_for_exit(NODE_TIMEOUT).await, Some(Ok(1)));
    assert!(
        fixture.setup.log_text().contains("it has format 2"),
        "{}",
        fixture.setup.log_text()
    );
}

#[tokio::test]
async fn fault_can_target_one_node() {
    let root = TempDir::new().unwrap();
    let release = Recipe {
        only_nodes: vec!["n2".to_owned()],
        ..Recipe::faulty("1.2.0", "never-healthy")
    }
    .build_blocking(&root.path().join("release"));
    let unaffected = NodeSetup::new(root.path(), "n1");
    let faulty = NodeSetup::new(root.path(), "n2");
    let first = unaffected.start_healthy(&release.path).await;
    let second = faulty.start(&release.path);
    wait_until(NODE_TIMEOUT, "n2 responds", || async {
        faulty.health().await.is_some()
    })
    .await;
    assert_eq!(faulty.health().await.unwrap().status, 503);
    first.stop().await;
    second.stop().await;
}

#[tokio::test]
async fn fault_can_begin_at_a_later_start() {
    let fixture = NodeFixture::new();
    let release = Recipe {
        from_start: 2,
        ..Recipe::faulty("1.2.0", "never-healthy")
    }
    .build_blocking(&fixture.root.path().join("release"));
    fixture
        .setup
        .start_healthy(&release.path)
        .await
        .stop()
        .await;
    let node = fixture.setup.start(&release.path);
    wait_until(NODE_TIMEOUT, "the node responds", || async {
        fixture.health_status().await.is_some()
    })
    .await;
    assert_eq!(fixture.health_status().await, Some(503));
    node.stop().await;
}

#[tokio::test]
async fn environment_overrides_trailer() {
    let mut fixture = NodeFixture::new();
    fixture
        .setup
        .environment
        .push(("REFERENCE_FAULT", "wrong-version=7.0.0".to_owned()));
    let node = fixture.start_healthy("never-healthy").await;
    assert_eq!(
        fixture.setup.health().await.unwrap().json()["version"],
        "7.0.0"
    );
    node.stop().await;
}

#[tokio::test]
async fn fault_can_be_changed_at_runtime() {
    let fixture = NodeFixture::new();
    let node = fixture.start_healthy("none").await;
    fixture.setup.set_fault("never-healthy").await;
    assert_eq!(fixture.health_status().await, Some(503));
    fixture.setup.set_fault("lying-health").await;
    assert!(!fixture.setup.put("key", "value").await);
    fixture.setup.set_fault("none").await;
    assert!(fixture.setup.is_healthy().await);
    assert!(fixture.setup.put("key", "value").await);
    // A fault that only applies at startup is rejected, as are malformed ones.
    for invalid_fault in [
        "crash-at-start",
        "nonsense",
        "flapping=soon",
        "ignore-term=1",
    ] {
        let response = fixture
            .setup
            .post("/fault", &json!({ "fault": invalid_fault }))
            .await
            .unwrap();
        assert_eq!(response.status, 422, "{invalid_fault}");
    }
    assert!(
        fixture.setup.is_healthy().await,
        "a rejected fault must have no effect"
    );
    node.stop().await;
}

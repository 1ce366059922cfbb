//! Starts and ends the listener repeatedly while peers replicate, with the kernel's real rules.

use std::process::Command;
use std::sync::Mutex;

use axum::Router;
use axum::extract::State;
use axum::routing::{get, post};
use tokio_util::sync::CancellationToken;

use super::*;

const CYCLES: u32 = 20;
const PEERS: u64 = 3;
/// Far above Aegis's 5 seconds, so that only a lost response exceeds it, and not a slow machine.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(20);
const ISOLATED_VAR: &str = "LISTENER_TEST_IS_ISOLATED";

/// The statements in the order of their execution, as (peer, sequence number).
type Applied = Arc<Mutex<Vec<(u64, u64)>>>;

#[test]
fn replicated_writes_are_applied_once_and_in_order() {
    if std::env::var_os(ISOLATED_VAR).is_some() {
        let runtime = tokio::runtime::Runtime::new().unwrap();
        return runtime.block_on(cycle_listener());
    }
    let probe = Command::new("unshare")
        .args(["--net", "nft", "list", "ruleset"])
        .output();
    if !probe.is_ok_and(|output| output.status.success()) {
        return println!("skipped: needs root and nft");
    }
    // In a new network namespace, no firewall keeps connection tracking on.
    let status = Command::new("unshare")
        .args([
            "--net",
            "sh",
            "-ec",
            r#"ip link set lo up; exec "$@""#,
            "sh",
        ])
        .arg(std::env::current_exe().unwrap())
        .args(["--exact", std::thread::current().name().unwrap()])
        .env(ISOLATED_VAR, "1")
        .status();
    assert!(status.unwrap().success());
}

async fn cycle_listener() {
    let applied = Applied::default();
    let socket = TcpListener::bind("127.0.0.2:0").await.unwrap();
    let database = socket.local_addr().unwrap();
    let routes = Router::new()
        .route("/health", get(async || {}))
        .route(QUERY_PATH, post(execute))
        .with_state(applied.clone());
    tokio::spawn(axum::serve(socket, routes).into_future());
    let stop = CancellationToken::new();
    let peers: Vec<_> = (0..PEERS)
        .map(|peer| tokio::spawn(replicate(database, peer, stop.clone())))
        .collect();

    let directory = tempfile::tempdir().unwrap();
    let control = Control::new(directory.path());
    let settings = Settings {
        database,
        bind: database.ip(),
        peers: [Ipv4Addr::LOCALHOST.into()].into(),
        refuses_clients: true,
    };
    for _ in 0..CYCLES {
        control.hold().unwrap();
        let release = async {
            while control.fence().is_none() {
                sleep(POLL_INTERVAL).await;
            }
            sleep(Duration::from_millis(50)).await;
            control.release()
        };
        tokio::try_join!(run(settings.clone(), directory.path()), release).unwrap();
    }
    stop.cancel();

    for (peer, task) in (0..).zip(peers) {
        let acknowledged: Vec<_> = (0..task.await.unwrap()).collect();
        let applied = applied.lock().unwrap();
        let own = applied.iter().filter(|(sender, _)| *sender == peer);
        let own: Vec<_> = own.map(|(_, sequence)| *sequence).collect();
        assert_eq!(own, acknowledged, "peer {peer}");
    }
    let report = control.report().unwrap();
    assert!(
        report.replayed > 0 && report.lost().is_empty(),
        "{report:?}"
    );
}

/// Applies a statement. The response is delayed, so that the rules change while requests are open.
async fn execute(State(applied): State<Applied>, request: Request<Body>) {
    let is_replayed = request.headers().contains_key("x-forwarded-for");
    let body = to_bytes(request.into_body(), BODY_MAX).await.unwrap();
    let (peer, sequence) = serde_json::from_slice(&body).unwrap();
    applied.lock().unwrap().push((peer, sequence));
    if !is_replayed {
        sleep(Duration::from_millis((sequence * 37 + peer * 11) % 60)).await;
    }
}

/// Sends statements as Aegis does: each on a new connection, with three attempts. Returns how many
/// were acknowledged.
async fn replicate(database: SocketAddr, peer: u64, stop: CancellationToken) -> u64 {
    let mut sequence = 0;
    while !stop.is_cancelled() {
        let mut attempts = 1;
        while !send(database, format!("[{peer},{sequence}]")).await {
            assert!(attempts < 3, "statement {sequence} of peer {peer} is lost");
            attempts += 1;
            sleep(Duration::from_millis(200)).await;
        }
        sequence += 1;
        sleep(Duration::from_millis(60)).await;
    }
    sequence
}

async fn send(database: SocketAddr, statement: String) -> bool {
    let request = Request::post(QUERY_PATH).header(REPLICATED_HEADER, "true");
    let request = request.body(Body::from(statement)).unwrap();
    let exchange = async {
        let stream = tokio::net::TcpStream::connect(database).await.ok()?;
        let handshake = hyper::client::conn::http1::handshake(TokioIo::new(stream));
        let (mut sender, connection) = handshake.await.ok()?;
        tokio::spawn(connection);
        sender.send_request(request).await.ok()
    };
    let response = timeout(RESPONSE_TIMEOUT, exchange).await.ok().flatten();
    response.is_some_and(|response| response.status().is_success())
}

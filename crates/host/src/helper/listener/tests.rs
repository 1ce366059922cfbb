//! Starts and ends the listener under traffic, with the kernel's real rules.

use std::process::Command;
use std::sync::Mutex;

use axum::Router;
use axum::extract::State;
use axum::routing::{get, post};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpSocket;
use tokio::sync::Barrier;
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
#[ignore = "needs root and nft: cargo xtask test --real"]
fn replicated_writes_are_applied_once_and_in_order() {
    isolate(cycle_listener());
}

#[test]
#[ignore = "needs root and nft: cargo xtask test --real"]
fn ended_redirect_does_not_break_a_later_connection() {
    isolate(async {
        // The address that the database listens on, and the one that its peer connects to.
        for (bind, address) in [
            ("127.0.0.1", "127.0.0.1"),
            ("0.0.0.0", "127.0.0.1"),
            ("::", "127.0.0.1"),
            ("::", "::1"),
        ] {
            println!("{address} on {bind}");
            reuse_redirected_port(bind.parse().unwrap(), address.parse().unwrap()).await;
        }
    });
}

#[test]
#[ignore = "needs root and nft: cargo xtask test --real"]
fn last_response_survives_packet_loss() {
    isolate(async {
        let address = IpAddr::from(Ipv4Addr::LOCALHOST);
        let settings = Settings {
            database: (address, start_database(address, Router::new()).await).into(),
            bind: address,
            peers: [address].into(),
            refuses_clients: true,
        };
        let nft = |rules| assert!(Command::new("nft").arg(rules).status().unwrap().success());
        let directory = tempfile::tempdir().unwrap();
        let mut peer = None;
        behind_fence(&settings, directory.path(), async {
            nft("add table ip loss; \
                 add chain ip loss input { type filter hook input priority 0; }; \
                 add rule ip loss input tcp dport 2000 tcp flags & syn == 0 drop");
            let stream = request((address, 2000).into(), settings.database, "/health").await;
            peer = Some(tokio::spawn(async move {
                sleep(5 * LINGER).await;
                nft("delete table ip loss");
                expect_ok(stream).await;
            }));
        })
        .await;
        peer.unwrap().await.unwrap();
    });
}

/// Runs the current test again in a network namespace of its own, where it executes `body`.
fn isolate(body: impl Future<Output = ()>) {
    if std::env::var_os(ISOLATED_VAR).is_some() {
        return tokio::runtime::Runtime::new().unwrap().block_on(body);
    }
    let probe = Command::new("unshare")
        .args(["--net", "nft", "list", "ruleset"])
        .output();
    assert!(
        probe.is_ok_and(|output| output.status.success()),
        "this test needs root and nft"
    );
    // In a new network namespace, no firewall keeps connection tracking on.
    let output = Command::new("unshare")
        .args([
            "--net",
            "sh",
            "-ec",
            r#"ip link set lo up; exec "$@""#,
            "sh",
        ])
        .arg(std::env::current_exe().unwrap())
        .args(["--exact", std::thread::current().name().unwrap()])
        .arg("--include-ignored")
        .env(ISOLATED_VAR, "1")
        .output()
        .unwrap();
    let [stdout, stderr] =
        [&output.stdout, &output.stderr].map(|text| String::from_utf8_lossy(text));
    assert!(
        output.status.success() && stdout.contains("1 passed"),
        "{stdout}{stderr}"
    );
}

/// Runs one listener from start to end, and `work` while its rules are in place.
async fn behind_fence(settings: &Settings, directory: &Path, work: impl Future<Output = ()>) {
    let control = Control::new(directory);
    control.hold().unwrap();
    let release = async {
        while control.fence().is_none() {
            sleep(POLL_INTERVAL).await;
        }
        work.await;
        control.release()
    };
    tokio::try_join!(run(settings.clone(), directory), release).unwrap();
}

/// Starts a mock database that has a health route besides `routes`, and returns its port.
async fn start_database(bind: IpAddr, routes: Router) -> u16 {
    let socket = TcpListener::bind((bind, 0)).await.unwrap();
    let port = socket.local_addr().unwrap().port();
    let routes = routes.route("/health", get(async || {}));
    tokio::spawn(axum::serve(socket, routes).into_future());
    port
}

/// Two nodes share a machine. A connection to the first reuses the source port of one that was
/// redirected, and is waiting for its response when the second node's listener starts.
async fn reuse_redirected_port(bind: IpAddr, address: IpAddr) {
    let gate = Arc::new(Barrier::new(2));
    let slow = get(async |State(gate): State<Arc<Barrier>>| {
        gate.wait().await;
        gate.wait().await;
    });
    let routes = Router::new().route("/slow", slow).with_state(gate.clone());
    let settings = |port| Settings {
        database: (address, port).into(),
        bind,
        peers: [address].into(),
        refuses_clients: true,
    };
    let first = settings(start_database(bind, routes).await);
    let second = settings(start_database(bind, Router::new()).await);
    let directory = tempfile::tempdir().unwrap();
    // Below the range of ports that the kernel assigns.
    let (reused, unrelated) = ((address, 2000).into(), (address, 2001).into());

    behind_fence(&first, directory.path(), async {
        expect_ok(request(reused, first.database, "/health").await).await;
        expect_ok(request(unrelated, second.database, "/health").await).await;
    })
    .await;
    // The entries of other connections are not the listener's to delete.
    if let Ok(entries) = std::fs::read_to_string("/proc/self/net/nf_conntrack") {
        let ports = format!("sport=2001 dport={} ", second.database.port());
        assert!(entries.contains(&ports), "{entries}");
    }

    let waiting = request(reused, first.database, "/slow").await;
    gate.wait().await;
    behind_fence(&second, directory.path(), async {
        gate.wait().await;
        expect_ok(waiting).await;
    })
    .await;
}

async fn request(from: SocketAddr, to: SocketAddr, path: &str) -> TcpStream {
    let socket = match from {
        SocketAddr::V4(_) => TcpSocket::new_v4().unwrap(),
        SocketAddr::V6(_) => TcpSocket::new_v6().unwrap(),
    };
    socket.bind(from).unwrap();
    let mut stream = socket.connect(to).await.unwrap();
    let text = format!("GET {path} HTTP/1.1\r\nhost: test\r\nconnection: close\r\n\r\n");
    stream.write_all(text.as_bytes()).await.unwrap();
    stream
}

/// Reads until the server closes the connection, which leaves the client's port free for reuse.
async fn expect_ok(mut stream: TcpStream) {
    let mut response = String::new();
    let read = timeout(RESPONSE_TIMEOUT, stream.read_to_string(&mut response)).await;
    read.expect("the response is lost").unwrap();
    assert!(response.starts_with("HTTP/1.1 200"), "{response}");
}

async fn cycle_listener() {
    let applied = Applied::default();
    let routes = Router::new().route(QUERY_PATH, post(execute));
    let address = IpAddr::from([127, 0, 0, 2]);
    let port = start_database(address, routes.with_state(applied.clone())).await;
    let database = SocketAddr::new(address, port);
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
        let pause = async { sleep(Duration::from_millis(50)).await };
        behind_fence(&settings, directory.path(), pause).await;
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
        let stream = TcpStream::connect(database).await.ok()?;
        let handshake = hyper::client::conn::http1::handshake(TokioIo::new(stream));
        let (mut sender, connection) = handshake.await.ok()?;
        tokio::spawn(connection);
        sender.send_request(request).await.ok()
    };
    let response = timeout(RESPONSE_TIMEOUT, exchange).await.ok().flatten();
    response.is_some_and(|response| response.status().is_success())
}

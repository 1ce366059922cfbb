//! Tests the listener under traffic, with the kernel's real firewall rules. Each test runs in a
//! network namespace of its own (`isolate`), against a mock database.
//!
//! The test plays the daemon through `Control`. It *holds* the listener as for a restart, so that
//! peers' writes are stored and clients are shut out, and *releases* it to start the replay. The
//! *fence* is the listener's record that no client can write. Between holds, the listener is on
//! *standby*, and stores writes only if the database's port is closed.

mod obstacles;
mod waiting;

use std::net::{Ipv4Addr, Ipv6Addr};
use std::process::Command;
use std::sync::Mutex;

use aegis_updates_host_database::fence_source;
use axum::Router;
use axum::body::{Body, to_bytes};
use axum::extract::{ConnectInfo, State};
use axum::http::{Request, StatusCode};
use axum::routing::{get, post};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::task::block_in_place;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::upstream::{QUERY_PATH, REPLICATED_HEADER};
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
fn standby_and_hold_store_writes_behind_a_firewall() {
    isolate(async {
        shell("ip address add 192.0.2.1/32 dev lo; ip address add 2001:db8::1/128 dev lo nodad");
        // The rules also apply to the loopback interface, which stands in for the network.
        shell(
            "nft 'add table inet firewall
            add chain inet firewall input { type filter hook input priority 0; policy drop; }
            add rule inet firewall input ct state invalid drop
            add rule inet firewall input ct state established,related accept
            add rule inet firewall input tcp dport 9090-9099 accept'",
        );
        // The address that the database listens on, and the one that its peer connects to.
        for (port, (bind, address)) in (9090..).zip([
            ("127.0.0.1", "127.0.0.1"),
            ("0.0.0.0", "192.0.2.1"),
            ("::", "192.0.2.1"),
            ("::", "::1"),
            ("2001:db8::1", "2001:db8::1"),
        ]) {
            println!("{address} on {bind}");
            let address: IpAddr = address.parse().unwrap();
            crash_and_restart(ListenerSettings {
                bind: bind.parse().unwrap(),
                ..settings_as_peer((address, port).into())
            })
            .await;
        }
    });
}

#[test]
#[ignore = "needs root and nft: cargo xtask test --real"]
fn replay_continues_in_order_when_its_address_is_rate_limited() {
    // A stand-in for Aegis after 0.6.0, whose allowance for this address is used up.
    async fn limited(
        ConnectInfo(client): ConnectInfo<SocketAddr>,
        applied: State<Applied>,
        request: Request<Body>,
    ) -> StatusCode {
        if client.ip() == fence_source(client.ip()) {
            return StatusCode::TOO_MANY_REQUESTS;
        }
        execute(applied, request).await;
        StatusCode::OK
    }
    isolate(async {
        shell("ip address add 192.0.2.1/32 dev lo; ip address add 2001:db8::1/128 dev lo nodad");
        for address in ["192.0.2.1:9090", "[2001:db8::1]:9091"] {
            let socket = TcpListener::bind(address).await.unwrap();
            let (database, applied) = (socket.local_addr().unwrap(), Applied::default());
            let routes = Router::new()
                .route(QUERY_PATH, post(limited))
                .route("/health", get(async || {}))
                .with_state(applied.clone());
            let service = routes.into_make_service_with_connect_info::<SocketAddr>();
            tokio::spawn(axum::serve(socket, service).into_future());
            let node = Fixture::start(&settings_as_peer(database)).await;
            node.hold().await;
            for sequence in 0..2 {
                assert!(send(database, format!("[0,{sequence}]")).await);
            }
            node.control.release().unwrap();
            node.control.set_wanted(false).unwrap();
            until(|| !node.control.is_running()).await;
            assert_eq!(*applied.lock().unwrap(), [(0, 0), (0, 1)]);
        }
    });
}

/// Sends writes while the database is down, starting, up and held, and expects them all in order.
async fn crash_and_restart(settings: ListenerSettings) {
    let (node, applied) = (Fixture::start(&settings).await, Applied::default());
    let control = &node.control;
    let write = async |sequence| assert!(send(settings.database, format!("[0,{sequence}]")).await);
    write(0).await;
    assert_eq!((control.pending_count(), control.fence()), (1, None));

    // The port is open again, but the database is not healthy yet.
    let socket = TcpListener::bind((settings.bind, settings.database.port()))
        .await
        .unwrap();
    write(1).await;
    assert_eq!(control.pending_count(), 2);
    let routes = Router::new()
        .route(QUERY_PATH, post(execute))
        .route("/health", get(async || {}));
    tokio::spawn(axum::serve(socket, routes.with_state(applied.clone())).into_future());
    until(|| control.is_finished()).await;
    write(2).await;

    node.hold().await;
    write(3).await;
    assert_eq!(control.pending_count(), 1);
    control.release().unwrap();
    until(|| control.is_finished()).await;
    assert_eq!(*applied.lock().unwrap(), [(0, 0), (0, 1), (0, 2), (0, 3)]);
    assert_eq!(control.report().unwrap().replayed, 3);
    control.set_wanted(false).unwrap();
    until(|| !control.is_running()).await;
}

#[test]
#[ignore = "needs root and nft: cargo xtask test --real"]
fn hold_lets_a_request_finish_and_closes_idle_connections() {
    isolate(hold_with_clients(Ipv4Addr::LOCALHOST.into()));
}

#[test]
#[ignore = "needs root and nft: cargo xtask test --real"]
fn hold_fences_a_database_on_an_ipv6_address() {
    isolate(hold_with_clients(Ipv6Addr::LOCALHOST.into()));
}

async fn hold_with_clients(address: IpAddr) {
    let mut settings = upload_server(CancellationToken::new()).await.0;
    settings.database.set_ip(address);
    settings.clients_wait = false;
    let (node, database) = (Fixture::start(&settings).await, settings.database);
    let mut idle = TcpStream::connect(database).await.unwrap();
    idle.write_all(b"GET /health HTTP/1.1\r\n\r\n")
        .await
        .unwrap();
    idle.readable().await.unwrap();
    let mut upload = begin_upload(database).await;
    node.control.hold().unwrap();
    assert!(idle.read_to_end(&mut Vec::new()).await.is_err());
    assert!(TcpStream::connect(database).await.is_err());
    assert_eq!(node.control.fence(), None);
    upload.write_all(b"b").await.unwrap();
    expect_ok(upload).await;
    until(|| node.control.fence().is_some()).await;
    assert!(!node.control.has_running_request());
    expect_ok(request((fence_source(database.ip()), 0).into(), database, "/health").await).await;
}

#[test]
#[ignore = "needs root and nft: cargo xtask test --real"]
fn request_that_outlives_its_reset_is_reported_until_the_fence_ends() {
    isolate(async {
        let socket = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let database = socket.local_addr().unwrap();
        let settings = settings_without_peers(database);
        let mut client = begin_upload(database).await;
        // Aegis keeps the socket open while it executes a statement.
        let _executing = socket.accept().await.unwrap();
        let node = Fixture::start(&settings).await;
        node.control.hold().unwrap();
        assert!(client.read_to_end(&mut Vec::new()).await.is_err());
        until(|| node.control.fence().is_some()).await;
        assert!(node.control.has_running_request());
        node.control.release().unwrap();
        until(|| node.control.is_finished()).await;
        assert!(!node.control.has_running_request());
    });
}

#[test]
#[ignore = "needs root and nft: cargo xtask test --real"]
fn stalled_upload_is_cut_so_that_the_database_can_exit() {
    isolate(async {
        let stop = CancellationToken::new();
        let (settings, server) = upload_server(stop.clone()).await;
        let _upload = begin_upload(settings.database).await;
        let node = Fixture::start(&settings).await;
        node.hold().await;
        assert!(!node.control.has_running_request() && node.control.fence().is_some());
        stop.cancel();
        until(|| server.is_finished()).await;
    });
}

#[test]
#[ignore = "needs root and nft: cargo xtask test --real"]
fn expired_lease_ends_the_hold_and_the_standby() {
    isolate(async {
        let settings = upload_server(CancellationToken::new()).await.0;
        let node = Fixture::start(&settings).await;
        node.hold().await;
        std::fs::remove_file(node.directory.path().join("writes/lease")).unwrap();
        until(|| !node.control.is_running()).await;
        shell(r#"test -z "$(nft list ruleset)""#);
    });
}

fn settings_without_peers(database: SocketAddr) -> ListenerSettings {
    ListenerSettings {
        database,
        bind: database.ip(),
        peers: BTreeSet::new(),
        refuses_clients: true,
        clients_wait: true,
        balancers: BTreeSet::new(),
    }
}

/// Returns settings under which the test's connections come from a peer's address.
fn settings_as_peer(database: SocketAddr) -> ListenerSettings {
    ListenerSettings {
        peers: [database.ip()].into(),
        ..settings_without_peers(database)
    }
}
/// The same for a database on the loopback address.
fn local_peer(port: u16) -> ListenerSettings {
    settings_as_peer((Ipv4Addr::LOCALHOST, port).into())
}

/// A listener that begins as a standby.
struct Fixture {
    control: Control,
    directory: tempfile::TempDir,
}

impl Fixture {
    async fn start(settings: &ListenerSettings) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let control = Control::new(directory.path());
        control.set_wanted(true).unwrap();
        control.release().unwrap();
        let (own, path) = (settings.clone(), directory.path().to_owned());
        tokio::spawn(async move { run(own, &path).await.unwrap() });
        until(|| control.listener_id().is_some()).await;
        Self { control, directory }
    }

    async fn hold(&self) {
        self.control.hold().unwrap();
        until(|| self.control.is_holding(true)).await;
    }
}

/// Starts a database that waits for open requests when it stops, as Aegis does. The test's
/// connections are those of clients.
async fn upload_server(
    stop: CancellationToken,
) -> (ListenerSettings, tokio::task::JoinHandle<io::Result<()>>) {
    let socket = TcpListener::bind("[::]:9090").await.unwrap();
    let routes = Router::new()
        .route("/health", get(async || {}))
        .route("/", post(async |_: String| {}));
    let settings = ListenerSettings {
        bind: socket.local_addr().unwrap().ip(),
        peers: [[127, 0, 0, 9].into()].into(),
        ..settings_without_peers((Ipv4Addr::LOCALHOST, 9090).into())
    };
    let server = axum::serve(socket, routes).with_graceful_shutdown(stop.cancelled_owned());
    (settings, tokio::spawn(server.into_future()))
}

/// Sends a request without its last byte.
async fn begin_upload(database: SocketAddr) -> TcpStream {
    let mut stream = TcpStream::connect(database).await.unwrap();
    let text = b"POST / HTTP/1.1\r\nconnection: close\r\ncontent-length: 2\r\n\r\na";
    stream.write_all(text).await.unwrap();
    stream
}

async fn until(condition: impl Fn() -> bool) {
    let wait = async {
        while !condition() {
            sleep(POLL_INTERVAL).await;
        }
    };
    timeout(RESPONSE_TIMEOUT, wait).await.unwrap();
}

fn shell(script: &str) {
    let status = Command::new("sh").args(["-ec", script]).status();
    assert!(status.unwrap().success(), "{script}");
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
async fn behind_fence(
    settings: &ListenerSettings,
    directory: &Path,
    work: impl Future<Output = ()>,
) {
    let control = Control::new(directory);
    control.hold().unwrap();
    let release = async {
        while control.fence().is_none() {
            sleep(POLL_INTERVAL).await;
        }
        work.await;
        Ok(control.release()?)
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

/// Sends a GET request from the address `from`, without reading the response.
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

/// Reads until the server closes the connection.
async fn expect_ok(mut stream: TcpStream) {
    let mut response = String::new();
    let read = timeout(RESPONSE_TIMEOUT, stream.read_to_string(&mut response)).await;
    read.expect("the response is lost").unwrap();
    assert!(response.starts_with("HTTP/1.1 200"), "{response}");
}

/// Starts and ends a listener many times while peers replicate, and expects every acknowledged
/// statement exactly once and in order.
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
    let settings = ListenerSettings {
        peers: [Ipv4Addr::LOCALHOST.into()].into(),
        ..settings_without_peers(database)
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
        report.replayed > 0 && report.notes("").len() == 1,
        "{report:?}"
    );
}

/// Applies a statement. The response is delayed, so that the rules change while requests are open.
async fn execute(State(applied): State<Applied>, request: Request<Body>) {
    let is_replayed = request.headers().contains_key("x-forwarded-for");
    let body = to_bytes(request.into_body(), usize::MAX).await.unwrap();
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

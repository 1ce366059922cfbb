//! Tests that clients wait during a restart, and are served once it is over.
//!
//! The daemon *holds* the listener for a restart, and *releases* it afterwards. An ordinary client
//! waits because its SYN is dropped. One that shares a peer's address waits inside the listener.
//! The parent module has the fixtures.

use axum::body::Bytes;
use axum::extract::DefaultBodyLimit;

use super::*;

/// The sizes of the bodies that the database has received.
type Received = Arc<Mutex<Vec<usize>>>;

/// Starts a database and a held listener. `adjust` gets the address of the test's connections.
async fn held(
    address: &str,
    adjust: impl Fn(&mut ListenerSettings, IpAddr),
) -> (Fixture, SocketAddr, Received) {
    let (address, received): (IpAddr, _) = (address.parse().unwrap(), Received::default());
    let record = async |State(received): State<Received>, body: Bytes| {
        received.lock().unwrap().push(body.len())
    };
    let routes = Router::new()
        .route("/", get(record).post(record))
        .layer(DefaultBodyLimit::disable());
    let port = start_database(address, routes.with_state(received.clone())).await;
    let mut settings = settings_without_peers((address, port).into());
    adjust(&mut settings, address);
    let node = Fixture::start(&settings).await;
    node.hold().await;
    (node, settings.database, received)
}

/// Makes the test's connections come from a peer's address.
fn as_peer(settings: &mut ListenerSettings, address: IpAddr) {
    settings.peers.insert(address);
}

/// Sends a request with a body of `size` bytes, and returns the response's status.
async fn call(database: SocketAddr, request: &str, size: usize) -> io::Result<String> {
    call_on(TcpStream::connect(database).await?, request, size).await
}

async fn call_on(mut stream: TcpStream, request: &str, size: usize) -> io::Result<String> {
    let body = "x".repeat(size);
    let text = format!("{request} HTTP/1.1\r\ncontent-length: {size}\r\n\r\n{body}");
    stream.write_all(text.as_bytes()).await?;
    let mut head = [0; 12];
    stream.read_exact(&mut head).await?;
    Ok(String::from_utf8_lossy(&head[9..]).into_owned())
}

#[test]
#[ignore = "needs root and nft: cargo xtask test --real"]
fn requests_are_delivered_after_the_release_unless_their_client_has_gone() {
    isolate(async {
        for (address, is_peer) in [
            ("127.0.0.1", false),
            ("127.0.0.1", true),
            ("::1", false),
            ("::1", true),
        ] {
            let (node, database, received) =
                held(address, |it, own| it.peers.extend(is_peer.then_some(own))).await;
            // Patient clients wait for the release. Impatient ones hang up before it.
            let patient = [("GET /", 0), ("POST /", 1), ("POST /", 3_000_000)];
            let patient =
                patient.map(|(request, size)| tokio::spawn(call(database, request, size)));
            for size in [0, 2, 50_000, 1_000_000] {
                let impatient = timeout(Duration::from_millis(200), call(database, "POST /", size));
                assert!(impatient.await.is_err(), "{address} {is_peer} {size}");
            }
            if is_peer {
                assert_eq!(call(database, "GET /health", 0).await.unwrap(), "200");
            }
            assert!(received.lock().unwrap().is_empty());
            node.control.release().unwrap();
            node.control.set_wanted(false).unwrap();
            for request in patient {
                assert_eq!(request.await.unwrap().unwrap(), "200");
            }
            sleep(Duration::from_millis(200)).await;
            received.lock().unwrap().sort_unstable();
            assert_eq!(
                *received.lock().unwrap(),
                [0, 1, 3_000_000],
                "{address} {is_peer}"
            );
        }
    });
}

#[test]
#[ignore = "needs root and nft: cargo xtask test --real"]
fn hold_refuses_its_clients_once_the_daemon_gives_up_and_keeps_the_fence() {
    isolate(async {
        let (direct, shared) = (
            held("127.0.0.1", |_, _| {}).await,
            held("127.0.0.1", as_peer).await,
        );
        let give_up = async {
            sleep(Duration::from_millis(300)).await;
            direct.0.control.set_given_up(true);
            shared.0.control.set_given_up(true);
        };
        let calls = async {
            tokio::join!(
                call(direct.1, "POST /", 1),
                call(shared.1, "POST /", 1),
                give_up
            )
        };
        let (refused, unavailable, ()) = timeout(RESPONSE_TIMEOUT, calls).await.unwrap();
        assert_eq!(
            refused.unwrap_err().kind(),
            io::ErrorKind::ConnectionRefused
        );
        assert_eq!(unavailable.unwrap(), "503");
        for (node, _, received) in [direct, shared] {
            assert!(node.control.fence().is_some() && received.lock().unwrap().is_empty());
        }
    });
}

#[test]
#[ignore = "needs root and nft: cargo xtask test --real"]
fn balancer_is_refused_while_others_wait() {
    isolate(async {
        let (node, database, _) = held("127.0.0.1", |it, own| it.balancers.extend([own])).await;
        assert!(call(database, "GET /health", 0).await.is_err());
        let other = tokio::spawn(request(([127, 0, 0, 9], 0).into(), database, "/"));
        sleep(Duration::from_millis(200)).await;
        node.control.release().unwrap();
        expect_ok(other.await.unwrap()).await;
    });
}

#[test]
#[ignore = "needs root and nft: cargo xtask test --real"]
fn slow_request_directly_after_a_response_keeps_its_grace() {
    isolate(async {
        let compute = async || {
            let began = Instant::now();
            block_in_place(|| while began.elapsed() < Duration::from_secs(1) {});
        };
        let address = Ipv4Addr::LOCALHOST.into();
        let port = start_database(address, Router::new().route("/", get(compute))).await;
        let mut settings = upload_server(CancellationToken::new()).await.0;
        settings.database.set_port(port);
        let node = Fixture::start(&settings).await;
        let mut client = TcpStream::connect(settings.database).await.unwrap();
        client
            .write_all(b"GET /health HTTP/1.1\r\n\r\n")
            .await
            .unwrap();
        assert_ne!(client.read(&mut [0; 1024]).await.unwrap(), 0);
        client
            .write_all(b"GET / HTTP/1.1\r\nconnection: close\r\n\r\n")
            .await
            .unwrap();
        tokio::join!(node.hold(), expect_ok(client));
    });
}

#[test]
#[ignore = "needs root and nft: cargo xtask test --real"]
fn clients_wait_for_their_whole_time_and_are_then_refused() {
    isolate(async {
        let began = Instant::now();
        let (node, database, _) = held("127.0.0.1", as_peer).await;
        let mut response = std::pin::pin!(call(database, "POST /", 1));
        let status = loop {
            match timeout(RETRY_PAUSE, &mut response).await {
                Ok(status) => break status.unwrap(),
                // Renew the lease, as the daemon does.
                Err(_) => node.control.hold().unwrap(),
            }
        };
        assert_eq!(status, "503");
        assert!(began.elapsed() >= Duration::from_secs(30));
        assert!(node.control.take_refusal() && node.control.fence().is_some());
    });
}

#[test]
#[ignore = "needs root and nft: cargo xtask test --real"]
fn held_writes_are_delivered_in_order_of_arrival() {
    isolate(async {
        let (node, database, received) = held("127.0.0.1", as_peer).await;
        let mut writes = JoinSet::new();
        for size in 0..12 {
            writes.spawn(call(database, "POST /", size));
            // A response to a later connection shows that the listener has accepted this one.
            sleep(Duration::from_millis(60)).await;
            call(database, "GET /health", 0).await.unwrap();
        }
        node.control.release().unwrap();
        writes.join_all().await;
        assert_eq!(*received.lock().unwrap(), Vec::from_iter(0..12));
    });
}

#[test]
#[ignore = "needs root and nft: cargo xtask test --real"]
fn health_check_waits_until_the_port_is_open() {
    isolate(async {
        for (port, is_held) in [(9090, true), (9091, false)] {
            let settings = local_peer(port);
            let node = Fixture::start(&settings).await;
            if is_held {
                node.hold().await;
            }
            let check = tokio::spawn(call(settings.database, "GET /health", 0));
            sleep(Duration::from_millis(300)).await;
            serve_health(settings.database).await;
            assert_eq!(check.await.unwrap().unwrap(), "200");
        }
    });
}

#[test]
#[ignore = "needs root and nft: cargo xtask test --real"]
fn health_check_that_crosses_the_stop_waits_for_the_start() {
    isolate(async {
        for (port, is_held, does_start) in
            [(9090, true, true), (9091, false, true), (9092, true, false)]
        {
            let settings = local_peer(port);
            let node = Fixture::start(&settings).await;
            if is_held {
                node.hold().await;
            }
            let diverted = TcpStream::connect(settings.database).await.unwrap();
            let check = tokio::spawn(call_on(diverted, "GET /health?mine", 0));
            // This database exits with the check unanswered. The listener also connects for itself.
            let stopping = TcpListener::bind(settings.database).await.unwrap();
            let mut head = [0; 16];
            while head != *b"GET /health?mine" {
                let accepted = timeout(RESPONSE_TIMEOUT, stopping.accept()).await.unwrap();
                let _ = accepted.unwrap().0.read_exact(&mut head).await;
            }
            drop(stopping);
            sleep(Duration::from_millis(200)).await;
            let expected = if does_start {
                serve_health(settings.database).await;
                "200"
            } else {
                node.control.set_given_up(true);
                "503"
            };
            let status = timeout(RESPONSE_TIMEOUT, check).await.unwrap();
            assert_eq!(status.unwrap().unwrap(), expected, "{port}");
        }
    });
}

async fn serve_health(database: SocketAddr) {
    let socket = TcpListener::bind(database).await.unwrap();
    let routes = Router::new().route("/health", get(async || {}));
    tokio::spawn(axum::serve(socket, routes).into_future());
}

#[test]
#[ignore = "needs root and nft: cargo xtask test --real"]
fn forwarded_stream_is_cut_so_that_the_database_can_exit() {
    isolate(async {
        let (settings, stop) = (local_peer(9090), CancellationToken::new());
        let endless =
            async || Body::from_stream(futures_util::stream::pending::<io::Result<Bytes>>());
        let routes = Router::new()
            .route("/", get(endless))
            .route("/health", get(async || {}));
        let socket = TcpListener::bind(settings.database).await.unwrap();
        let server =
            axum::serve(socket, routes).with_graceful_shutdown(stop.clone().cancelled_owned());
        let server = tokio::spawn(server.into_future());
        let node = Fixture::start(&settings).await;
        node.hold().await;
        let mut subscriber = TcpStream::connect(settings.database).await.unwrap();
        subscriber
            .write_all(b"GET / HTTP/1.1\r\n\r\n")
            .await
            .unwrap();
        node.control.release().unwrap();
        let mut head = [0; 12];
        subscriber.read_exact(&mut head).await.unwrap();
        assert_eq!(&head, b"HTTP/1.1 200");

        node.hold().await;
        stop.cancel();
        until(|| node.control.hold().is_ok() && server.is_finished()).await;
    });
}

#[test]
#[ignore = "needs root and nft: cargo xtask test --real"]
fn connection_to_an_ended_listener_does_not_pass_the_next_fence() {
    isolate(async {
        let (first, database, received) = held("127.0.0.1", as_peer).await;
        let spare = TcpStream::connect(database).await.unwrap();
        // A response to a later connection shows that the listener has accepted this one.
        call(database, "GET /health", 0).await.unwrap();
        first.control.release().unwrap();
        first.control.set_wanted(false).unwrap();
        until(|| !first.control.is_running()).await;

        let second = Fixture::start(&local_peer(database.port())).await;
        second.hold().await;
        let write = tokio::spawn(call_on(spare, "POST /", 1));
        sleep(Duration::from_millis(500)).await;
        assert!(received.lock().unwrap().is_empty());
        second.control.release().unwrap();
        assert_eq!(write.await.unwrap().unwrap(), "200");
        assert_eq!(*received.lock().unwrap(), [1]);
    });
}

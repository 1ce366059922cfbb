//! Serves HTTP on a TCP or Unix listener, with connection limits, timeouts and graceful shutdown.
//!
//! The caller binds the listener, so that it can report a port that is already in use.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use aegis_updates_raft::open_files;
use axum::Router;
use axum::body::Body;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, UnixListener};
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tower::ServiceExt as _;

use super::write_timeout::{STALL_TIMEOUT, WriteTimeout};
use crate::http::middleware::auth::ListenerKind;
use crate::http::middleware::peer_login;

/// The timeout for the TLS handshake, and for reading a request's headers.
const HEADER_TIMEOUT: Duration = Duration::from_secs(10);
const HEADER_BYTES_MAX: usize = 16 * 1024;
/// The delay after a failed accept. If file descriptors ran out, this gives other connections time
/// to close.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// How long a new connection has to send its request before a full listener closes it.
const FIRST_REQUEST_GRACE: Duration = Duration::from_millis(500);
/// How long in-flight responses get to finish when the daemon stops.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);

/// Serves until `stop` is cancelled, then lets in-flight responses finish.
pub async fn serve_tcp(
    listener: TcpListener,
    tls: Option<TlsAcceptor>,
    router: Router,
    stop: CancellationToken,
) {
    let server = Server::new(router, ListenerKind::Network, stop);
    loop {
        let Some((permit, (stream, client))) = server.accept_next(|| listener.accept()).await
        else {
            break;
        };
        let _ = stream.set_nodelay(true);
        let stream = WriteTimeout::new(stream, STALL_TIMEOUT);
        let (mut server, tls) = (server.clone(), tls.clone());
        server.client = Some(client);
        server.tasks.clone().spawn(async move {
            match tls {
                None => server.serve(stream).await,
                Some(tls) => {
                    if let Ok(Ok(stream)) = timeout(HEADER_TIMEOUT, tls.accept(stream)).await {
                        server.serve(stream).await;
                    }
                }
            }
            drop(permit);
        });
    }
    server.shutdown().await;
}

/// Like `serve_tcp`, for the local control socket. Requests on it need no token: any process that
/// can open the socket is authenticated as this host.
pub(crate) async fn serve_unix(listener: UnixListener, router: Router, stop: CancellationToken) {
    let anonymous = ListenerKind::ControlSocket { login_name: None };
    let server = Server::new(router, anonymous, stop);
    loop {
        let Some((permit, (stream, _))) = server.accept_next(|| listener.accept()).await else {
            break;
        };
        let mut server = server.clone();
        server.tasks.clone().spawn(async move {
            let login_name = peer_login::login_name(&stream).await;
            server.listener_kind = ListenerKind::ControlSocket { login_name };
            server.serve(WriteTimeout::new(stream, STALL_TIMEOUT)).await;
            drop(permit);
        });
    }
    server.shutdown().await;
}

/// The state that all connections of one listener share.
#[derive(Clone)]
struct Server {
    router: Router,
    listener_kind: ListenerKind,
    client: Option<std::net::SocketAddr>,
    stop: CancellationToken,
    /// A permit per open connection. Further connections wait in the kernel's backlog.
    connections: Arc<Semaphore>,
    /// Makes each connection close once it is idle, so that idle clients cannot lock others out.
    full: Arc<Notify>,
    tasks: TaskTracker,
}

impl Server {
    fn new(router: Router, listener_kind: ListenerKind, stop: CancellationToken) -> Self {
        Self {
            router,
            listener_kind,
            client: None,
            stop,
            connections: Arc::new(Semaphore::new(open_files::connections_max())),
            full: Arc::default(),
            tasks: TaskTracker::new(),
        }
    }

    /// Waits for a free connection permit, then accepts a connection. Returns `None` on shutdown.
    async fn accept_next<T, F: Future<Output = io::Result<T>>>(
        &self,
        accept: impl Fn() -> F,
    ) -> Option<(OwnedSemaphorePermit, T)> {
        let accepted = async {
            let permit = loop {
                match timeout(ACCEPT_PAUSE, Arc::clone(&self.connections).acquire_owned()).await {
                    Ok(permit) => break permit.ok()?,
                    Err(_) => self.full.notify_waiters(),
                }
            };
            loop {
                match accept().await {
                    Ok(accepted) => return Some((permit, accepted)),
                    Err(error) => {
                        tracing::warn!(%error, "failed to accept a connection");
                        sleep(ACCEPT_PAUSE).await;
                    }
                }
            }
        };
        tokio::select! {
            () = self.stop.cancelled() => None,
            next = accepted => next,
        }
    }

    /// Serves one connection. Each request is tagged with the listener kind, for authentication.
    async fn serve(&self, stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static) {
        let (router, listener_kind) = (self.router.clone(), self.listener_kind.clone());
        let client = self.client;
        let service = service_fn(move |request: hyper::Request<Incoming>| {
            let mut request = request.map(Body::new);
            request.extensions_mut().insert(listener_kind.clone());
            if let Some(client) = client {
                request.extensions_mut().insert(client);
            }
            router.clone().oneshot(request)
        });
        let connection = http1::Builder::new()
            .timer(TokioTimer::new())
            .header_read_timeout(HEADER_TIMEOUT)
            .max_buf_size(HEADER_BYTES_MAX)
            .serve_connection(TokioIo::new(stream), service);
        tokio::pin!(connection);
        let must_make_room = async {
            sleep(FIRST_REQUEST_GRACE).await;
            self.full.notified().await;
        };
        let result = tokio::select! {
            result = connection.as_mut() => result,
            _ = self.stop.run_until_cancelled(must_make_room) => {
                connection.as_mut().graceful_shutdown();
                connection.await
            }
        };
        if let Err(error) = result {
            tracing::debug!(%error, "connection closed with an error");
        }
    }

    async fn shutdown(&self) {
        self.tasks.close();
        let _ = timeout(SHUTDOWN_TIMEOUT, self.tasks.wait()).await;
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, duplex};

    use super::*;

    /// A response size that exceeds every buffer between the server and the client.
    const RESPONSE_SIZE: usize = 1 << 20;
    const REQUEST: &[u8] = b"GET / HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n";

    fn server() -> Server {
        let router = Router::new().fallback(|| async { vec![b'x'; RESPONSE_SIZE] });
        Server::new(router, ListenerKind::Network, CancellationToken::new())
    }

    #[tokio::test(start_paused = true)]
    async fn stalled_client_is_disconnected() {
        let (mut client, stream) = duplex(1_024);
        client
            .write_all(REQUEST)
            .await
            .expect("failed to write the request");
        let stream = WriteTimeout::new(stream, Duration::from_millis(50));
        let served = timeout(Duration::from_secs(10), server().serve(stream)).await;
        assert!(
            served.is_ok(),
            "the server did not close the stalled connection"
        );
    }

    #[tokio::test(start_paused = true)]
    async fn full_listener_closes_idle_connections_but_finishes_responses() {
        let keep_alive = b"GET / HTTP/1.1\r\nhost: x\r\n\r\n";
        for (request, least) in [(&b""[..], 0), (keep_alive, RESPONSE_SIZE)] {
            let mut server = server();
            server.connections = Arc::new(Semaphore::new(1));
            let accept = || server.accept_next(|| async { Ok(()) });
            let (mut client, stream) = duplex(1_024);
            client.write_all(request).await.unwrap();
            let permit = accept().await;
            let first = async {
                server.serve(stream).await;
                drop(permit);
            };
            let reader = async {
                sleep(FIRST_REQUEST_GRACE * 2).await;
                client.read_to_end(&mut Vec::new()).await.unwrap()
            };
            let second = timeout(FIRST_REQUEST_GRACE * 3, accept());
            let ((), received, second) = tokio::join!(first, reader, second);
            assert!(second.is_ok(), "the second connection was not accepted");
            assert!(received >= least, "{received}");
        }
    }

    /// The whole response takes longer than the stall timeout, but no single write does.
    #[tokio::test(start_paused = true)]
    async fn slow_client_receives_full_response() {
        let limit = Duration::from_secs(1);
        let (mut client, stream) = duplex(64 * 1_024);
        client
            .write_all(REQUEST)
            .await
            .expect("failed to write the request");
        let reader = async {
            let (mut received, mut buffer) = (0, vec![0; 32 * 1_024]);
            loop {
                sleep(limit / 20).await;
                match client
                    .read(&mut buffer)
                    .await
                    .expect("failed to read the response")
                {
                    0 => return received,
                    count => received += count,
                }
            }
        };
        let server = server();
        let (received, ()) = tokio::join!(reader, server.serve(WriteTimeout::new(stream, limit)));
        assert!(received > RESPONSE_SIZE, "{received}");
    }
}

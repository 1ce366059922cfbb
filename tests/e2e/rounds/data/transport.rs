//! The ways in which a request reaches a node. None of them repeats a request.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::time::Duration;

use axum::body::{Body, Bytes};
use http_body_util::BodyExt;
use hyper::Request;
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper_util::rt::TokioIo;
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use tokio::io::AsyncWriteExt;
use tokio::net::TcpSocket;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::io::ReaderStream;

use super::nginx;
use super::round::Round;

/// The timeout within which `docs/reference/clients.md` promises a connection or a refusal. Linux
/// repeats a SYN at about 19 and 35 seconds, so a shorter one can expire after a restart of 20.
pub const TIMEOUT: Duration = Duration::from_secs(40);
pub const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
const UPLOAD_PARTS: usize = 5;
const UPLOAD_PAUSE: Duration = Duration::from_millis(200);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Route {
    /// A new connection for each request, from an address that no peer has.
    Direct,
    /// A new connection for each request, from a peer's address.
    FromPeer,
    /// A keep-alive connection, from an address that no peer has.
    Pooled,
    Nginx,
}

pub const ROUTES: [Route; 4] = [Route::Direct, Route::FromPeer, Route::Pooled, Route::Nginx];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NoResponse {
    NotConnected,
    /// The connection broke this long after the client began to send the request.
    Broken {
        after: Duration,
        is_reused: bool,
    },
    TimedOut,
}

pub struct Transport {
    address: SocketAddr,
    source: Option<SocketAddr>,
    namespace: Option<PathBuf>,
    connect_timeout: Duration,
    keeps_alive: bool,
    idle: Mutex<Option<Connection>>,
}

struct Connection {
    sender: SendRequest<Body>,
    /// A second handle, which shows a reset before hyper's task has noticed it.
    socket: std::net::TcpStream,
}

impl Transport {
    /// Returns the transport of the round's own requests, which soon give up connecting.
    pub fn new(address: &str) -> Self {
        Self {
            address: address.parse().unwrap(),
            source: None,
            namespace: None,
            connect_timeout: PROBE_TIMEOUT,
            keeps_alive: false,
            idle: Mutex::default(),
        }
    }

    pub fn for_route(round: &Round, node: usize, route: Route) -> Self {
        let mut transport = Self {
            connect_timeout: TIMEOUT,
            keeps_alive: route == Route::Pooled,
            ..Self::new(&round.lab.database_address(node))
        };
        // By default, a client has the peers' address on loopback, and its own on the bridge.
        match (route, transport.address.ip().is_loopback()) {
            (Route::Nginx, _) => transport.address = nginx::address(node),
            (Route::Direct | Route::Pooled, true) => {
                transport.source = Some(SocketAddr::from(([127, 0, 0, 2], 0)));
            }
            (Route::FromPeer, false) => {
                let peer = (node + 1) % round.script.nodes;
                transport.namespace = Some(round.lab.hosts.namespace(peer));
            }
            _ => {}
        }
        transport
    }

    /// Returns the response's status and body.
    pub async fn send(
        &self,
        mut request: Request<String>,
        is_slow: bool,
    ) -> Result<(u16, Bytes), NoResponse> {
        let idle = self.take_idle().await;
        let is_reused = idle.is_some();
        let mut connection = match idle {
            Some(connection) => connection,
            None => match timeout(self.connect_timeout, self.connect()).await {
                Ok(Ok(connection)) => connection,
                _ => return Err(NoResponse::NotConnected),
            },
        };
        if !self.keeps_alive {
            request
                .headers_mut()
                .insert("connection", "close".parse().unwrap());
        }
        let request = if is_slow {
            request.map(slow_body)
        } else {
            request.map(Body::from)
        };
        let sent = Instant::now();
        let response = timeout(TIMEOUT, connection.exchange(request)).await;
        let after = sent.elapsed();
        let (status, body) = response
            .map_err(|_| NoResponse::TimedOut)?
            .map_err(|_| NoResponse::Broken { after, is_reused })?;
        // If Aegis rejects a request without reading its body, it may close the connection.
        if self.keeps_alive && status < 300 {
            *self.idle.lock().await = Some(connection);
        }
        Ok((status, body))
    }

    /// Returns the idle connection, unless the server has closed or reset it.
    async fn take_idle(&self) -> Option<Connection> {
        let mut connection = self.idle.lock().await.take()?;
        connection.sender.ready().await.ok()?;
        let error = connection.socket.peek(&mut [0]).err()?;
        (error.kind() == ErrorKind::WouldBlock).then_some(connection)
    }

    async fn connect(&self) -> io::Result<Connection> {
        let socket = match &self.namespace {
            Some(namespace) => socket_in(namespace)?,
            None => TcpSocket::new_v4()?,
        };
        if let Some(source) = self.source {
            socket.bind(source)?;
        }
        let stream = socket.connect(self.address).await?;
        stream.set_nodelay(true)?;
        let socket = std::net::TcpStream::from(stream.as_fd().try_clone_to_owned()?);
        let (sender, driver) = handshake::<_, Body>(TokioIo::new(stream))
            .await
            .map_err(io::Error::other)?;
        tokio::spawn(driver);
        Ok(Connection { sender, socket })
    }
}

impl Connection {
    async fn exchange(&mut self, request: Request<Body>) -> hyper::Result<(u16, Bytes)> {
        self.sender.ready().await?;
        let (head, body) = self.sender.send_request(request).await?.into_parts();
        Ok((head.status.as_u16(), body.collect().await?.to_bytes()))
    }
}

/// Creates a socket in a host's network namespace. Only a temporary thread enters the namespace.
fn socket_in(namespace: &Path) -> io::Result<TcpSocket> {
    let namespace = File::open(namespace)?;
    let thread = std::thread::spawn(move || {
        move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network)).unwrap();
        TcpSocket::new_v4()
    });
    thread.join().unwrap()
}

/// Returns a body that arrives in parts, over a second.
fn slow_body(text: String) -> Body {
    let (mut writer, reader) = tokio::io::duplex(text.len());
    tokio::spawn(async move {
        for part in text.as_bytes().chunks(text.len().div_ceil(UPLOAD_PARTS)) {
            sleep(UPLOAD_PAUSE).await;
            let _ = writer.write_all(part).await;
        }
    });
    Body::from_stream(ReaderStream::new(reader))
}

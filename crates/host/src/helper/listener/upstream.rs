//! The listener's HTTP client for the local database. It replays the peers' stored statements, forwards the
//! requests that the listener does not store, and checks the database's health.
//!
//! Its connections must pass the fence, so they carry the socket mark `OWN_MARK`, which the firewall rules
//! accept. A fence also resets open connections, except those from one reserved local address, so this
//! client connects from that address (`fence_source`).

use std::io;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::sync::atomic::{AtomicBool, AtomicU8, Ordering};
use std::time::Duration;

use aegis_updates_host_database::aegis::next_forwarded_for;
use aegis_updates_host_database::fence_source;
use axum::body::{Body, to_bytes};
use axum::http::{Request, Response, StatusCode, header};
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use serde_json::Value;
use socket2::SockRef;
use tokio::net::{TcpSocket, TcpStream};
use tokio::time::timeout;

use super::{ListenerSettings, OWN_MARK};

pub(crate) const QUERY_PATH: &str = "/api/v1/query";
/// Tells the Aegis database not to replicate the statement again.
pub(crate) const REPLICATED_HEADER: &str = "x-aegis-replicated";

const HEALTH_TIMEOUT: Duration = Duration::from_secs(2);
/// The timeout for one statement. It is long because Aegis rewrites the whole database file each
/// time.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(120);
const RESPONSE_MAX: usize = 1 << 20;

pub(crate) struct Upstream {
    database: SocketAddr,
    /// Whether connections come from `fence_source`. False if the listener is configured without a fence,
    /// or if the host's own firewall blocks that address.
    uses_fence_source: AtomicBool,
    /// This listener has removed its firewall rules. See `retire`.
    is_retired: AtomicBool,
    /// How many replayed statements the database has refused with HTTP 429 (rate limited). The count
    /// selects the source address in `replay_source`, and wraps around.
    rate_limits: AtomicU8,
}

/// The outcome of sending one statement.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Delivery {
    Applied,
    /// The database responded with an error, so the statement is not sent again.
    Rejected,
    /// The database did not execute the statement, so it is safe to send again.
    NotApplied,
    /// The statement was sent but no response arrived, so it may have been applied.
    InDoubt,
}

/// The error for a request that got no response. It holds `InDoubt` if the database may have received the
/// request, and `NotApplied` otherwise.
///
/// If a request that the listener forwards fails in this way, the listener closes its sender's connection.
/// Even an error response would suggest to the sender that the database is running.
#[derive(Debug, thiserror::Error)]
#[error("the database did not respond")]
pub(crate) struct NoResponse(pub Delivery);

impl Upstream {
    pub(crate) const fn new(settings: &ListenerSettings) -> Self {
        Self {
            database: settings.database,
            uses_fence_source: AtomicBool::new(settings.refuses_clients),
            is_retired: AtomicBool::new(false),
            rate_limits: AtomicU8::new(0),
        }
    }

    pub(crate) fn uses_fence_source(&self) -> bool {
        self.uses_fence_source.load(Ordering::Relaxed)
    }

    pub(crate) fn set_uses_fence_source(&self, uses_fence_source: bool) {
        self.uses_fence_source
            .store(uses_fence_source, Ordering::Relaxed);
    }

    /// Stops using `OWN_MARK` and `fence_source` for new connections. The listener calls this once it has
    /// removed its firewall rules. The listener of a later restart may raise a new fence, and a marked
    /// connection from this process would pass that fence and could change the data.
    pub(crate) fn retire(&self) {
        self.is_retired.store(true, Ordering::Relaxed);
    }

    /// Whether the database accepts a connection from the source address that the kernel chooses. If the
    /// host's firewall blocks `fence_source`, the listener switches to that default address only if this
    /// test passes.
    pub(crate) async fn accepts_default_source(&self) -> bool {
        let connect = async { own_socket(self.database.ip())?.connect(self.database).await };
        matches!(timeout(HEALTH_TIMEOUT, connect).await, Ok(Ok(_)))
    }

    /// Whether the database responds to `GET /health` with success.
    pub(crate) async fn is_healthy(&self) -> bool {
        let request = Request::get("/health").header(header::HOST, self.database.to_string());
        let Ok(request) = request.body(Body::empty()) else {
            return false;
        };
        let response = timeout(HEALTH_TIMEOUT, self.send(request)).await;
        matches!(response, Ok(Ok(response)) if response.status().is_success())
    }

    /// Whether the database's port accepts a connection.
    pub(crate) async fn is_listening(&self) -> bool {
        let connect = self.connect(fence_source(self.database.ip()));
        matches!(timeout(HEALTH_TIMEOUT, connect).await, Ok(Ok(_)))
    }

    /// Replays one stored statement. No credentials are added, so the statement gains no access that the
    /// peer who sent it lacked.
    pub(crate) async fn deliver(&self, statement: Vec<u8>) -> Delivery {
        let request = Request::post(QUERY_PATH)
            .header(header::HOST, self.database.to_string())
            .header(header::CONTENT_TYPE, "application/json")
            .header(REPLICATED_HEADER, "true")
            // Aegis applies its rate limit to the address in this header. A changing value keeps the
            // replay from using up the limit of the peers.
            .header("x-forwarded-for", next_forwarded_for());
        let Ok(request) = request.body(Body::from(statement)) else {
            return Delivery::NotApplied;
        };
        let send = self.send_from(self.replay_source(), request);
        let response = match timeout(DELIVERY_TIMEOUT, send).await {
            Ok(Ok(response)) => response,
            Ok(Err(NoResponse(delivery))) => return delivery,
            Err(_) => return Delivery::InDoubt,
        };
        match response.status() {
            StatusCode::TOO_MANY_REQUESTS => {
                self.rate_limits.fetch_add(1, Ordering::Relaxed);
                Delivery::NotApplied
            }
            StatusCode::SERVICE_UNAVAILABLE => Delivery::NotApplied,
            status if status.is_success() => delivery_of_success(response.into_body()).await,
            _ => Delivery::Rejected,
        }
    }

    /// Returns the source address for a replay, which changes after each HTTP 429 (rate limited).
    ///
    /// If Aegis ignores `X-Forwarded-For`, it allows each source address 100 statements a minute. Two peers
    /// could then add 200 statements a minute to the queue, while a replay from one address delivers only
    /// 100. The queue would never empty, and the node would never return to rotation.
    ///
    /// With IPv4, each change selects the next address after `fence_source`. With IPv6, the only other
    /// local address is `::1`, so the replay alternates between the two. By default, Aegis honors
    /// `X-Forwarded-For` from `::1`, which avoids the limit.
    ///
    /// A new fence would reset a connection from any address but `fence_source`. That cannot interrupt a
    /// replayed statement, because the listener begins a fence only between two statements.
    fn replay_source(&self) -> IpAddr {
        let changes = self.rate_limits.load(Ordering::Relaxed);
        match fence_source(self.database.ip()) {
            IpAddr::V4(source) => {
                let mut octets = source.octets();
                octets[3] = octets[3].wrapping_add(changes);
                octets.into()
            }
            source if changes.is_multiple_of(2) => source,
            IpAddr::V6(_) => Ipv6Addr::LOCALHOST.into(),
        }
    }

    /// Sends a request on a new connection.
    pub(crate) async fn send(&self, request: Request<Body>) -> Result<Response<Body>, NoResponse> {
        self.send_from(fence_source(self.database.ip()), request)
            .await
    }

    async fn send_from(
        &self,
        source: IpAddr,
        request: Request<Body>,
    ) -> Result<Response<Body>, NoResponse> {
        let connected = self.connect(source).await;
        let stream = connected.map_err(|_| NoResponse(Delivery::NotApplied))?;
        let handshake = http1::handshake(TokioIo::new(stream)).await;
        let (mut sender, connection) = handshake.map_err(|_| NoResponse(Delivery::NotApplied))?;
        tokio::spawn(connection);
        let response = sender.send_request(request).await;
        let response = response.map_err(|_| NoResponse(Delivery::InDoubt))?;
        Ok(response.map(Body::new))
    }

    async fn connect(&self, source: IpAddr) -> io::Result<TcpStream> {
        if self.is_retired.load(Ordering::Relaxed) {
            return TcpStream::connect(self.database).await;
        }
        let socket = own_socket(self.database.ip())?;
        if self.uses_fence_source() {
            socket.bind((source, 0).into())?;
        }
        socket.connect(self.database).await
    }
}

/// Reads the body of a 2xx response, which can still report a failed statement. If the body cannot be read
/// or parsed, the statement counts as applied.
async fn delivery_of_success(body: Body) -> Delivery {
    let Ok(Ok(body)) = timeout(HEALTH_TIMEOUT, to_bytes(body, RESPONSE_MAX)).await else {
        return Delivery::Applied;
    };
    match serde_json::from_slice::<Value>(&body) {
        Ok(body) if body["success"] == false => Delivery::Rejected,
        _ => Delivery::Applied,
    }
}

/// Returns an IPv4 or IPv6 socket, to match `address`, that carries `OWN_MARK` and so passes the fence.
pub(super) fn own_socket(address: IpAddr) -> io::Result<TcpSocket> {
    let socket = match address {
        IpAddr::V4(_) => TcpSocket::new_v4()?,
        IpAddr::V6(_) => TcpSocket::new_v6()?,
    };
    SockRef::from(&socket).set_mark(OWN_MARK)?;
    Ok(socket)
}

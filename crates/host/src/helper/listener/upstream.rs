//! The listener's HTTP client for the local database. While the database is down, the listener stores the
//! SQL statements that its peers replicate. This client *replays* those statements afterwards. It also
//! forwards requests and checks the database's health.
//!
//! While the listener's firewall rules shut clients out (the *fence*), this client's connections must
//! still pass. They therefore carry the socket mark `OWN_MARK`, which the rules recognize. They also come
//! from `fence_source`, a reserved local address that is spared when the fence resets the clients'
//! connections.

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
    /// Whether connections come from `fence_source`. False if clients are never shut out, or if the
    /// host's own firewall blocks that address.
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
/// If a forwarded request fails in this way, its sender's connection is closed, because any
/// response would suggest that the database is running.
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

    /// Makes further connections without the mark and without `fence_source`. Called once this listener
    /// has removed its rules. A later listener may raise a new fence, and this client must not write
    /// through that.
    pub(crate) fn retire(&self) {
        self.is_retired.store(true, Ordering::Relaxed);
    }

    /// Whether a connection succeeds if the kernel chooses its source address. If not, giving up a
    /// blocked `fence_source` would not help.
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
            status if status.is_success() => {
                // A successful response can still report a failed statement in its body.
                let body = to_bytes(response.into_body(), RESPONSE_MAX);
                let Ok(Ok(body)) = timeout(HEALTH_TIMEOUT, body).await else {
                    return Delivery::Applied;
                };
                match serde_json::from_slice::<Value>(&body) {
                    Ok(body) if body["success"] == false => Delivery::Rejected,
                    _ => Delivery::Applied,
                }
            }
            _ => Delivery::Rejected,
        }
    }

    /// Returns the source address for a replay, which changes after each HTTP 429 (rate limited).
    ///
    /// A server that ignores `X-Forwarded-For` allows each address 100 statements a minute. Two
    /// peers may therefore add 200 to the queue while a replay from one address delivers 100, and
    /// the node would never return to rotation.
    ///
    /// With IPv4, each change selects the next address. IPv6 has only one other local address, `::1`, so
    /// the two alternate. Aegis trusts `X-Forwarded-For` from `::1` by default.
    ///
    /// A fence resets connections from these other addresses, as it does those of clients. That cannot
    /// interrupt a statement, because the listener begins a new fence only between two deliveries.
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

/// Returns a socket of this address's family that has the listener's mark.
pub(super) fn own_socket(address: IpAddr) -> io::Result<TcpSocket> {
    let socket = match address {
        IpAddr::V4(_) => TcpSocket::new_v4()?,
        IpAddr::V6(_) => TcpSocket::new_v6()?,
    };
    SockRef::from(&socket).set_mark(OWN_MARK)?;
    Ok(socket)
}

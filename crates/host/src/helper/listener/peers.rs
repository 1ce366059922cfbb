//! The listener's HTTP server, which stands in for the database during a restart.
//!
//! While the database is down or restarting, firewall rules *divert* the connections from its peers'
//! addresses to this server. The server stores the peers' writes in a queue, and the listener *replays*
//! them to the database afterwards.
//!
//! After the replay, the listener may stay in *standby*. It then has no queue, and peers are diverted only
//! while the database's port is closed, as after a crash. The first write that must be stored ends the
//! standby and opens a queue.
//!
//! `upstream` is the client that forwards a request to the database. Each request is handled by its kind:
//!
//! | Request | Handling |
//! |---|---|
//! | A peer's replicated SQL statement | Stored for the replay. In standby, it is forwarded if possible |
//! | A peer's heartbeat, or a daemon's probe | Forwarded at once, to show the database's real state |
//! | Another caller's `/health` request | Repeated until the database responds |
//! | Any other request, from a client that shares a peer's address | Waits until the database serves again |

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use aegis_updates_model::data::fence::CLIENT_WAIT;
use aegis_updates_node::data::fence::{Facts, Mode, Order, next_mode};
use axum::body::{Body, Bytes, to_bytes};
use axum::http::{Method, Request, Response, StatusCode, header};
use axum::response::IntoResponse;
use futures_util::FutureExt;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use socket2::SockRef;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Notify;
use tokio::task::block_in_place;
use tokio::time::{sleep, timeout};

use super::clients::REQUEST_GRACE;
use super::upstream::{Delivery, NoResponse, QUERY_PATH, REPLICATED_HEADER, own_socket};
use super::waiting::{self, Connection};
use super::{Control, Listener, ListenerSettings, POLL_INTERVAL, RETRY_PAUSE};

/// The Aegis database accepts request bodies of up to 10 MB.
const BODY_MAX: usize = 10 << 20;
/// The body of a waiting health check is kept in memory. Such a request rarely has one, so the limit is
/// small.
const HEALTH_BODY_MAX: usize = 16 << 10;
/// The longest that a client may wait for a restart, plus 30 seconds for the response.
const CONNECTION_TIMEOUT: Duration = Duration::from_millis(CLIENT_WAIT.0 + 30_000);
const BACKLOG: u32 = 1024;

/// Opens a loopback socket for each address family in which a peer can reach the database. Each socket
/// is transparent (`IP_TRANSPARENT`), so it can accept connections that are addressed to the database.
pub(crate) fn bind(settings: &ListenerSettings) -> io::Result<Vec<TcpListener>> {
    let is_used = |loopback: &IpAddr| {
        let is_same_family = |address: &IpAddr| address.is_ipv4() == loopback.is_ipv4();
        // The IPv6 wildcard accepts both families.
        (is_same_family(&settings.bind) || settings.bind == Ipv6Addr::UNSPECIFIED)
            && settings.peers.iter().any(is_same_family)
    };
    let listen = |loopback: IpAddr| {
        let socket = own_socket(loopback)?;
        match loopback {
            IpAddr::V4(_) => SockRef::from(&socket).set_ip_transparent_v4(true)?,
            IpAddr::V6(_) => SockRef::from(&socket).set_ip_transparent_v6(true)?,
        }
        // The local port of a diverted connection is the database's port. Without `SO_REUSEADDR`, such
        // a connection would keep the restarted database from binding its port.
        socket.set_reuseaddr(true)?;
        socket.bind((loopback, 0).into())?;
        socket.listen(BACKLOG)
    };
    let loopbacks = [Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into()];
    loopbacks.into_iter().filter(is_used).map(listen).collect()
}

/// Serves the diverted connections. A connection that was made directly to the socket's own port was
/// not meant for the database, and is closed.
pub(crate) async fn accept(socket: TcpListener, listener: Arc<Listener>) {
    let is_diverted = |local: SocketAddr| local.port() == listener.settings.database.port();
    loop {
        match socket.accept().await {
            Ok((stream, _)) if stream.local_addr().is_ok_and(is_diverted) => {
                listener
                    .connections
                    .spawn(timeout(CONNECTION_TIMEOUT, serve(stream, listener.clone())));
            }
            Ok(_) => {}
            Err(_) => sleep(POLL_INTERVAL).await,
        }
    }
}

/// Serves one request. There is no keep-alive, so the next request needs a new connection, which
/// reaches the database directly once the diversion has ended.
async fn serve(stream: TcpStream, listener: Arc<Listener>) {
    let (Ok(local), Ok(remote)) = (stream.local_addr(), stream.peer_addr()) else {
        return;
    };
    let responded = Notify::new();
    let service = service_fn(|request| {
        respond(&listener, Connection { local, remote }, request)
            .inspect(|_| responded.notify_one())
    });
    let connection = http1::Builder::new()
        .keep_alive(false)
        .serve_connection(TokioIo::new(stream), service);
    tokio::select! {
        _ = connection => {}
        () = responded.notified().then(|()| await_end_of_grace(&listener.control)) => {}
    }
}

/// Returns once a restart has kept clients out for `REQUEST_GRACE`, the time that running requests get to
/// finish. `serve` then cuts off a response that is still streaming, because Aegis does not exit while a
/// request is open.
///
/// A response can stream for so long that a newer listener process handles the restart. This function
/// therefore reads the node's control files, which that process writes too, and not its own state.
async fn await_end_of_grace(control: &Control) {
    loop {
        sleep(RETRY_PAUSE).await;
        if control.shuts_clients_out() {
            sleep(REQUEST_GRACE).await;
            if control.shuts_clients_out() {
                return;
            }
        }
    }
}

/// Handles a request as the table in the module's documentation describes.
async fn respond(
    listener: &Arc<Listener>,
    connection: Connection,
    request: Request<Incoming>,
) -> Result<Response<Body>, NoResponse> {
    let request = request.map(Body::new);
    let path = request.uri().path();
    let agent = request.headers().get(header::USER_AGENT);
    let is_daemon = agent.is_some_and(|it| it.as_bytes().starts_with(b"aegis-updates/"));
    if path == "/health" && !is_daemon {
        return Ok(repeat_health_check(listener, connection, request).await);
    }
    let is_probe = path == "/health" || path.starts_with("/api/v1/cluster/");
    if is_probe {
        return listener.upstream.send(request).await;
    }
    let is_query = request.method() == Method::POST && path == QUERY_PATH;
    if is_query && request.headers().contains_key(REPLICATED_HEADER) {
        return forward_or_store(listener, request).await;
    }
    forward_client_request(listener, connection, request).await
}

/// Repeats a client's `/health` request until the database responds.
async fn repeat_health_check(
    listener: &Listener,
    connection: Connection,
    request: Request<Body>,
) -> Response<Body> {
    let (parts, body) = request.into_parts();
    let Ok(body) = to_bytes(body, HEALTH_BODY_MAX).await else {
        return reply(StatusCode::PAYLOAD_TOO_LARGE);
    };
    let request = Request::from_parts(parts, body);
    let response = waiting::check_health(listener, connection, request).await;
    // Unlike a closed connection, a 503 makes `curl --retry` try again.
    response.unwrap_or_else(|| reply(StatusCode::SERVICE_UNAVAILABLE))
}

/// Forwards a client's request once the database serves.
async fn forward_client_request(
    listener: &Listener,
    connection: Connection,
    request: Request<Body>,
) -> Result<Response<Body>, NoResponse> {
    let is_write = !request.method().is_safe();
    // If the firewall rules do not make clients wait, as when a restart has taken too long, a read is
    // forwarded at once. If the database is down, it fails quickly, and a proxy can repeat it on another node.
    if !is_write && !listener.state.lock().await.rules.makes_clients_wait() {
        return listener.upstream.send(request).await;
    }
    let request = request.map(|body| connection.abort_on_disconnect(body));
    let send = listener.upstream.send(request);
    let response = waiting::deliver(listener, connection, is_write, send).await;
    response.unwrap_or_else(|| Ok(reply(StatusCode::SERVICE_UNAVAILABLE)))
}

/// Handles a peer's replicated statement. If a queue exists, the statement is normally stored behind the
/// earlier ones, to keep their order. It is forwarded to the database in two cases:
///
/// - The listener is in standby, and so has no queue.
/// - Writes have arrived faster than the replay could deliver them, so the listener lets new writes bypass
///   the queue (`is_overtaking`).
///
/// If forwarding fails, the statement is stored only if the database has certainly not applied it. The
/// replay could otherwise apply it a second time.
async fn forward_or_store(
    listener: &Arc<Listener>,
    request: Request<Body>,
) -> Result<Response<Body>, NoResponse> {
    let (parts, body) = request.into_parts();
    let Ok(statement) = to_bytes(body, BODY_MAX).await else {
        return Ok(reply(StatusCode::PAYLOAD_TOO_LARGE));
    };
    // A fence is raised only once every token is dropped. The token is taken under the state's lock, so a
    // restart that begins now sees it.
    let token = {
        let state = listener.state.lock().await;
        let may_forward = state.queue.is_none() || state.is_overtaking;
        may_forward.then(|| listener.forwarded_writes.token())
    };
    if let Some(_delays_fence) = token {
        let request = Request::from_parts(parts, statement.clone().into());
        match listener.upstream.send(request).await {
            Err(NoResponse(Delivery::NotApplied)) => {}
            result => return result,
        }
    }
    // `store` may change the firewall rules. It runs as a separate task, so that a peer that
    // disconnects cannot cancel it halfway.
    match tokio::spawn(store(listener.clone(), statement)).await {
        Ok(true) => Ok(reply(StatusCode::OK)),
        _ => Ok(reply(StatusCode::SERVICE_UNAVAILABLE)),
    }
}

/// Appends a statement to the queue, and ends the standby first if necessary. Returns true if the statement
/// is on disk.
async fn store(listener: Arc<Listener>, statement: Bytes) -> bool {
    let mut state = listener.state.lock().await;
    // In standby, the peers would reach the database directly as soon as its port opens, and their new
    // writes would overtake this one. Switch to a mode that diverts them until the replay has finished.
    if state.rules.mode() == Mode::Standby {
        let facts = Facts {
            has_writes: true,
            ..Facts::default()
        };
        // Pass `Order::Stay` in place of the daemon's current order, so that only the stored write decides
        // the mode. The listener's main loop handles any new order, such as a restart.
        let mode = next_mode(Mode::Standby, &Order::Stay, facts);
        if state.enter(mode, &listener.lease).await.is_err() {
            // Count the refused write, so that the daemon reports it as a loss.
            listener.control.note_dropped_write();
            return false;
        }
    }
    state
        .queue
        .as_mut()
        .is_some_and(|queue| block_in_place(|| queue.push(&statement)))
}

/// Builds a response in the form that Aegis uses.
fn reply(status: StatusCode) -> Response<Body> {
    let body = Body::from(format!(r#"{{"success":{}}}"#, status.is_success()));
    (status, [(header::CONTENT_TYPE, "application/json")], body).into_response()
}

//! Serves the diverted connections. It stores replicated writes, makes clients' requests wait, and
//! forwards heartbeats and the daemons' probes at once, so that they see the real state of the database.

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
/// A health check rarely has a body, and waits in memory.
const HEALTH_BODY_MAX: usize = 16 << 10;
const CONNECTION_TIMEOUT: Duration = Duration::from_millis(CLIENT_WAIT.0 + 30_000);
const BACKLOG: u32 = 1024;

/// Opens a transparent socket for each address family in which a peer can reach the database.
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
        // A diverted connection has the database's port, and must not keep it from binding that.
        socket.set_reuseaddr(true)?;
        socket.bind((loopback, 0).into())?;
        socket.listen(BACKLOG)
    };
    let loopbacks = [Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into()];
    loopbacks.into_iter().filter(is_used).map(listen).collect()
}

/// Serves the diverted connections, and closes those that were made to the socket's own port.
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

/// Serves one request. Without keep-alive, the next one follows the rules of its own time.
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

/// Returns when a hold must cut a response, because Aegis does not exit while it streams one. The
/// files also show the hold of a listener that has replaced this one.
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

async fn respond(
    listener: &Arc<Listener>,
    connection: Connection,
    request: Request<Incoming>,
) -> Result<Response<Body>, NoResponse> {
    let (request, unavailable) = (request.map(Body::new), StatusCode::SERVICE_UNAVAILABLE);
    let (method, path) = (request.method(), request.uri().path());
    let is_read = method.is_safe();
    let is_probe = path == "/health" || path.starts_with("/api/v1/cluster/");
    let agent = request.headers().get(header::USER_AGENT);
    let is_daemon = agent.is_some_and(|it| it.as_bytes().starts_with(b"aegis-updates/"));
    if path == "/health" && !is_daemon {
        let (parts, body) = request.into_parts();
        let Ok(body) = to_bytes(body, HEALTH_BODY_MAX).await else {
            return Ok(reply(StatusCode::PAYLOAD_TOO_LARGE));
        };
        let request = Request::from_parts(parts, body);
        let response = waiting::check_health(listener, connection, request).await;
        // Unlike a closed connection, a 503 makes `curl --retry` try again.
        return Ok(response.unwrap_or_else(|| reply(unavailable)));
    }
    // If the database stays down, a read fails at once, because a proxy can repeat it elsewhere.
    if is_probe || (is_read && !listener.state.lock().await.rules.makes_clients_wait()) {
        return listener.upstream.send(request).await;
    }
    // A client may share a peer's address.
    let is_query = method == Method::POST && path == QUERY_PATH;
    if !is_query || !request.headers().contains_key(REPLICATED_HEADER) {
        let send = listener
            .upstream
            .send(request.map(|body| connection.guard(body)));
        let response = waiting::deliver(listener, connection, !is_read, send).await;
        return response.unwrap_or_else(|| Ok(reply(unavailable)));
    }
    let (parts, body) = request.into_parts();
    let Ok(statement) = to_bytes(body, BODY_MAX).await else {
        return Ok(reply(StatusCode::PAYLOAD_TOO_LARGE));
    };
    let writing = {
        let state = listener.state.lock().await;
        (state.queue.is_none() || state.is_overtaking).then(|| listener.forwarded_writes.token())
    };
    if let Some(_writing) = writing {
        let request = Request::from_parts(parts, statement.clone().into());
        match listener.upstream.send(request).await {
            Err(NoResponse(Delivery::NotApplied)) => {}
            result => return result,
        }
    }
    // A separate task, so that a peer that hangs up cannot interrupt a change of the rules.
    match tokio::spawn(store(listener.clone(), statement)).await {
        Ok(true) => Ok(reply(StatusCode::OK)),
        _ => Ok(reply(unavailable)),
    }
}

/// Returns true once the statement is on disk and no later write can overtake it.
async fn store(listener: Arc<Listener>, statement: Bytes) -> bool {
    let mut state = listener.state.lock().await;
    if state.rules.mode() == Mode::Standby {
        let facts = Facts {
            has_writes: true,
            ..Facts::default()
        };
        // A new hold is left to the main loop.
        let mode = next_mode(Mode::Standby, &Order::Stay, facts);
        if state.enter(mode, &listener.lease).await.is_err() {
            listener.control.note_refusal();
            return false;
        }
    }
    state
        .queue
        .as_mut()
        .is_some_and(|queue| block_in_place(|| queue.push(&statement)))
}

fn reply(status: StatusCode) -> Response<Body> {
    let body = Body::from(format!(r#"{{"success":{}}}"#, status.is_success()));
    (status, [(header::CONTENT_TYPE, "application/json")], body).into_response()
}

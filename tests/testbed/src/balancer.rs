//! The built-in test balancer: a round-robin HTTP/1.1 reverse proxy that follows each daemon's
//! `/ready`.
//!
//! It never retries. If a backend fails a request, the balancer records the failure and returns
//! 502, so the client sees it.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use http_body_util::{BodyExt, Full, Limited};
use hyper::body::{Bytes, Incoming};
use hyper::header::{self, HeaderMap, HeaderName, HeaderValue};
use hyper::service::service_fn;
use hyper::{Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::{JoinHandle, JoinSet};

use super::backend::{Address, Backend};
use super::clock::Clock;
use crate::http_client::Connection;

/// The response header that names the backend. Keys are stored per node, so the load generator must
/// know which node accepted a write.
pub const BACKEND_HEADER: &str = "x-backend";

/// The interval between readiness probes of a backend.
const PROBE_INTERVAL: Duration = Duration::from_millis(150);

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
const REQUEST_LEN_MAX: usize = 1024 * 1024;

/// Hop-by-hop headers (RFC 9110 §7.6.1), and the content length, which is recomputed.
const HOP_BY_HOP: [HeaderName; 7] = [
    header::CONNECTION,
    header::CONTENT_LENGTH,
    header::PROXY_AUTHENTICATE,
    header::TE,
    header::TRAILER,
    header::TRANSFER_ENCODING,
    header::UPGRADE,
];

/// A rotation change or a failed request on one backend.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Event {
    pub at_ms: u64,
    pub backend: String,
    pub kind: EventKind,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum EventKind {
    /// The backend entered rotation, so it receives requests.
    Joined { why: &'static str },
    /// The backend left rotation.
    Left { why: &'static str },
    /// A client request failed on this backend.
    Failed { why: String },
}

/// State shared by the probe and connection tasks.
#[derive(Debug)]
struct Shared {
    backends: Vec<Backend>,
    next_backend: AtomicUsize,
    events: Mutex<Vec<Event>>,
    clock: Clock,
}

/// A running balancer. Dropping it stops its tasks and closes its connections.
#[derive(Debug)]
pub struct Balancer {
    address: SocketAddr,
    shared: Arc<Shared>,
    tasks: Vec<JoinHandle<()>>,
}

impl Balancer {
    /// Listens on `listen`, and probes every backend once before returning.
    pub async fn start(
        listen: SocketAddr,
        backends: Vec<Address>,
        clock: Clock,
    ) -> std::io::Result<Self> {
        let listener = TcpListener::bind(listen).await?;
        let address = listener.local_addr()?;
        let shared = Arc::new(Shared {
            backends: backends.into_iter().map(Backend::new).collect(),
            next_backend: AtomicUsize::new(0),
            events: Mutex::default(),
            clock,
        });
        let mut tasks = Vec::new();
        for index in 0..shared.backends.len() {
            shared.probe(index).await;
            tasks.push(tokio::spawn(probe_loop(Arc::clone(&shared), index)));
        }
        tasks.push(tokio::spawn(accept(listener, Arc::clone(&shared))));
        Ok(Self {
            address,
            shared,
            tasks,
        })
    }

    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Returns the names of the backends that currently receive requests.
    pub fn in_rotation(&self) -> Vec<String> {
        let names = self
            .shared
            .backends
            .iter()
            .filter(|backend| backend.in_rotation());
        names.map(|backend| backend.address.name.clone()).collect()
    }

    /// Returns the number of requests in flight to `name`, or `None` if there is no such backend.
    pub fn in_flight(&self, name: &str) -> Option<usize> {
        let backend = self
            .shared
            .backends
            .iter()
            .find(|backend| backend.address.name == name)?;
        Some(backend.in_flight())
    }

    /// Returns all events so far, oldest first.
    pub fn events(&self) -> Vec<Event> {
        self.shared
            .events
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .clone()
    }
}

impl Drop for Balancer {
    fn drop(&mut self) {
        for task in &self.tasks {
            task.abort();
        }
    }
}

impl Shared {
    fn record(&self, backend: &str, kind: EventKind) {
        let event = Event {
            at_ms: self.clock.now_ms(),
            backend: backend.to_owned(),
            kind,
        };
        self.events
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .push(event);
    }

    async fn probe(&self, index: usize) {
        let Some(backend) = self.backends.get(index) else {
            return;
        };
        if let Some(change) = backend.update_rotation(backend.probe().await) {
            let why = change.reason;
            let kind = if change.in_rotation {
                EventKind::Joined { why }
            } else {
                EventKind::Left { why }
            };
            self.record(&backend.address.name, kind);
        }
    }

    /// Picks the next backend in rotation, round-robin. Returns `None` if there is none.
    fn choose(&self) -> Option<&Backend> {
        let ready: Vec<&Backend> = self
            .backends
            .iter()
            .filter(|backend| backend.in_rotation())
            .collect();
        let next = self.next_backend.fetch_add(1, Ordering::Relaxed);
        ready.get(next.checked_rem(ready.len())?).copied()
    }

    /// Forwards a request to one backend, without retrying.
    async fn forward(&self, request: Request<Incoming>) -> Response<Full<Bytes>> {
        let (head, body) = request.into_parts();
        let body = match Limited::new(body, REQUEST_LEN_MAX).collect().await {
            Ok(body) => body.to_bytes(),
            Err(why) => {
                return error_response(
                    StatusCode::BAD_REQUEST,
                    &format!("failed to read the request: {why}"),
                );
            }
        };
        let Some(backend) = self.choose() else {
            self.record(
                "none",
                EventKind::Failed {
                    why: "no backend is in rotation".to_owned(),
                },
            );
            return error_response(StatusCode::SERVICE_UNAVAILABLE, "no backend is in rotation");
        };
        let name = &backend.address.name;
        let mut forwarded = Request::new(Full::new(body));
        *forwarded.method_mut() = head.method;
        *forwarded.uri_mut() = head.uri;
        *forwarded.headers_mut() = head.headers;
        strip_hop_by_hop(forwarded.headers_mut());
        let _in_flight = backend.track_request();
        let result = async {
            let mut connection = match backend.take_idle() {
                Some(connection) => connection,
                None => Connection::connect(&backend.address.database, CONNECT_TIMEOUT).await?,
            };
            let response = connection.send(forwarded, RESPONSE_TIMEOUT).await?;
            backend.release(connection);
            Ok::<_, crate::http_client::Error>(response)
        }
        .await;
        let mut response = match result {
            Ok(response) => response.map(Full::new),
            Err(error) => {
                let why = error.to_string();
                self.record(name, EventKind::Failed { why: why.clone() });
                error_response(StatusCode::BAD_GATEWAY, &why)
            }
        };
        strip_hop_by_hop(response.headers_mut());
        if let Ok(value) = HeaderValue::from_str(name) {
            response.headers_mut().insert(BACKEND_HEADER, value);
        }
        response
    }
}

async fn probe_loop(shared: Arc<Shared>, index: usize) {
    let mut ticks = tokio::time::interval(PROBE_INTERVAL);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        shared.probe(index).await;
    }
}

async fn accept(listener: TcpListener, shared: Arc<Shared>) {
    // Aborting this task drops the set, which closes the connections.
    let mut connections = JoinSet::new();
    loop {
        tokio::select! {
            accepted = listener.accept() => match accepted {
                Ok((stream, _)) => {
                    connections.spawn(serve(stream, Arc::clone(&shared)));
                }
                // The process is probably out of file descriptors. That is transient, so back off.
                Err(_) => tokio::time::sleep(PROBE_INTERVAL).await,
            },
            Some(_) = connections.join_next() => {}
        }
    }
}

async fn serve(stream: TcpStream, shared: Arc<Shared>) {
    // Without `TCP_NODELAY` small responses may be delayed, but the connection still works.
    let _ = stream.set_nodelay(true);
    let service = service_fn(|request| async { Ok::<_, !>(shared.forward(request).await) });
    // A client that disconnects is not an error of the balancer.
    let _ = hyper::server::conn::http1::Builder::new()
        .serve_connection(TokioIo::new(stream), service)
        .await;
}

fn strip_hop_by_hop(headers: &mut HeaderMap) {
    for name in &HOP_BY_HOP {
        headers.remove(name);
    }
}

fn error_response(status: StatusCode, why: &str) -> Response<Full<Bytes>> {
    let mut response = Response::new(Full::new(Bytes::from(format!("{why}\n"))));
    *response.status_mut() = status;
    response
}

//! The load generator. It sends reads and writes through the balancer at a steady rate on
//! persistent connections. It logs every request, and which node acknowledged each write.
//!
//! Keys are stored per node, so a read verifies a write only if it reaches the same node.
//! `read_back` verifies all writes directly on each node. It runs after the load has stopped,
//! because an update waits for a node's connections to close, and direct connections would delay
//! it.

use std::collections::VecDeque;
use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use http_body_util::Full;
use hyper::body::Bytes;
use hyper::{Request, Response, StatusCode};
use serde_json::{Value, json};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use super::balancer::BACKEND_HEADER;
use super::clock::Clock;
use crate::http_client;
use crate::http_client::Connection;

/// Longer than the balancer's timeouts, so that the balancer's error response reaches the client.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);

/// How many of its latest writes a client keeps reading back.
const RECENT_WRITES_MAX: usize = 16;

/// By default, one in this many requests is a write. The rest are reads.
pub const WRITE_EVERY: u64 = 2;

/// The target and shape of the load.
#[derive(Debug, Clone)]
pub struct LoadConfig {
    pub balancer: SocketAddr,
    pub connections: u32,
    /// The total rate across all connections.
    pub rate_per_s: u32,
    /// One in this many requests on a connection is a write.
    pub write_every: u64,
    /// The prefix of every key, which keeps two loads on the same databases apart.
    pub prefix: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RequestKind {
    Read,
    Write,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    Done {
        status: u16,
    },
    /// The response was wrong, or there was none.
    Failed {
        why: String,
    },
}

/// One request as its client saw it. Times are Unix microseconds.
#[derive(Debug, Clone)]
pub struct RequestRecord {
    /// The index of the client that sent the request.
    pub connection: u32,
    pub kind: RequestKind,
    pub start_us: u64,
    pub end_us: u64,
    /// The node that responded, if any.
    pub backend: Option<String>,
    pub outcome: Outcome,
}

/// A write that a node acknowledged.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Acknowledged {
    pub backend: String,
    pub key: String,
    pub value: String,
}

/// All requests and acknowledged writes of a load.
#[derive(Debug, Clone, Default)]
pub struct Log {
    /// Sorted by start time.
    pub sent: Vec<RequestRecord>,
    pub acknowledged: Vec<Acknowledged>,
}

/// A running load generator. Dropping it aborts its requests.
#[derive(Debug)]
pub struct Load {
    counts: Arc<Counts>,
    stop: CancellationToken,
    clients: JoinSet<Log>,
}

#[derive(Debug, Default)]
struct Counts {
    sent: AtomicUsize,
    failed: AtomicUsize,
}

impl Load {
    pub fn start(config: &LoadConfig, clock: Clock) -> Self {
        let counts = Arc::new(Counts::default());
        let stop = CancellationToken::new();
        let mut clients = JoinSet::new();
        for connection in 0..config.connections {
            let client = Client {
                config: config.clone(),
                index: connection,
                clock,
                open_connection: None,
                recent: VecDeque::new(),
                counts: Arc::clone(&counts),
                log: Log::default(),
            };
            clients.spawn(client.run(stop.clone()));
        }
        Self {
            counts,
            stop,
            clients,
        }
    }

    /// Returns the number of requests that have finished, successfully or not.
    pub fn sent(&self) -> usize {
        self.counts.sent.load(Ordering::Relaxed)
    }

    /// Returns the number of requests that have failed.
    pub fn failed(&self) -> usize {
        self.counts.failed.load(Ordering::Relaxed)
    }

    /// Stops the load, waits for the requests in flight and returns the log.
    pub async fn finish(self) -> Log {
        self.stop.cancel();
        let mut log = Log::default();
        for client in self.clients.join_all().await {
            log.sent.extend(client.sent);
            log.acknowledged.extend(client.acknowledged);
        }
        log.sent.sort_by_key(|sent| sent.start_us);
        log
    }
}

impl fmt::Display for RequestRecord {
    /// Formats the request as one line of the request log.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = match self.kind {
            RequestKind::Read => "read",
            RequestKind::Write => "write",
        };
        let backend = self.backend.as_deref().unwrap_or("-");
        write!(
            f,
            "{} {} c{} {kind} {backend} ",
            self.start_us, self.end_us, self.connection
        )?;
        match &self.outcome {
            Outcome::Done { status } => write!(f, "{status}"),
            Outcome::Failed { why } => write!(f, "FAILED {why}"),
        }
    }
}

/// One simulated client with its own connection.
struct Client {
    config: LoadConfig,
    /// This client's index.
    index: u32,
    clock: Clock,
    /// The persistent connection to the balancer, if one is open.
    open_connection: Option<Connection>,
    /// The latest acknowledged writes, which this client reads back in turn.
    recent: VecDeque<Acknowledged>,
    counts: Arc<Counts>,
    log: Log,
}

impl Client {
    async fn run(mut self, stop: CancellationToken) -> Log {
        let rate =
            f64::from(self.config.rate_per_s.max(1)) / f64::from(self.config.connections.max(1));
        // Missed ticks fire in a burst, so a slow response does not lower the average rate.
        let mut ticks = tokio::time::interval(Duration::from_secs_f64(1.0 / rate));
        let mut number = 0;
        loop {
            tokio::select! {
                biased;
                () = stop.cancelled() => return self.log,
                _ = ticks.tick() => {}
            }
            number += 1;
            // Read an earlier write, unless it is time to write or there is nothing to read yet.
            match self.recent.front().cloned() {
                Some(write) if number % self.config.write_every != 0 => {
                    self.recent.rotate_left(1);
                    self.read(write).await;
                }
                _ => self.write(number).await,
            }
        }
    }

    async fn write(&mut self, number: u64) {
        let key = format!("{}-{}-{number}", self.config.prefix, self.index);
        let value = format!("{key} written at {}", self.clock.now_us());
        let body = json!({ "key": key, "value": value }).to_string();
        let start_us = self.clock.now_us();
        let response = self.send("POST", "/api/v1/kv/keys", body).await;
        let backend = response.as_ref().ok().and_then(backend_of);
        let outcome = match (response, &backend) {
            (Err(error), _) => Outcome::Failed {
                why: error.to_string(),
            },
            (Ok(response), Some(backend)) if response.status() == StatusCode::OK => {
                let write = Acknowledged {
                    backend: backend.clone(),
                    key,
                    value,
                };
                self.recent.push_back(write.clone());
                if self.recent.len() > RECENT_WRITES_MAX {
                    self.recent.pop_front();
                }
                self.log.acknowledged.push(write);
                Outcome::Done { status: 200 }
            }
            (Ok(response), _) => unexpected_response(&response),
        };
        self.log_request(RequestKind::Write, start_us, backend, outcome);
    }

    /// Reads an earlier write. A 404 is correct if the request reaches a different node than the
    /// write did.
    async fn read(&mut self, write: Acknowledged) {
        let start_us = self.clock.now_us();
        let path = format!("/api/v1/kv/keys/{}", write.key);
        let response = self.send("GET", &path, String::new()).await;
        let backend = response.as_ref().ok().and_then(backend_of);
        let same_backend = backend.as_ref() == Some(&write.backend);
        let outcome = match response {
            Err(error) => Outcome::Failed {
                why: error.to_string(),
            },
            Ok(response) if response.status() == StatusCode::OK => {
                match parse_value(response.body()) {
                    Some(value) if value == write.value => Outcome::Done { status: 200 },
                    actual => Outcome::Failed {
                        why: format!("{} reads as {actual:?}", write.key),
                    },
                }
            }
            Ok(response)
                if response.status() == StatusCode::NOT_FOUND
                    && backend.is_some()
                    && !same_backend =>
            {
                Outcome::Done { status: 404 }
            }
            Ok(response) => unexpected_response(&response),
        };
        self.log_request(RequestKind::Read, start_us, backend, outcome);
    }

    fn log_request(
        &mut self,
        kind: RequestKind,
        start_us: u64,
        backend: Option<String>,
        outcome: Outcome,
    ) {
        let (connection, end_us) = (self.index, self.clock.now_us());
        if matches!(outcome, Outcome::Failed { .. }) {
            self.counts.failed.fetch_add(1, Ordering::Relaxed);
        }
        self.counts.sent.fetch_add(1, Ordering::Relaxed);
        self.log.sent.push(RequestRecord {
            connection,
            kind,
            start_us,
            end_us,
            backend,
            outcome,
        });
    }

    /// Sends a request on the persistent connection. If the connection breaks, this request fails
    /// and the next one reconnects.
    async fn send(
        &mut self,
        method: &str,
        path: &str,
        body: String,
    ) -> Result<Response<Bytes>, http_client::Error> {
        let to = self.config.balancer.to_string();
        let request = Request::builder()
            .method(method)
            .uri(path)
            .header("host", &to)
            .header("content-type", "application/json")
            .body(Full::new(Bytes::from(body)))
            .map_err(|error| http_client::Error::Exchange {
                to: to.clone(),
                why: error.to_string(),
            })?;
        let mut connection = match self.open_connection.take() {
            Some(connection) if connection.is_open() => connection,
            _ => Connection::connect(&to, REQUEST_TIMEOUT).await?,
        };
        let response = connection.send(request, REQUEST_TIMEOUT).await?;
        self.open_connection = Some(connection);
        Ok(response)
    }
}

fn backend_of(response: &Response<Bytes>) -> Option<String> {
    response
        .headers()
        .get(BACKEND_HEADER)?
        .to_str()
        .ok()
        .map(str::to_owned)
}

/// Extracts the value from the response to a key lookup.
pub(super) fn parse_value(body: &Bytes) -> Option<String> {
    let body: Value = serde_json::from_slice(body).ok()?;
    body.get("value")?.as_str().map(str::to_owned)
}

fn unexpected_response(response: &Response<Bytes>) -> Outcome {
    let body = String::from_utf8_lossy(response.body());
    Outcome::Failed {
        why: format!("HTTP {}: {}", response.status().as_u16(), body.trim_end()),
    }
}

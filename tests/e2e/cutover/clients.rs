//! Database clients for the hard-fork test. Each holds a session and records every response, so
//! that the test can check what happened to the session when the release changed.
//!
//! A client keeps using its connection until it closes. As if behind a balancer, it opens a new one
//! only while its node is ready.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use aegis_updates_testbed::clock::Clock;
use aegis_updates_testbed::cluster::Cluster;
use aegis_updates_testbed::http_client;
use aegis_updates_testbed::http_client::Connection;
use aegis_updates_testbed::stage::WAIT_TIMEOUT;
use aegis_updates_testbed::support::wait::wait_until;
use http_body_util::Full;
use hyper::body::Bytes;
use hyper::{Request, StatusCode};
use serde_json::Value;
use tokio::task::JoinSet;
use tokio::time::sleep;

const CLIENTS_PER_NODE: usize = 7;
pub const CLIENTS: usize = 3 * CLIENTS_PER_NODE;
const REQUEST_INTERVAL: Duration = Duration::from_millis(50);

/// One response that a client received.
#[derive(Debug, Clone, Default)]
pub struct ResponseRecord {
    pub client: usize,
    pub node: String,
    pub session: String,
    pub sent_us: u64,
    pub received_us: u64,
    /// Whether the request read the session, which a client does first on a new connection.
    pub is_read: bool,
    /// The version that served the request, or `None` if the request was rejected.
    pub version: Option<String>,
    /// The value stored in the session.
    pub value: Option<u64>,
    /// The error code of a rejected request.
    pub code: Option<String>,
}

/// The running clients. Dropping this stops them.
pub struct Clients {
    responses: Arc<Mutex<Vec<ResponseRecord>>>,
    clock: Clock,
    _tasks: JoinSet<()>,
}

impl Clients {
    pub fn start(cluster: &Cluster) -> Self {
        let (responses, clock) = (Arc::default(), cluster.tools.clock);
        let mut tasks = JoinSet::new();
        for number in 0..CLIENTS {
            let host = &cluster.hosts[number / CLIENTS_PER_NODE];
            let client = Client {
                number,
                node: host.name.clone(),
                database: host.ports.database.address(),
                probe: host.ports.probes.address(),
                clock,
                responses: Arc::clone(&responses),
                session: None,
                requests: 0,
            };
            tasks.spawn(client.run());
        }
        Self {
            responses,
            clock,
            _tasks: tasks,
        }
    }

    pub fn responses(&self) -> Vec<ResponseRecord> {
        self.responses.lock().unwrap().clone()
    }

    /// Waits until `version` has served a new write from every client of these nodes.
    pub async fn wait_until_served(&self, nodes: &[&str], version: &str) {
        let now_us = self.clock.now_us();
        wait_until(
            WAIT_TIMEOUT,
            &format!("{version} serves {nodes:?}"),
            async || {
                let responses = self.responses.lock().unwrap();
                let served: std::collections::BTreeSet<usize> = (responses.iter().rev())
                    .take_while(|entry| entry.received_us >= now_us)
                    .filter(|entry| !entry.is_read && entry.version.as_deref() == Some(version))
                    .filter(|entry| nodes.contains(&entry.node.as_str()))
                    .map(|entry| entry.client)
                    .collect();
                served.len() == nodes.len() * CLIENTS_PER_NODE
            },
        )
        .await;
    }
}

struct Client {
    number: usize,
    node: String,
    database: String,
    /// The address of the host's `/ready` endpoint.
    probe: String,
    clock: Clock,
    responses: Arc<Mutex<Vec<ResponseRecord>>>,
    session: Option<String>,
    /// The request count. It is also the value written, so that every write is distinct.
    requests: u64,
}

impl Client {
    async fn run(mut self) {
        loop {
            let ready = http_client::get(&self.probe, "/ready", WAIT_TIMEOUT).await;
            if matches!(ready, Ok((StatusCode::OK, _)))
                && let Ok(mut connection) = Connection::connect(&self.database, WAIT_TIMEOUT).await
            {
                let mut is_new_connection = true;
                while self
                    .send_next(&mut connection, is_new_connection)
                    .await
                    .is_some()
                {
                    is_new_connection = false;
                    sleep(REQUEST_INTERVAL).await;
                }
            }
            sleep(2 * REQUEST_INTERVAL).await;
        }
    }

    /// Sends the next request and records the response. Returns `None` if the connection has
    /// closed.
    async fn send_next(
        &mut self,
        connection: &mut Connection,
        is_new_connection: bool,
    ) -> Option<()> {
        self.requests += 1;
        // Create a session if there is none, read it on a new connection, and otherwise write to
        // it.
        let (method, session) = match &self.session {
            None => ("POST", format!("s-{}-{}", self.number, self.requests)),
            Some(session) if is_new_connection => ("GET", session.clone()),
            Some(session) => ("PUT", session.clone()),
        };
        let request = Request::builder()
            .method(method)
            .uri(format!("/sessions/{session}"))
            .header("host", &self.database)
            .header("content-type", "application/json");
        let request_body = match method {
            "GET" => Bytes::new(),
            _ => self.requests.to_string().into(),
        };
        let sent_us = self.clock.now_us();
        let response =
            connection.send(request.body(Full::new(request_body)).unwrap(), WAIT_TIMEOUT);
        let response = response.await.ok()?;
        // Keep the session after a 503, which is temporary. After any other error, start a new one.
        match response.status() {
            StatusCode::OK => self.session = Some(session.clone()),
            StatusCode::SERVICE_UNAVAILABLE => {}
            _ => self.session = None,
        }
        let body: Value = serde_json::from_slice(response.body()).unwrap();
        let mut responses = self.responses.lock().unwrap();
        responses.push(ResponseRecord {
            client: self.number,
            node: self.node.clone(),
            session,
            sent_us,
            received_us: self.clock.now_us(),
            is_read: method == "GET",
            version: body["version"].as_str().map(str::to_owned),
            value: body["work"].as_u64(),
            code: body["code"].as_str().map(str::to_owned),
        });
        Some(())
    }
}

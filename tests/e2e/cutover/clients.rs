//! Database clients that each hold a session and record every response.
//!
//! A client keeps using its connection until it closes. As if behind a balancer, it opens a new one
//! only while its node is ready.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use aegis_updates_testbed::clock::Clock;
use aegis_updates_testbed::cluster::Cluster;
use aegis_updates_testbed::stage::PATIENCE;
use aegis_updates_testbed::support::wait::wait_until;
use aegis_updates_testbed::wire::{self, Link};
use http_body_util::Full;
use hyper::body::Bytes;
use hyper::{Request, StatusCode};
use serde_json::Value;
use tokio::task::JoinSet;
use tokio::time::sleep;

const OF_EACH_NODE: usize = 7;
pub const CLIENTS: usize = 3 * OF_EACH_NODE;
const LAP: Duration = Duration::from_millis(50);

/// One response that a client received.
#[derive(Debug, Clone, Default)]
pub struct Note {
    pub client: usize,
    pub node: String,
    pub session: String,
    pub asked_us: u64,
    pub answered_us: u64,
    /// Whether the request read the session, which a client does first on a new connection.
    pub read: bool,
    /// The version that served the request, or `None` if the request was rejected.
    pub version: Option<String>,
    /// The value stored in the session.
    pub work: Option<u64>,
    pub code: Option<String>,
}

/// The running clients. Dropping this stops them.
pub struct Clients {
    notes: Arc<Mutex<Vec<Note>>>,
    clock: Clock,
    _tasks: JoinSet<()>,
}

impl Clients {
    pub fn start(cluster: &Cluster) -> Self {
        let (notes, clock) = (Arc::default(), cluster.tools.clock);
        let mut tasks = JoinSet::new();
        for number in 0..CLIENTS {
            let host = &cluster.hosts[number / OF_EACH_NODE];
            let client = Client {
                number,
                node: host.name.clone(),
                database: host.ports.database.address(),
                probe: host.ports.probes.address(),
                clock,
                notes: Arc::clone(&notes),
                session: None,
                requests: 0,
            };
            tasks.spawn(client.run());
        }
        Self {
            notes,
            clock,
            _tasks: tasks,
        }
    }

    pub fn notes(&self) -> Vec<Note> {
        self.notes.lock().unwrap().clone()
    }

    /// Waits until `version` has served a new write from every client of these nodes.
    pub async fn are_served(&self, nodes: &[&str], version: &str) {
        let now_us = self.clock.now_us();
        wait_until(
            PATIENCE,
            &format!("{version} serves {nodes:?}"),
            async || {
                let notes = self.notes.lock().unwrap();
                let served: std::collections::BTreeSet<usize> = (notes.iter().rev())
                    .take_while(|note| note.answered_us >= now_us)
                    .filter(|note| !note.read && note.version.as_deref() == Some(version))
                    .filter(|note| nodes.contains(&note.node.as_str()))
                    .map(|note| note.client)
                    .collect();
                served.len() == nodes.len() * OF_EACH_NODE
            },
        )
        .await;
    }
}

struct Client {
    number: usize,
    node: String,
    database: String,
    probe: String,
    clock: Clock,
    notes: Arc<Mutex<Vec<Note>>>,
    session: Option<String>,
    /// The request count. It is also the value written, so that every write is distinct.
    requests: u64,
}

impl Client {
    async fn run(mut self) {
        loop {
            let ready = wire::get(&self.probe, "/ready", PATIENCE).await;
            if matches!(ready, Ok((StatusCode::OK, _)))
                && let Ok(mut link) = Link::connect(&self.database, PATIENCE).await
            {
                let mut is_new = true;
                while self.ask(&mut link, is_new).await.is_some() {
                    is_new = false;
                    sleep(LAP).await;
                }
            }
            sleep(2 * LAP).await;
        }
    }

    /// Sends the next request and records the response. Returns `None` if the connection has
    /// closed.
    async fn ask(&mut self, link: &mut Link, is_new: bool) -> Option<()> {
        self.requests += 1;
        let (method, session) = match &self.session {
            None => ("POST", format!("s-{}-{}", self.number, self.requests)),
            Some(session) if is_new => ("GET", session.clone()),
            Some(session) => ("PUT", session.clone()),
        };
        let request = Request::builder()
            .method(method)
            .uri(format!("/sessions/{session}"))
            .header("host", &self.database)
            .header("content-type", "application/json");
        let work = match method {
            "GET" => Bytes::new(),
            _ => self.requests.to_string().into(),
        };
        let asked_us = self.clock.now_us();
        let answer = link.exchange(request.body(Full::new(work)).unwrap(), PATIENCE);
        let answer = answer.await.ok()?;
        match answer.status() {
            StatusCode::OK => self.session = Some(session.clone()),
            StatusCode::SERVICE_UNAVAILABLE => {}
            _ => self.session = None,
        }
        let body: Value = serde_json::from_slice(answer.body()).unwrap();
        let mut notes = self.notes.lock().unwrap();
        notes.push(Note {
            client: self.number,
            node: self.node.clone(),
            session,
            asked_us,
            answered_us: self.clock.now_us(),
            read: method == "GET",
            version: body["version"].as_str().map(str::to_owned),
            work: body["work"].as_u64(),
            code: body["code"].as_str().map(str::to_owned),
        });
        Some(())
    }
}

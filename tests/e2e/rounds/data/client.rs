//! A client of one Aegis node. It distinguishes a refused write from one whose outcome is unknown,
//! and an empty dataset from one that could not be read.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use aegis_updates_testbed::support::http;
use serde_json::{Value, json};
use tokio::sync::Mutex;
use tokio::time::Instant;

use super::dataset::{Dataset, VAULT};
use super::history::Exchange;
use super::ledger::{Failure, Records};
use super::requests::{self, Request, get, post, put};
use super::round::Round;
use super::transport::{NoResponse, PROBE_TIMEOUT, Route, Transport};

pub const USER: &str = "admin";
pub const FIRST_PASSWORD: &str = "First-password-41";
pub const SECOND_PASSWORD: &str = "Second-password-42";

pub struct Client {
    address: String,
    transport: Transport,
    /// Locked during a login, so that a node's clients share one session.
    session: Arc<Mutex<Session>>,
    requests: Arc<AtomicU64>,
    /// The round whose history records each request, with the client's node and route.
    recorder: Option<(Arc<Round>, usize, Route)>,
}

#[derive(Clone)]
struct Session {
    token: String,
    issued: Instant,
}

impl Session {
    fn new(token: &str) -> Self {
        Self {
            token: token.to_owned(),
            issued: Instant::now(),
        }
    }
}

impl Client {
    /// Returns a client for the round's own requests, such as audits, which may fail.
    pub fn new(address: String) -> Self {
        Self {
            transport: Transport::new(&address),
            address,
            session: Arc::new(Mutex::new(Session::new("none"))),
            requests: Arc::default(),
            recorder: None,
        }
    }

    /// Returns an application's client, whose requests the checker judges.
    pub fn application(round: &Arc<Round>, node: usize, route: Route) -> Self {
        let shared = &round.workloads[node].client;
        Self {
            address: shared.address.clone(),
            transport: Transport::for_route(round, node, route),
            session: shared.session.clone(),
            requests: shared.requests.clone(),
            recorder: Some((round.clone(), node, route)),
        }
    }

    /// Returns the version that the database reports, if it responds.
    pub async fn version(&self) -> Option<String> {
        let response =
            http::request_with_timeout(PROBE_TIMEOUT, "GET", &self.address, "/health", None).await;
        let response = response.ok().filter(|response| response.status == 200)?;
        Some(response.json()["version"].as_str()?.to_owned())
    }

    /// Sets `SECOND_PASSWORD`, and creates the user if there is none.
    pub async fn change_login(&self) -> Result<(), Failure> {
        let user = requests::user(USER, SECOND_PASSWORD);
        match self
            .change(&put(&format!("admin/users/{USER}"), user.clone()))
            .await
        {
            Ok(()) => Ok(()),
            Err(_) => self.change(&post("admin/users", user)).await,
        }
    }

    pub async fn change(&self, request: &Request) -> Result<(), Failure> {
        let (status, response) = self.send(request).await?;
        classify(status)?;
        let rows = &response.get("data").unwrap_or(&response)["rows"];
        if response["success"] == false || rows[0][0] == 0 {
            return Err(Failure::Refused);
        }
        Ok(())
    }

    /// Sends the body in parts, over a second.
    pub async fn upload(&self, request: &Request) -> Result<(), Failure> {
        classify(self.send_with_login(request, true).await?.0)
    }

    /// Returns the dataset's records, or `None` if the database did not respond to the request.
    pub async fn read(&self, dataset: Dataset) -> Option<Records> {
        let (request, [list, id, value]) = requests::list(dataset);
        let (status, response) = self.send(&request).await.ok()?;
        // Aegis reports a missing table only as a failed query.
        if !matches!(status, 200 | 404) && response["error"] != "Query execution error" {
            return None;
        }
        let listed = match response.pointer(list) {
            Some(Value::Array(listed)) => listed.as_slice(),
            Some(only) => std::slice::from_ref(only),
            None => &[],
        };
        let mut records = Records::new();
        for record in listed {
            if dataset.model() == VAULT {
                let name = record.as_str()?;
                if let Some(id) = name.strip_prefix(&dataset.name()) {
                    let (_, secret) = self
                        .send(&get(&format!("vault/secrets/{name}")))
                        .await
                        .ok()?;
                    // A listed secret has no value only if the database has restarted since.
                    records.insert(id.parse().ok()?, parse(secret.pointer(value)?));
                }
            } else if let Some(id) = record.pointer(id).and_then(parse) {
                let is_duplicate = records.contains_key(&id);
                records.insert(
                    id,
                    record
                        .pointer(value)
                        .and_then(parse)
                        .filter(|_| !is_duplicate),
                );
            }
        }
        Some(records)
    }

    /// Returns the ID that Aegis gave to the graph node with this label.
    pub async fn graph_node_id(&self, label: &str) -> Option<String> {
        let (_, graph) = self.send(&get("graph/data")).await.ok()?;
        let node = graph["nodes"]
            .as_array()?
            .iter()
            .find(|node| node["label"] == label)?;
        Some(node["id"].as_str()?.to_owned())
    }

    async fn send(&self, request: &Request) -> Result<(u16, Value), Failure> {
        self.send_with_login(request, false).await
    }

    /// Sends the request. After a 401, which is recorded as a failure, logs in and sends it again.
    async fn send_with_login(
        &self,
        request: &Request,
        is_slow: bool,
    ) -> Result<(u16, Value), Failure> {
        let session = self.session.lock().await.clone();
        let response = self.exchange(request, &session, is_slow).await?;
        if response.0 != 401 {
            return Ok(response);
        }
        let session = self.renew(&session).await.ok_or(Failure::Refused)?;
        self.exchange(request, &session, is_slow).await
    }

    async fn renew(&self, refused: &Session) -> Option<Session> {
        let mut session = self.session.lock().await;
        let mut passwords = [FIRST_PASSWORD, SECOND_PASSWORD].into_iter();
        while session.token == refused.token {
            let password = passwords.next()?;
            let login = post(
                "auth/login",
                json!({ "username": USER, "password": password }),
            );
            let (_, response) = self.exchange(&login, refused, false).await.ok()?;
            if let Some(token) = response["token"].as_str() {
                *session = Session::new(token);
            }
        }
        Some(session.clone())
    }

    async fn exchange(
        &self,
        request: &Request,
        session: &Session,
        is_slow: bool,
    ) -> Result<(u16, Value), Failure> {
        let body = match &request.body {
            Value::Null => String::new(),
            body => body.to_string(),
        };
        // Aegis limits the requests per client address, so this client stands for many.
        let client = self.requests.fetch_add(1, Ordering::Relaxed) % 250;
        let message = hyper::Request::builder()
            .method(request.method)
            .uri(format!("/api/v1/{}", request.path))
            .header("host", self.address.as_str())
            .header("content-type", "application/json")
            .header("content-length", body.len())
            .header("x-forwarded-for", format!("192.0.2.{client}"))
            .header("authorization", format!("Bearer {}", session.token))
            .body(body)
            .unwrap();
        let started = Instant::now();
        let response = self.transport.send(message, is_slow).await;
        if let Some((round, node, route)) = &self.recorder {
            let ended = round.timeline.now();
            round.history().exchanges.push(Exchange {
                node: *node,
                route: *route,
                line: format!("{} {}", request.method, request.path),
                logged_in: ended.saturating_sub(session.issued.elapsed()),
                started: ended.saturating_sub(started.elapsed()),
                ended,
                result: response.clone().map(|(status, _)| status),
            });
        }
        match response {
            Ok((status, body)) => Ok((status, serde_json::from_slice(&body).unwrap_or_default())),
            Err(NoResponse::NotConnected) => Err(Failure::Refused),
            Err(_) => Err(Failure::Unknown),
        }
    }
}

fn classify(status: u16) -> Result<(), Failure> {
    match status {
        200..300 => Ok(()),
        // The listener must never deliver a request to which it has responded with 503.
        400..500 | 503 => Err(Failure::Refused),
        _ => Err(Failure::Unknown),
    }
}

/// Returns the number that a client stored, whether as a number, as digits or as `requests::text`.
fn parse(stored: &Value) -> Option<u64> {
    let Some(stored) = stored.as_str() else {
        return stored.as_f64().map(|number| number.round() as u64);
    };
    let value = stored.split(' ').next()?.parse().ok()?;
    (!stored.contains(' ') || stored == requests::text(value)).then_some(value)
}

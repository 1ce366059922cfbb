//! A client of one Aegis node. It distinguishes a refused write from one whose outcome is unknown,
//! and an empty dataset from one that could not be read.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use aegis_updates_testbed::http_client::Connection;
use aegis_updates_testbed::support::http;
use http_body_util::Full;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::Mutex;
use tokio::time::{sleep, timeout};

use super::dataset::{Dataset, VAULT};
use super::ledger::{Failure, Records};
use super::requests::{self, Request, get, post, put};

pub const USER: &str = "admin";
pub const FIRST_PASSWORD: &str = "First-password-41";
pub const SECOND_PASSWORD: &str = "Second-password-42";
const TIMEOUT: Duration = Duration::from_secs(20);
pub const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
const UPLOAD_PARTS: usize = 5;
const UPLOAD_PAUSE: Duration = Duration::from_millis(200);

pub struct Client {
    address: String,
    /// Locked during a login, so that concurrent requests share one session.
    token: Mutex<String>,
    requests: AtomicU64,
}

impl Client {
    pub fn new(address: String) -> Self {
        Self {
            address,
            token: Mutex::new("none".to_owned()),
            requests: AtomicU64::new(0),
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
        let body = request.body.to_string();
        let mut head = format!("{} /api/v1/{} HTTP/1.1\r\n", request.method, request.path);
        for (name, value) in self.headers(&self.token.lock().await) {
            head += &format!("{name}: {value}\r\n");
        }
        head += &format!("content-length: {}\r\n\r\n", body.len());
        let Ok(Ok(mut stream)) = timeout(PROBE_TIMEOUT, TcpStream::connect(&self.address)).await
        else {
            return Err(Failure::Refused);
        };
        let exchange = async {
            stream.write_all(head.as_bytes()).await.ok()?;
            for part in body.as_bytes().chunks(body.len().div_ceil(UPLOAD_PARTS)) {
                sleep(UPLOAD_PAUSE).await;
                stream.write_all(part).await.ok()?;
            }
            let mut response = String::new();
            stream.read_to_string(&mut response).await.ok()?;
            response.split(' ').nth(1)?.parse::<u16>().ok()
        };
        let status = timeout(TIMEOUT, exchange).await;
        classify(status.ok().flatten().ok_or(Failure::Unknown)?)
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

    /// Sends the request, and logs in first if the database requires it.
    async fn send(&self, request: &Request) -> Result<(u16, Value), Failure> {
        let token = self.token.lock().await.clone();
        let response = self.exchange(request, &token).await?;
        if response.0 != 401 {
            return Ok(response);
        }
        let token = self.renew(&token).await.ok_or(Failure::Refused)?;
        self.exchange(request, &token).await
    }

    async fn renew(&self, refused: &str) -> Option<String> {
        let mut token = self.token.lock().await;
        let mut passwords = [FIRST_PASSWORD, SECOND_PASSWORD].into_iter();
        while *token == refused {
            let password = passwords.next()?;
            let login = post(
                "auth/login",
                json!({ "username": USER, "password": password }),
            );
            let (_, session) = self.exchange(&login, refused).await.ok()?;
            *token = session["token"].as_str().unwrap_or(refused).to_owned();
        }
        Some(token.clone())
    }

    fn headers(&self, token: &str) -> [(&'static str, String); 5] {
        // Aegis limits the requests per client address, so this client stands for many.
        let client = self.requests.fetch_add(1, Ordering::Relaxed) % 250;
        [
            ("host", self.address.clone()),
            ("connection", "close".to_owned()),
            ("content-type", "application/json".to_owned()),
            ("x-forwarded-for", format!("192.0.2.{client}")),
            ("authorization", format!("Bearer {token}")),
        ]
    }

    async fn exchange(&self, request: &Request, token: &str) -> Result<(u16, Value), Failure> {
        let connection = Connection::connect(&self.address, PROBE_TIMEOUT).await;
        let mut connection = connection.map_err(|_| Failure::Refused)?;
        let mut builder = hyper::Request::builder()
            .method(request.method)
            .uri(format!("/api/v1/{}", request.path));
        for (name, value) in self.headers(token) {
            builder = builder.header(name, value);
        }
        let body = match &request.body {
            Value::Null => String::new(),
            body => body.to_string(),
        };
        let response = connection
            .send(builder.body(Full::from(body)).unwrap(), TIMEOUT)
            .await;
        let response = response.map_err(|_| Failure::Unknown)?;
        let body = serde_json::from_slice(response.body()).unwrap_or_default();
        Ok((response.status().as_u16(), body))
    }
}

fn classify(status: u16) -> Result<(), Failure> {
    match status {
        200..300 => Ok(()),
        400..500 => Err(Failure::Refused),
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

//! A real server, and an adapter that reaches it through a recording proxy.

use std::path::PathBuf;
use std::process::Stdio;
use std::sync::{Arc, Mutex, MutexGuard};

use aegis_updates_host_database::aegis::{
    Aegis, AegisSettings, Context, Credentials, KnownItems, Server,
};
use aegis_updates_host_database::{Adapter, DataDir, RejoinEvidence};
use aegis_updates_http_client::TlsTrust;
use aegis_updates_model::data::reading::Reading;
use aegis_updates_testbed::ports::Port;
use aegis_updates_testbed::stage::{self, WAIT_TIMEOUT};
use aegis_updates_testbed::support::ports::lease;
use aegis_updates_testbed::support::wait::wait_until;
use http::{HeaderMap, Method, StatusCode, Uri};
use rustix::process::Signal;
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::net::TcpListener;
use tokio::process::{Child, Command};

use crate::real_aegis::server_path;

#[derive(Default)]
pub struct Proxy {
    /// The adapter's requests to which the server has responded.
    pub paths: Vec<String>,
    /// Replaces the first text with the second in the body of each request.
    pub rewrite: Option<(&'static str, &'static str)>,
    /// A JSON pointer to an array that loses its last element in each response.
    pub shorten: Option<&'static str>,
}

pub struct Node {
    pub version: &'static str,
    pub environment: Vec<(&'static str, String)>,
    pub adapter: Adapter,
    /// The proxy's address.
    pub address: String,
    pub port: Port,
    arguments: Vec<String>,
    process: Option<Child>,
    started_unix_ms: u64,
    directory: TempDir,
    proxy: Arc<Mutex<Proxy>>,
    client: reqwest::Client,
}

pub fn unix_ms() -> u64 {
    jiff::Timestamp::now().as_millisecond().cast_unsigned()
}

pub fn connect(address: &str, credentials: Option<Credentials>) -> Aegis {
    let settings = AegisSettings {
        address: address.to_owned(),
        node_id: "n1".to_owned(),
        advertised: None,
        timeout: WAIT_TIMEOUT,
        ca_file: None,
        tls_name: None,
        rejoin_evidence: RejoinEvidence::Peers,
    };
    Aegis::new(settings, credentials).unwrap()
}

impl Node {
    pub async fn start(version: &'static str, arguments: &[&str]) -> Self {
        let client = aegis_updates_http_client::builder(TlsTrust::NoCertificates);
        let client = client.pool_max_idle_per_host(0).build().unwrap();
        let (port, proxy) = (lease(), Arc::default());
        let address = start_proxy(client.clone(), port.address(), Arc::clone(&proxy)).await;
        let mut node = Self {
            version,
            environment: Vec::new(),
            adapter: Adapter::Aegis(connect(&address, None)),
            address,
            port,
            arguments: arguments.iter().map(ToString::to_string).collect(),
            process: None,
            started_unix_ms: 0,
            directory: tempfile::tempdir().unwrap(),
            proxy,
            client,
        };
        node.restart().await;
        node
    }

    pub async fn stop(&mut self) {
        if let Some(mut process) = self.process.take() {
            stage::signal(process.id().unwrap(), Signal::TERM);
            assert!(process.wait().await.unwrap().success());
        }
    }

    /// Returns once the new process has completed its first save.
    pub async fn restart(&mut self) {
        self.stop().await;
        self.started_unix_ms = unix_ms();
        let mut command = Command::new(server_path(self.version).expect("TESTED_AEGIS is not set"));
        command
            .args([
                "-H",
                &self.port.ip.to_string(),
                "-p",
                &self.port.number.to_string(),
                "-d",
            ])
            .arg(self.directory.path())
            .args(&self.arguments)
            .env_clear()
            .envs(self.environment.clone())
            .stdout(Stdio::null())
            .kill_on_drop(true);
        self.process = Some(command.spawn().unwrap());
        wait_until(
            WAIT_TIMEOUT,
            "the server is healthy and has saved",
            async || {
                self.adapter.health().await.healthy
                    && self
                        .adapter
                        .survey(&self.data())
                        .unwrap()
                        .unwrap()
                        .has_saved_since(self.started_unix_ms + 1)
            },
        )
        .await;
    }

    pub fn aegis(&self) -> &Aegis {
        self.adapter.as_aegis().unwrap()
    }

    pub fn proxy(&self) -> MutexGuard<'_, Proxy> {
        self.proxy.lock().unwrap()
    }

    /// Counts the adapter's requests whose path contains `text`.
    pub fn requests(&self, text: &str) -> usize {
        self.proxy()
            .paths
            .iter()
            .filter(|it| it.contains(text))
            .count()
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    fn data(&self) -> DataDir {
        DataDir::open(self.directory.path(), None).unwrap()
    }

    /// Counts as the daemon does while the node serves.
    pub async fn count(&self) -> Reading {
        let server = Server::Live {
            started_unix_ms: self.started_unix_ms,
            has_copy: false,
        };
        self.read(server, &[]).await
    }

    /// Counts as a trial does, and fingerprints these models.
    pub async fn trial(&self, models: &[&str]) -> Reading {
        self.read(Server::Trial, models).await
    }

    async fn read(&self, server: Server, models: &[&str]) -> Reading {
        let context = Context {
            server,
            known: KnownItems::default(),
            graph: None,
            not_before: None,
            unix_ms: unix_ms(),
        };
        let data = self.data();
        let survey = async { Ok(self.adapter.survey(&data).unwrap()) };
        let (mut reading, survey) = self.adapter.count(&context, survey).await.unwrap();
        for &model in models {
            let items = reading.items(model).unwrap();
            let content = self
                .aegis()
                .content(model, items, (&data, &survey), unix_ms())
                .await;
            reading.contents.insert(model.to_owned(), content.unwrap());
        }
        reading
    }

    /// Sends a client's request, which bypasses the proxy.
    pub async fn send(&self, method: Method, path: &str, body: Value) -> Value {
        let url = format!("http://{}/api/v1/{path}", self.port.address());
        let response = self
            .client
            .request(method, url)
            .json(&body)
            .send()
            .await
            .unwrap();
        response.error_for_status().unwrap().json().await.unwrap()
    }

    pub async fn post(&self, path: &str, body: Value) -> Value {
        self.send(Method::POST, path, body).await
    }

    pub async fn sql(&self, database: &str, sql: &str) {
        self.post("query", json!({ "database": database, "sql": sql }))
            .await;
    }
}

async fn start_proxy(client: reqwest::Client, server: String, proxy: Arc<Mutex<Proxy>>) -> String {
    let forward = move |method: Method, uri: Uri, mut headers: HeaderMap, mut body: String| async move {
        if let Some((from, to)) = proxy.lock().unwrap().rewrite {
            body = body.replace(from, to);
            headers.remove("content-length");
        }
        let request = client.request(method, format!("http://{server}{uri}"));
        let Ok(response) = request.headers(headers).body(body).send().await else {
            return (StatusCode::BAD_GATEWAY, String::new());
        };
        let (status, mut text) = (response.status(), response.text().await.unwrap());
        let mut proxy = proxy.lock().unwrap();
        proxy.paths.push(uri.to_string());
        if let Some(pointer) = proxy.shorten
            && let Ok(mut json) = serde_json::from_str::<Value>(&text)
            && let Some(Value::Array(records)) = json.pointer_mut(pointer)
        {
            records.pop();
            text = json.to_string();
        }
        (status, text)
    };
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    tokio::spawn(axum::serve(listener, axum::Router::new().fallback(forward)).into_future());
    address
}

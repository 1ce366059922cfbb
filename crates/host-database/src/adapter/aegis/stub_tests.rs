//! Tests the client against a stand-in for the logins and limits of Aegis after 0.3.0.

use std::fs;
use std::sync::{Arc, Mutex, MutexGuard};

use aegis_updates_model::data::error::DataError;
use axum::body::Bytes;
use axum::http::Uri;
use axum::{Json, Router};
use tempfile::TempDir;
use tokio::net::TcpListener;
use tokio_util::task::AbortOnDropHandle;

use super::*;
use crate::adapter::Adapter;

const NOW: u64 = 1_000_000;
const REFUSED: Result<(), DataError> = Err(DataError::LoginRefused);

#[derive(Default)]
struct Behavior {
    password: &'static str,
    failed_logins: u32,
    /// The path of each request, and whether it had an `Authorization` header.
    requests: Vec<(String, bool)>,
    /// Responses that precede the normal ones, last first.
    interruptions: Vec<(u16, Value)>,
    timestamps: Vec<u64>,
    points_max: usize,
    queries: u32,
}

impl Behavior {
    fn respond(&mut self, path: &str, body: &Value, has_token: bool) -> (u16, Value) {
        self.requests.push((path.to_owned(), has_token));
        match (self.interruptions.pop(), path) {
            (Some(response), _) => response,
            (_, "/api/v1/auth/login") if body["password"] == self.password => {
                (200, json!({ "token": "tok-en" }))
            }
            (_, "/api/v1/auth/login") => {
                self.failed_logins += 1;
                (401, Value::Null)
            }
            _ if !has_token => (401, Value::Null),
            (_, "/api/v1/timeseries/query") => {
                self.queries += 1;
                let range =
                    body["start"].as_u64().unwrap_or(0)..body["end"].as_u64().unwrap_or(NOW);
                let timestamps = self.timestamps.iter().filter(|at| range.contains(at));
                let points =
                    Vec::from_iter(timestamps.map(|at| json!({ "timestamp": at, "value": 1 })));
                let status = if points.len() > self.points_max {
                    413
                } else {
                    200
                };
                (status, json!({ "series": [{ "points": points }] }))
            }
            _ => (200, json!({ "secret_count": 0, "sealed": true })),
        }
    }
}

struct Stub {
    behavior: Arc<Mutex<Behavior>>,
    port: u16,
    directory: TempDir,
    _server: AbortOnDropHandle<std::io::Result<()>>,
}

impl Stub {
    async fn start(password: &'static str) -> Self {
        let behavior = Arc::new(Mutex::new(Behavior {
            password,
            ..Behavior::default()
        }));
        let shared = behavior.clone();
        let routes = Router::new().fallback(
            move |uri: Uri, headers: axum::http::HeaderMap, body: Bytes| {
                let body = serde_json::from_slice(&body).unwrap_or_default();
                let (status, body) = shared.lock().unwrap().respond(
                    uri.path(),
                    &body,
                    headers.contains_key("authorization"),
                );
                std::future::ready((StatusCode::from_u16(status).unwrap(), Json(body)))
            },
        );
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        Self {
            behavior,
            port: listener.local_addr().unwrap().port(),
            directory: TempDir::new().unwrap(),
            _server: AbortOnDropHandle::new(tokio::spawn(
                axum::serve(listener, routes).into_future(),
            )),
        }
    }

    fn behavior(&self) -> MutexGuard<'_, Behavior> {
        self.behavior.lock().unwrap()
    }

    fn address(&self) -> String {
        format!("127.0.0.1:{}", self.port)
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    fn write_login(&self, password: &str) -> Credentials {
        fs::write(self.path("login"), format!("admin\n{password}\n")).unwrap();
        Credentials::from_file(&self.path("login")).unwrap()
    }

    fn refusals(&self) -> Refusals {
        Refusals::shared(self.path("refusals"), self.port)
    }

    /// Returns the client of a new daemon or helper process.
    fn client(&self, password: &str) -> Aegis {
        let settings = AegisSettings {
            address: self.address(),
            node_id: "n1".to_owned(),
            advertised: None,
            timeout: Duration::from_secs(30),
            ca_file: None,
            tls_name: None,
            rejoin_evidence: RejoinEvidence::Peers,
        };
        let aegis = Aegis::new(settings, Some(self.write_login(password))).unwrap();
        aegis
            .with_files(Some(self.path("login")), self.path("fence"))
            .with_refusals(self.refusals())
    }
}

async fn log_in(aegis: &Aegis) -> Result<(), DataError> {
    aegis.forget_session();
    aegis.vault_status().await.map(drop)
}

#[tokio::test]
async fn wildcard_address_identifies_a_node_on_the_same_machine_by_its_port() {
    let (local, other) = (Stub::start("secret").await, Stub::start("secret").await);
    let aegis = Aegis::new(local.client("secret").settings, None).unwrap();
    let peer = Peer {
        name: "n2".to_owned(),
        address: other.address(),
    };
    for (port, expected) in [(local.port, Some(7)), (other.port, None), (1, None)] {
        let address = format!("0.0.0.0:{port}");
        let rows = json!([{ "id": "random", "address": address, "last_seen": 7 }]);
        other.behavior().interruptions.push((200, rows));
        let view = aegis.peer_view(&peer).await.unwrap();
        assert_eq!(view.map(|it| it.last_seen_ms), expected);
    }
}

#[tokio::test]
async fn repeated_checks_of_a_refused_login_send_it_once() {
    let stub = Stub::start("new").await;
    let aegis = stub.client("old");
    for _ in 0..12 {
        assert_eq!(aegis.refuses_login().await, Ok(true));
    }
    assert_eq!(stub.behavior().failed_logins, 1);
    stub.write_login("new");
    assert_eq!(aegis.refuses_login().await, Ok(false));

    // This client still logs in with the earlier content, but the export at a shutdown cannot.
    stub.write_login("mistyped");
    assert_eq!(aegis.refuses_login().await, Ok(true));
    assert_eq!(log_in(&aegis).await, Ok(()));
}

#[tokio::test]
async fn refused_login_is_sent_once_by_all_requests_and_processes() {
    let stub = Stub::start("new").await;
    for aegis in [stub.client("old"), stub.client("old")] {
        assert_eq!(join_all([&aegis; 3].map(log_in)).await, [REFUSED; 3]);
    }
    assert_eq!(stub.behavior().failed_logins, 1);

    // The record does not apply to another run of the server.
    let restarted = Stub::start("old").await;
    fs::copy(stub.path("refusals"), restarted.path("refusals")).unwrap();
    assert_eq!(log_in(&restarted.client("old")).await, Ok(()));
}

#[tokio::test]
async fn refusal_is_remembered_if_its_file_cannot_be_written() {
    let stub = Stub::start("new").await;
    fs::create_dir(stub.path("refusals")).unwrap();
    let aegis = stub.client("old");
    assert_eq!([log_in(&aegis).await, log_in(&aegis).await], [REFUSED; 2]);
    assert_eq!(stub.behavior().failed_logins, 1);
}

#[tokio::test]
async fn retries_stop_before_the_ban_and_leave_a_way_forward() {
    let stub = Stub::start("new").await;
    let aegis = stub.client("old");
    for _ in 0..12 {
        aegis.retry_login();
        assert_eq!(log_in(&aegis).await, REFUSED);
    }
    assert_eq!(stub.behavior().failed_logins, 4);

    stub.behavior().password = "old";
    stub.refusals().retry(&stub.write_login("old"), Retry::Test);
    assert_eq!(log_in(&aegis).await, Ok(()));

    stub.behavior().password = "new";
    for typo in 0..12 {
        stub.write_login(&format!("new{typo}"));
        assert_eq!(log_in(&aegis).await, REFUSED);
    }
    assert_eq!(stub.behavior().failed_logins, 8);
    stub.write_login("new");
    fs::remove_file(stub.path("refusals")).unwrap();
    assert_eq!(log_in(&aegis).await, Ok(()));
}

#[tokio::test]
async fn file_may_change_before_the_servers_password() {
    let stub = Stub::start("old").await;
    let aegis = stub.client("old");
    stub.write_login("new");
    for password in ["old", "old", "old", "new", "new"] {
        stub.behavior().password = password;
        assert_eq!(log_in(&aegis).await, Ok(()));
    }
    assert_eq!(stub.behavior().failed_logins, 2);
}

#[tokio::test]
async fn peer_receives_no_login_and_no_token() {
    // The peer would accept this host's password.
    let (local, other) = (Stub::start("shared").await, Stub::start("shared").await);
    let peer = Peer {
        name: "n2".to_owned(),
        address: other.address(),
    };
    let aegis = local.client("shared");
    assert_eq!(log_in(&aegis).await, Ok(()));

    let counter = count::RowCounter::new(&aegis, &peer.address);
    let why = counter.list().await.unwrap_err();
    assert!(why.to_string().contains("anonymous requests"), "{why}");
    let stored = BTreeMap::from([("t".to_owned(), 1)]);
    assert_eq!(counter.count(&stored).await["t"], Err(why));

    let adapter = Adapter::Aegis(aegis);
    adapter.drain(std::slice::from_ref(&peer)).await.unwrap();
    let healthy = json!({ "status": "healthy", "version": "0.3.0" });
    other.behavior().interruptions.push((200, healthy));
    assert_eq!(adapter.ask_peer(&peer).await, None);

    let paths = [
        "/api/v1/tables",
        "/api/v1/query",
        "/api/v1/admin/nodes/n1/drain",
        "/health",
        "/api/v1/cluster/peers",
    ];
    let anonymous = paths.map(|path| (path.to_owned(), false));
    assert_eq!(other.behavior().requests, anonymous);
}

#[tokio::test]
async fn trial_prefers_the_configured_login_and_records_no_refusal() {
    let stub = Stub::start("").await;
    let (administrator, aegis) = (stub.write_login("own"), stub.client("configured"));
    for password in ["configured", "own", "configured"] {
        stub.behavior().password = password;
        aegis.login.begin_trial(Some(administrator.clone()));
        assert_eq!(log_in(&aegis).await, Ok(()));
    }
    assert_eq!(stub.behavior().failed_logins, 1);
    assert!(!stub.path("refusals").exists());
}

#[tokio::test]
async fn debug_output_hides_password_and_tokens() {
    let stub = Stub::start("pass-word").await;
    let aegis = stub.client("pass-word");
    log_in(&aegis).await.unwrap();
    let text = format!("{aegis:?}");
    assert!(text.contains("token: ") && !text.contains("pass-word") && !text.contains("tok-en"));
}

#[tokio::test]
async fn login_and_requests_wait_after_a_rate_limit() {
    let stub = Stub::start("right").await;
    let aegis = stub.client("right");
    for kind in ["login", "request", "stream"] {
        stub.behavior().interruptions.push((429, Value::Null));
        let started = tokio::time::Instant::now();
        if kind == "stream" {
            aegis.stream("/listing", None).await.unwrap();
        } else {
            aegis.vault_status().await.unwrap();
        }
        let waited = started.elapsed();
        assert!(waited >= Duration::from_millis(300), "{kind}: {waited:?}");
    }
}

#[tokio::test]
async fn ban_missing_admin_and_sealed_vault_are_recognized() {
    let stub = Stub::start("right").await;
    let aegis = stub.client("right");
    assert_eq!(aegis.has_secrets().await, Err(DataError::sealed()));
    for (message, is_named) in [("set AEGIS_ADMIN_USERNAME", true), ("busy", false)] {
        stub.behavior().interruptions = vec![(503, json!({ "message": message }))];
        let why = aegis.has_secrets().await.unwrap_err().to_string();
        assert_eq!(why.contains("AEGIS_OPEN_BOOTSTRAP"), is_named, "{why}");
    }
    for status in [403, 503] {
        stub.behavior().interruptions = vec![(status, Value::Null)];
        assert_eq!(aegis.probe().await.is_access_refused, status == 403);
    }
}

#[tokio::test]
async fn ban_is_blamed_on_neither_the_login_nor_the_role() {
    let stub = Stub::start("right").await;
    let aegis = stub.client("right");
    let ban = json!({ "error": "Request blocked by security shield", "reason": "IP is banned" });
    // The first ban meets the login, and the second a request with a session.
    for _ in 0..2 {
        stub.behavior().interruptions = vec![(403, ban.clone())];
        assert_eq!(aegis.probe_count().await, Err(DataError::Banned));
        assert_eq!(aegis.probe_count().await, Ok(()));
    }
    for (body, why) in [(ban, DataError::Banned), (Value::Null, DataError::NotAdmin)] {
        stub.behavior().interruptions = vec![(403, body)];
        assert_eq!(aegis.list_secrets().await, Err(why));
    }
}

#[tokio::test]
async fn time_series_query_is_split_only_if_it_is_too_large() {
    let stub = Stub::start("right").await;
    let aegis = stub.client("right");
    let hash = async |points_max| {
        stub.behavior().points_max = points_max;
        aegis.hash_points("heat", NOW * 1000).await
    };
    // The ends of the window, and both sides of the first split.
    stub.behavior().timestamps = [72_000, 36_001, 36_000, 1, 1].map(|age| NOW - age).into();
    let whole = hash(5).await.unwrap();
    assert_eq!(stub.behavior().queries, 1);
    stub.behavior().timestamps.dedup();
    assert!(hash(1).await.unwrap().matches(&whole));
    stub.behavior().timestamps.pop();
    assert!(!hash(1).await.unwrap().matches(&whole));
    let why = hash(0).await.unwrap_err().to_string();
    assert!(why.contains("AEGIS_TS_MAX_QUERY_POINTS"), "{why}");
}

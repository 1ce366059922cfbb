//! Changes the adapter's files and the password of a stub database, in either order.

use std::fs;
use std::time::Duration;

use axum::Router;
use axum::http::{HeaderMap, StatusCode};
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::net::TcpListener;
use tokio_util::task::AbortOnDropHandle;

use crate::adapter::aegis::Credentials;
use crate::adapter::http::{CommandRunner, Connection, Http};
use crate::adapter::{Probe, request};

const TIMEOUT: Duration = Duration::from_secs(30);
const LOG_IN: &str = "echo $PASSWORD >> sent; [ $PASSWORD = $(cat password) ] || { echo WRONGPASS invalid >&2; exit 1; }";

struct Stub {
    directory: TempDir,
    address: String,
    _server: AbortOnDropHandle<std::io::Result<()>>,
}

impl Stub {
    async fn start() -> Self {
        let directory = TempDir::new().unwrap();
        let password = directory.path().join("password");
        let client = request::client(TIMEOUT, super::TlsTrust::NoCertificates).unwrap();
        let routes = Router::new().fallback(move |headers: HeaderMap| {
            let expected = client
                .get("http://stub")
                .basic_auth("user", fs::read_to_string(&password).ok());
            let is_valid =
                headers["authorization"] == expected.build().unwrap().headers()["authorization"];
            std::future::ready(
                is_valid
                    .then_some("version:1.0.0")
                    .ok_or(StatusCode::UNAUTHORIZED),
            )
        });
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let stub = Self {
            directory,
            address: listener.local_addr().unwrap().to_string(),
            _server: AbortOnDropHandle::new(tokio::spawn(
                axum::serve(listener, routes).into_future(),
            )),
        };
        stub.write("password", "old");
        stub.write("login", "user\nold\n");
        stub
    }

    fn path(&self, name: &str) -> String {
        self.directory.path().join(name).display().to_string()
    }

    fn write(&self, name: &str, text: &str) {
        fs::write(self.path(name), text).unwrap();
    }

    fn command(&self, script: &str) -> Value {
        let script = format!("set -e; cd {}; {script}; echo version:1.0.0", self.path(""));
        json!({ "command": ["sh", "-c", script, format!("--cacert={}", self.path("ca.pem"))] })
    }

    /// The file `login` serves as both the credentials file and the environment file.
    fn adapter(&self, mut settings: Value) -> Http {
        let login = self.directory.path().join("login");
        settings["environment_file"] = json!(login);
        let read: super::Read<_> = |path| {
            Credentials::from_file(path).map(|it| vec![("PASSWORD".to_owned(), it.password)])
        };
        let connection = Connection {
            address: self.address.clone(),
            timeout: TIMEOUT,
            commands: CommandRunner {
                owner: None,
                environment: read(&login).unwrap(),
            },
            read_environment: Some(read),
            credentials: Credentials::from_file(&login).ok(),
            credentials_file: Some(login),
            ..Connection::default()
        };
        Http::new(serde_json::from_value(settings).unwrap(), connection).unwrap()
    }
}

async fn probe(http: &Http) -> Probe {
    http.probe(&[], TIMEOUT).await
}

#[tokio::test]
async fn file_and_password_change_in_either_order() {
    for is_command in [false, true] {
        let stub = Stub::start().await;
        let url = json!({ "url": format!("http://{}/", stub.address) });
        let health = if is_command {
            stub.command(LOG_IN)
        } else {
            url
        };
        let http = stub.adapter(json!({ "health": health }));
        for (file, text, is_refused) in [
            ("login", "", false),
            ("login", "user\nne", false),
            ("login", "user\nnew\n", false),
            ("password", "new", false),
            ("password", "newer", true),
            ("login", "us", true),
            ("login", "user\nnewer\n\n", false),
        ] {
            stub.write(file, text);
            let probe = probe(&http).await;
            assert_eq!(probe.is_access_refused, is_refused, "{text}: {probe:?}");
            assert_eq!(probe.health.healthy, !is_refused);
            assert_eq!(
                probe.health.detail.contains(&stub.path("login")),
                is_refused
            );
            assert_eq!(probe.health.detail.contains("two lines"), text == "us");
        }
    }
}

#[tokio::test]
async fn probe_without_a_login_keeps_the_password_that_other_calls_need() {
    let stub = Stub::start().await;
    let http = stub.adapter(json!({ "health": stub.command(":"), "drain": stub.command(LOG_IN) }));
    stub.write("login", "user\nnew\n");
    for _ in 0..2 {
        assert!(probe(&http).await.health.healthy);
        http.drain().await.unwrap();
    }
    assert_eq!(
        fs::read_to_string(stub.path("sent")).unwrap(),
        "new\nold\nold\n"
    );
}

#[tokio::test]
async fn failure_that_is_no_refusal_is_not_repeated() {
    let stub = Stub::start().await;
    let drain = stub.command("echo $PASSWORD >> sent; false");
    let http = stub.adapter(json!({ "health": stub.command(":"), "drain": drain }));
    stub.write("login", "user\nnew\n");
    http.drain().await.unwrap_err();
    assert_eq!(fs::read_to_string(stub.path("sent")).unwrap(), "new\n");
}

#[tokio::test]
async fn unexplained_failure_is_unknown_only_if_it_starts_with_a_changed_file() {
    let stub = Stub::start().await;
    let health = stub.command("[ $PASSWORD = old ]; [ -s ca.pem ]; [ ! -e unhealthy ]");
    let http = stub.adapter(json!({ "health": health }));
    for (file, text, expected) in [
        ("ca.pem", "first", (true, false)),
        ("ca.pem", "", (false, true)),
        ("unrelated", "", (false, true)),
        ("ca.pem", "second", (true, false)),
        ("login", "user\nwrong\n", (false, true)),
        ("unrelated", "", (true, false)),
        ("unhealthy", "", (false, false)),
        ("ca.pem", "third", (false, false)),
    ] {
        stub.write(file, text);
        let probe = probe(&http).await;
        assert_eq!(
            (probe.health.healthy, probe.is_access_refused),
            expected,
            "{file} {text}"
        );
    }
}

#[tokio::test]
async fn refused_version_does_not_hide_ill_health() {
    let stub = Stub::start().await;
    let http = stub.adapter(
        json!({ "health": stub.command("[ ! -e unhealthy ]"), "version": stub.command(LOG_IN) }),
    );
    stub.write("password", "new");
    assert!(probe(&http).await.is_access_refused);
    stub.write("unhealthy", "");
    assert!(!probe(&http).await.is_access_refused);
}

//! Tests that `adopt` sets up the database login and that `doctor` tests it.
//!
//! Each test starts one real Aegis server and no daemon. A stub server returns the responses that
//! Aegis cannot be made to return on demand.

mod renewal;

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use aegis_updates_testbed::ports::Port;
use aegis_updates_testbed::stage::WAIT_TIMEOUT;
use aegis_updates_testbed::support::programs::assert_contains;
use aegis_updates_testbed::support::wait::wait_until;
use axum::routing::{get, post};
use axum::{Json, Router};
use reqwest::{Method, StatusCode};
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::process::{Child, Command};
use tokio_util::task::AbortOnDropHandle;

use super::traffic::Client;
use super::{OLD, prebuilt_server};

const UPDATER: &str = env!("CARGO_BIN_EXE_aegis-updates");
/// The password in the server's environment.
const PASSWORD: &str = "Secret-in-the-environment";
const CHANGED_PASSWORD: &str = " Secret 'changed' $later ";
/// The part that both passwords share, which must never be printed.
const SECRET: &str = "Secret";

/// A running Aegis server, and the directory for its configuration.
struct Database {
    _server: Child,
    port: Port,
    directory: TempDir,
}

impl Database {
    async fn start(has_users: bool) -> Self {
        let release = prebuilt_server(OLD);
        let (directory, port) = (TempDir::new().unwrap(), Port::lease().unwrap());
        // `adopt` rejects a binary that another process runs too.
        let binary = directory.path().join("aegis-server");
        release.copy(&binary).await.unwrap();
        let admin = [
            ("AEGIS_ADMIN_USERNAME", "admin"),
            ("AEGIS_ADMIN_PASSWORD", PASSWORD),
        ];
        let server = Command::new(binary)
            .args(["--host", "127.0.0.1", "--data-dir", "data", "--port"])
            .arg(port.number.to_string())
            .env_clear()
            .envs(admin.into_iter().filter(|_| has_users))
            .current_dir(&directory)
            .stdout(Stdio::null())
            .kill_on_drop(true)
            .spawn()
            .unwrap();
        let listens = async || TcpStream::connect(port.socket()).await.is_ok();
        wait_until(WAIT_TIMEOUT, "the database listens", listens).await;
        Self {
            _server: server,
            port,
            directory,
        }
    }

    fn config(&self) -> PathBuf {
        self.directory.path().join("config.toml")
    }

    fn credentials(&self) -> PathBuf {
        self.directory.path().join("database.credentials")
    }

    /// Changes the administrator's password, which makes the one in the environment out of date.
    async fn change_password(&self) {
        let mut client = Client::new(self.port.address());
        let login = json!({ "username": "admin", "password": PASSWORD });
        let session = client.post("auth/login", login).await.unwrap();
        client.token = session["token"].as_str().map(str::to_owned);
        let change = Some(json!({ "password": CHANGED_PASSWORD }));
        client
            .send(Method::PUT, "admin/users/admin", change)
            .await
            .unwrap();
    }

    /// Returns the shell command that adopts this database. The configuration's path is relative.
    fn adopt_command(&self) -> String {
        format!(
            "aegis-updates adopt --config config.toml --port {}",
            self.port.number
        )
    }

    /// Builds a command that finds this build as `aegis-updates`.
    fn command(&self, program: &str) -> Command {
        let build_directory = Path::new(UPDATER).parent().unwrap().display();
        let path = format!("{build_directory}:{}", std::env::var("PATH").unwrap());
        let mut command = Command::new(program);
        command
            .env("PATH", path)
            .current_dir(&self.directory)
            .kill_on_drop(true);
        command
    }

    /// Runs `adopt` without a terminal, which must succeed. Returns whether it reports a change,
    /// and its messages.
    async fn adopt(&self, flags: &str) -> (bool, String) {
        let line = format!("{} -o json {flags}", self.adopt_command());
        let mut command = self.command("sh");
        let output = command
            .args(["-c", &line])
            .stdin(Stdio::null())
            .output()
            .await
            .unwrap();
        assert!(output.status.success(), "{output:?}");
        assert!(!format!("{output:?}").contains(SECRET), "{output:?}");
        let result: Value = serde_json::from_slice(&output.stdout).unwrap();
        (
            result["changed"] == true,
            String::from_utf8(output.stderr).unwrap(),
        )
    }

    /// Runs a shell command in a terminal, and types each reply after its prompt. The command must
    /// succeed. Returns what the terminal showed.
    async fn run_in_terminal(&self, line: &str, dialogue: &[(&str, &str)]) -> String {
        let mut script = self.command("script");
        script.args(["--quiet", "--return", "--command", line, "/dev/null"]);
        let mut script = script
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let (mut keyboard, mut terminal) =
            (script.stdin.take().unwrap(), script.stdout.take().unwrap());
        let mut screen = String::new();
        let converse = async {
            for (prompt, reply) in dialogue {
                let start = screen.len();
                while !screen[start..].contains(prompt) {
                    let byte = terminal.read_u8().await;
                    screen.push(
                        byte.unwrap_or_else(|_| panic!("no `{prompt}` in:\n{screen}"))
                            .into(),
                    );
                }
                keyboard
                    .write_all(format!("{reply}\n").as_bytes())
                    .await
                    .unwrap();
            }
            terminal.read_to_string(&mut screen).await.unwrap();
            script.wait().await.unwrap()
        };
        let status = tokio::time::timeout(WAIT_TIMEOUT, converse).await;
        println!("{screen}");
        assert!(status.unwrap().success() && !screen.contains(SECRET));
        screen.split_whitespace().collect::<Vec<_>>().join(" ")
    }

    async fn assert_login_is_stored(&self, password: &str) {
        let path = self.credentials();
        assert_eq!(
            fs::read_to_string(&path).unwrap(),
            format!("admin\n{password}\n")
        );
        for file in [path, self.config()] {
            assert_eq!(file.metadata().unwrap().permissions().mode() & 0o777, 0o600);
        }
        assert_eq!(login_problem(&self.config()).await, None);
    }
}

/// Runs `doctor`, and returns the message of its `login` check if that fails.
async fn login_problem(config: &Path) -> Option<String> {
    let mut doctor = Command::new(UPDATER);
    let output = doctor
        .args(["doctor", "-o", "json", "--config"])
        .arg(config)
        .output()
        .await
        .unwrap();
    assert!(!format!("{output:?}").contains(SECRET), "{output:?}");
    let diagnosis: Value = serde_json::from_slice(&output.stdout).unwrap();
    let mut checks = diagnosis["checks"].as_array().unwrap().iter();
    let check = checks.find(|check| check["name"] == "login");
    let check = check.unwrap_or_else(|| panic!("no login check in {diagnosis:#}"));
    println!("{check}");
    (check["status"] == "fail").then(|| check["message"].as_str().unwrap().to_owned())
}

/// Returns the first command that a message suggests.
fn suggested_command(message: &str) -> &str {
    let mut quoted = message.split('`');
    quoted
        .find(|text| text.starts_with("aegis-updates "))
        .expect(message)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root, HAProxy and aegis-server: cargo xtask test --real"]
async fn adopt_without_a_terminal_stores_the_environments_login_once() {
    let database = Database::start(true).await;
    assert!(database.adopt("").await.0);
    database.assert_login_is_stored(PASSWORD).await;
    let config = fs::read(database.config()).unwrap();
    for flags in ["", "--yes"] {
        let unchanged = (false, "no change: already adopted\n".to_owned());
        assert_eq!(database.adopt(flags).await, unchanged);
    }
    assert_eq!(fs::read(database.config()).unwrap(), config);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root, HAProxy and aegis-server: cargo xtask test --real"]
async fn outdated_environment_warns_and_doctors_advice_sets_the_login() {
    let database = Database::start(true).await;
    database.change_password().await;
    let (changed, messages) = database.adopt("--yes").await;
    assert!(
        changed && messages.contains("warning: the database requires a login"),
        "{messages}"
    );
    assert!(
        messages.contains("out of date") && !database.credentials().exists(),
        "{messages}"
    );

    let problem = login_problem(&database.config()).await.unwrap();
    let dialogue = [
        ("User name", "admin"),
        ("Password: ", "Secret-mistyped"),
        ("User name", "admin"),
        ("Password: ", CHANGED_PASSWORD),
    ];
    let screen = database
        .run_in_terminal(suggested_command(&problem), &dialogue)
        .await;
    assert!(screen.contains("refused the user name or the password"));
    database.assert_login_is_stored(CHANGED_PASSWORD).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root, HAProxy and aegis-server: cargo xtask test --real"]
async fn declined_login_is_added_later_only_with_consent() {
    let database = Database::start(true).await;
    let dialogue = [("[Y/n] ", "n"), ("User name", "")];
    let screen = database
        .run_in_terminal(&database.adopt_command(), &dialogue)
        .await;
    assert!(screen.contains("warning: the database requires a login"));
    let edited = format!(
        "# An operator's note\n{}",
        fs::read_to_string(database.config()).unwrap()
    );
    fs::write(database.config(), &edited).unwrap();

    assert!(!database.adopt("").await.0 && !database.credentials().exists());
    assert!(database.adopt("--yes").await.0);
    database.assert_login_is_stored(PASSWORD).await;
    let key = format!("credentials_file = {:?}\n", database.credentials());
    let config = fs::read_to_string(database.config()).unwrap();
    assert_eq!(config.replace(&key, ""), edited, "the rest is kept");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root, HAProxy and aegis-server: cargo xtask test --real"]
async fn changed_password_fails_doctor_until_its_advice_is_followed() {
    let database = Database::start(true).await;
    database
        .run_in_terminal(&database.adopt_command(), &[("[Y/n] ", "")])
        .await;
    database.assert_login_is_stored(PASSWORD).await;
    database.change_password().await;
    let problem = login_problem(&database.config()).await.unwrap();
    assert_contains(&problem, &["refused"]);
    let dialogue = [("User name", "admin"), ("Password: ", CHANGED_PASSWORD)];
    database
        .run_in_terminal(suggested_command(&problem), &dialogue)
        .await;
    database.assert_login_is_stored(CHANGED_PASSWORD).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root, HAProxy and aegis-server: cargo xtask test --real"]
async fn prepared_credentials_file_is_tested_and_never_overwritten() {
    let database = Database::start(true).await;
    let wrong = "admin\nSecret-mistyped\n";
    fs::write(database.credentials(), wrong).unwrap();
    assert!(database.adopt("--yes").await.1.contains("refused"));
    assert_eq!(fs::read_to_string(database.credentials()).unwrap(), wrong);

    database.change_password().await;
    fs::write(
        database.credentials(),
        format!("admin\n{CHANGED_PASSWORD}\n"),
    )
    .unwrap();
    assert!(database.adopt("--yes").await.0);
    database.assert_login_is_stored(CHANGED_PASSWORD).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root, HAProxy and aegis-server: cargo xtask test --real"]
async fn database_without_users_needs_no_login() {
    let database = Database::start(false).await;
    database
        .run_in_terminal(&database.adopt_command(), &[])
        .await;
    assert!(!database.credentials().exists());
    assert_eq!(login_problem(&database.config()).await, None);

    // The daemon logs in whenever the key is set, so a needless login is a problem too.
    fs::write(database.credentials(), format!("admin\n{PASSWORD}\n")).unwrap();
    let config = fs::read_to_string(database.config()).unwrap();
    let key = format!(
        "[database]\ncredentials_file = {:?}",
        database.credentials()
    );
    fs::write(database.config(), config.replace("[database]", &key)).unwrap();
    let problem = login_problem(&database.config()).await.unwrap();
    assert_contains(&problem, &["Remove database.credentials_file"]);
}

/// Runs `doctor` with a configured login against a healthy stub that also has these routes.
async fn login_problem_with(routes: Router) -> Option<String> {
    let health = async || Json(json!({ "status": "healthy", "version": OLD }));
    let routes = routes.route("/health", get(health));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let _server =
        AbortOnDropHandle::new(tokio::spawn(async { axum::serve(listener, routes).await }));
    let directory = TempDir::new().unwrap();
    let path = |name: &str| directory.path().join(name);
    fs::write(path("login"), format!("admin\n{PASSWORD}\n")).unwrap();
    let config = format!(
        "node.name = 'db1'\n[database]\naddress = 'http://{address}'\ninstall_path = {:?}\ncredentials_file = {:?}",
        path("aegis-server"),
        path("login")
    );
    fs::write(path("config.toml"), config).unwrap();
    login_problem(&path("config.toml")).await
}

#[tokio::test(flavor = "multi_thread")]
async fn doctor_does_not_blame_the_password_for_other_failures() {
    let mfa_challenge = async || Json(json!({ "token": "temporary", "requires_mfa": true }));
    for (login, expected) in [
        (post(async || StatusCode::TOO_MANY_REQUESTS), "429"),
        (post(async || StatusCode::INTERNAL_SERVER_ERROR), "500"),
        (post(std::future::pending::<()>), "timed out"),
        (post(mfa_challenge), "second factor"),
    ] {
        let routes = Router::new().route("/api/v1/auth/login", login).route(
            "/api/v1/documents/collections",
            get(async || StatusCode::UNAUTHORIZED),
        );
        let problem = login_problem_with(routes).await.unwrap();
        assert!(
            problem.contains(expected) && !problem.contains("refused"),
            "{problem}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn doctor_passes_a_database_without_the_routes() {
    assert_eq!(login_problem_with(Router::new()).await, None);
}

//! Runs a cluster of three real daemons for the compatibility tests. It uses only the CLI, the HTTP
//! API and configuration keys that have been released, so that both the previous release and the current
//! build can run it.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Output, Stdio};
use std::time::Duration;

use aegis_updates_testbed::api::Api;
use aegis_updates_testbed::cluster::cleanup::kill_processes_under;
use aegis_updates_testbed::ports::lock_path;
use aegis_updates_testbed::support::daemon;
use aegis_updates_testbed::support::origin::Origin;
use aegis_updates_testbed::wait;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use tempfile::TempDir;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::process::{Child, Command};

use crate::network;

pub const NODES: [&str; 3] = ["db1", "db2", "db3"];
/// A fourth host, which is a member only while a test joins it. A plan updates it first.
pub const SPARE: &str = "db0";
pub const CURRENT_BUILD: &str = env!("CARGO_BIN_EXE_aegis-updates");
pub const TIMEOUT: Duration = Duration::from_secs(90);
/// The address of the release server. Member addresses and release URLs are part of the stored
/// state, so they are fixed.
pub const ORIGIN: &str = "127.0.35.100:7400";

pub struct Cluster {
    /// The build of the daemons and the CLI.
    program: PathBuf,
    pub environment: Vec<(&'static str, String)>,
    daemons: [Option<Child>; 4],
    _origin: Origin,
    directory: TempDir,
    /// Keeps other tests in the host's network from using the same addresses.
    _lock: Option<File>,
}

/// Returns the address of `port` on the node's own loopback IP. The HTTP API uses port 7460.
pub fn address(node: &str, port: u16) -> String {
    format!("127.0.35.{}:{port}", position(node) + 1)
}

/// The daemon finds its database by port alone, so each node has its own.
fn database_address(node: &str) -> String {
    address(node, [7471, 7472, 7473, 7474][position(node)])
}

fn hosts() -> impl Iterator<Item = &'static str> {
    NODES.into_iter().chain([SPARE])
}

fn position(node: &str) -> usize {
    hosts().position(|name| name == node).unwrap()
}

impl Cluster {
    /// Creates the configuration of each node. Nothing is started.
    pub async fn new(program: impl Into<PathBuf>) -> Self {
        let lock = File::create(lock_path("fixture.lock")).unwrap();
        lock.lock().unwrap();
        Self::create(program.into(), Some(lock)).await
    }

    /// Like `new`, for the current build in a network namespace of the calling thread. Needs root.
    pub async fn isolated() -> Self {
        network::isolate_thread();
        Self::create(CURRENT_BUILD.into(), None).await
    }

    async fn create(program: PathBuf, lock: Option<File>) -> Self {
        let directory = TempDir::new().unwrap();
        for node in hosts() {
            let home = directory.path().join(node);
            fs::create_dir(&home).unwrap();
            fs::write(home.join("config.toml"), configuration(node, &home)).unwrap();
        }
        // The previous test's server closes its listener asynchronously, possibly after that test
        // has released the lock.
        let files = directory.path().join("origin");
        let bind = async || {
            Origin::for_directory(ORIGIN.parse().unwrap(), &files)
                .await
                .ok()
        };
        let origin = wait::wait_for(TIMEOUT, "the release server's address is free", bind).await;
        Self {
            program,
            environment: Vec::new(),
            daemons: Default::default(),
            _origin: origin.unwrap(),
            directory,
            _lock: lock,
        }
    }

    /// Resolves a path in the cluster's directory, which has a subdirectory for each node.
    pub fn path(&self, relative: impl AsRef<Path>) -> PathBuf {
        self.directory.path().join(relative)
    }

    /// Builds a command that runs `program` for a node. A test can write a label to the node's
    /// `fail-point` file to make the process kill itself there.
    pub fn command(&self, node: &str) -> Command {
        let mut command = Command::new(&self.program);
        command
            .envs(self.environment.iter().cloned())
            .env(
                "AEGIS_UPDATES_FAIL_POINT",
                self.path(node).join("fail-point"),
            )
            .current_dir(self.path(""))
            .stdin(Stdio::null());
        command
    }

    pub fn serve_command(&self, node: &str) -> Command {
        let mut command = self.command(node);
        daemon::serve(command.as_std_mut(), &self.path(node));
        command
    }

    pub fn start(&mut self, node: &str) {
        let mut command = self.command(node);
        daemon::serve_with_log(command.as_std_mut(), &self.path(node)).unwrap();
        self.daemons[position(node)] = Some(command.spawn().unwrap());
    }

    /// Starts every daemon, and waits until each can serve a linearizable read.
    pub async fn start_all(&mut self) {
        for node in NODES {
            self.start(node);
        }
        for node in NODES {
            self.get(node, "/cluster").await;
        }
    }

    /// Returns the hosts whose daemons were started and not stopped.
    pub fn running(&self) -> Vec<&'static str> {
        Vec::from_iter(hosts().filter(|node| self.daemons[position(node)].is_some()))
    }

    /// Sends SIGTERM to a daemon and waits for its exit. The database keeps running.
    pub async fn stop(&mut self, node: &str) {
        let mut daemon = self.daemons[position(node)].take().unwrap();
        if let Some(pid) = daemon.id() {
            let pid = Pid::from_raw(pid.try_into().unwrap()).unwrap();
            kill_process(pid, Signal::TERM).unwrap();
        }
        daemon.wait().await.unwrap();
    }

    pub async fn stop_all(&mut self) {
        for node in self.running() {
            self.stop(node).await;
        }
    }

    /// Runs a CLI command on a node. Arguments are separated by spaces.
    pub async fn try_run(&self, node: &str, arguments: &str) -> Output {
        let mut command = self.command(node);
        let socket = self.path(node).join("control.sock");
        command.env("AEGIS_UPDATES_CONTROL_SOCKET", socket);
        command.args(arguments.split_whitespace());
        command.output().await.unwrap()
    }

    /// Runs a CLI command that must succeed, and returns its standard output.
    pub async fn run(&self, node: &str, arguments: &str) -> String {
        let output = self.try_run(node, arguments).await;
        assert!(output.status.success(), "{arguments}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    }

    /// Returns a client with the administrator's token.
    pub fn api(&self) -> Api {
        let token = fs::read_to_string(self.path("admin.token")).unwrap();
        Api {
            members: Vec::new(),
            token: token.trim().to_owned(),
        }
    }

    /// Sends one GET request, and returns the body of a successful response.
    pub async fn try_get(&self, node: &str, path: &str) -> Option<Value> {
        let api = self.api();
        // A token may make 50 requests a second to each member.
        tokio::time::sleep(Duration::from_millis(25)).await;
        let response = api
            .request(&address(node, 7460), "GET", path, None, None)
            .await;
        response.ok()?.into_success(path).ok()
    }

    /// Retries a GET request until it succeeds, and returns the body.
    pub async fn get(&self, node: &str, path: &str) -> Value {
        let description = format!("GET {path} succeeds on {node}");
        let get = async || self.try_get(node, path).await;
        self.wait_for(&description, get).await
    }

    /// Waits until a plan satisfies `condition`, and returns it.
    pub async fn wait_for_plan(&self, id: &str, condition: impl Fn(&Value) -> bool) -> Value {
        let path = format!("/plans/{id}");
        let check = async || {
            let mut response = self.try_get("db1", &path).await?;
            Some(response["plan"].take()).filter(&condition)
        };
        self.wait_for(&format!("{id} reaches the expected state"), check)
            .await
    }

    /// Polls until `check` returns a value. On timeout, panics with the output of `status`.
    pub async fn wait_for<T>(&self, description: &str, check: impl AsyncFnMut() -> Option<T>) -> T {
        match wait::wait_for(TIMEOUT, description, check).await {
            Ok(value) => value,
            Err(error) => {
                let status = self.try_run("db1", "status").await;
                panic!("{error}\n{}", String::from_utf8_lossy(&status.stdout))
            }
        }
    }

    /// Waits until a database is listening, and returns the body of its health response.
    pub async fn database_health(&self, node: &str) -> String {
        let connect = async || TcpStream::connect(database_address(node)).await.ok();
        let mut stream = self.wait_for("the database listens", connect).await;
        stream
            .write_all(b"GET /health HTTP/1.1\r\n\r\n")
            .await
            .unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).await.unwrap();
        response.split_once("\r\n\r\n").unwrap().1.to_owned()
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        kill_processes_under(self.directory.path());
        if std::thread::panicking() {
            for node in hosts() {
                let log = fs::read_to_string(self.path(node).join("daemon.log"));
                let log = log.unwrap_or_default();
                let lines: Vec<&str> = log.lines().collect();
                let tail = lines[lines.len().saturating_sub(25)..].join("\n");
                eprintln!("--- {node}\n{tail}");
            }
        }
    }
}

/// Returns a node's configuration file. It uses only keys that the first release has.
fn configuration(node: &str, home: &Path) -> String {
    let home = home.display();
    let [api, members, probes, agent_check] =
        [7460, 7461, 7462, 7463].map(|port| address(node, port));
    let database = database_address(node);
    format!(
        r#"
[node]
name = "{node}"
data_dir = "{home}/updater"
control_socket = "{home}/control.sock"

[cluster]
url_allow = ["http://{ORIGIN}/"]

[listen]
api = "{api}"
members = "{members}"
probes = "{probes}"
agent_check = "{agent_check}"

[raft]
heartbeat = "100ms"
election_min = "500ms"
election_max = "1s"

[database]
adapter = "http"
address = "http://{database}"
install_path = "{home}/database"
arguments = ["{database}"]
working_dir = "/"
log = "{home}/database.log"

[database.http]
health = {{ url = "http://{database}/health" }}
"#
    )
}

//! Runs reference nodes as child processes of a test, with helpers to query and signal them. The
//! processes are killed on drop.

use std::fs::{self, File, OpenOptions};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use tokio::process::{Child, Command};

use super::http::{self, HttpResponse};
use super::ports::{self, Port};
use super::wait::{wait_for, wait_until};

/// Generous, because the machine may be busy with other tests.
pub const NODE_TIMEOUT: Duration = Duration::from_secs(20);

/// A node's name, port, files and peers. It outlives the node's process, so the node can be
/// restarted.
#[derive(Debug)]
pub struct NodeSetup {
    pub id: String,
    pub port: Port,
    pub data_dir: PathBuf,
    pub log: PathBuf,
    pub peers: Vec<String>,
    pub environment: Vec<(&'static str, String)>,
}

impl NodeSetup {
    /// Sets up the node `id` with its data and log under `root`. Short intervals let peers find
    /// each other within tenths of a second.
    pub fn new(root: &Path, id: &str) -> Self {
        let directory = root.join(id);
        fs::create_dir_all(&directory).expect("the node's directory can be created");
        Self {
            id: id.to_owned(),
            port: ports::lease(),
            data_dir: directory.join("data"),
            log: directory.join("log"),
            peers: Vec::new(),
            environment: vec![
                ("REFERENCE_JOIN_MS", "50".to_owned()),
                ("REFERENCE_HEARTBEAT_MS", "100".to_owned()),
            ],
        }
    }

    /// Sets up `count` nodes, named from `n1`, as peers of each other.
    pub fn cluster(root: &Path, count: usize) -> Vec<Self> {
        let mut setups: Vec<Self> = (1..=count)
            .map(|number| Self::new(root, &format!("n{number}")))
            .collect();
        let addresses: Vec<String> = setups.iter().map(|setup| setup.port.address()).collect();
        for setup in &mut setups {
            let own_address = setup.port.address();
            setup.peers = addresses
                .iter()
                .filter(|address| **address != own_address)
                .cloned()
                .collect();
        }
        setups
    }

    /// Returns the node's command-line arguments.
    pub fn arguments(&self) -> Vec<String> {
        let mut arguments = vec![
            "--port".to_owned(),
            self.port.number.to_string(),
            "--data-dir".to_owned(),
            self.data_dir.display().to_string(),
            "--node-id".to_owned(),
            self.id.clone(),
        ];
        if !self.peers.is_empty() {
            arguments.extend(["--peers".to_owned(), self.peers.join(",")]);
        }
        arguments
    }

    /// Starts `executable` as this node, with its output appended to the log file. Does not wait
    /// for it to become healthy.
    pub fn start(&self, executable: &Path) -> Node<'_> {
        let open = || -> File {
            OpenOptions::new()
                .create(true)
                .append(true)
                .open(&self.log)
                .expect("the log can be opened")
        };
        self.start_with(executable, Stdio::from(open()), Stdio::from(open()))
    }

    pub fn start_with(&self, executable: &Path, stdout: Stdio, stderr: Stdio) -> Node<'_> {
        let child = Command::new(executable)
            .args(self.arguments())
            .envs(
                self.environment
                    .iter()
                    .map(|(name, value)| (*name, value.as_str())),
            )
            .stdin(Stdio::null())
            .stdout(stdout)
            .stderr(stderr)
            .kill_on_drop(true)
            .spawn()
            .unwrap_or_else(|error| panic!("cannot start {}: {error}", executable.display()));
        Node { setup: self, child }
    }

    /// Starts the node and waits until it is healthy.
    pub async fn start_healthy(&self, executable: &Path) -> Node<'_> {
        let node = self.start(executable);
        node.setup.wait_healthy().await;
        node
    }

    pub async fn wait_healthy(&self) {
        wait_until(
            NODE_TIMEOUT,
            &format!("{} is healthy; its log: {}", self.id, self.log.display()),
            || self.is_healthy(),
        )
        .await;
    }

    pub async fn is_healthy(&self) -> bool {
        self.health().await.is_some_and(|response| {
            response.status == 200 && response.json()["status"] == "healthy"
        })
    }

    /// Requests `/health`. Returns `None` if the node is unreachable.
    pub async fn health(&self) -> Option<HttpResponse> {
        self.get("/health").await
    }

    pub async fn get(&self, path: &str) -> Option<HttpResponse> {
        http::request("GET", &self.port.address(), path, None)
            .await
            .ok()
    }

    pub async fn post(&self, path: &str, body: &Value) -> Option<HttpResponse> {
        http::request("POST", &self.port.address(), path, Some(body))
            .await
            .ok()
    }

    /// Writes a key and returns whether the database acknowledged it.
    pub async fn put(&self, key: &str, value: &str) -> bool {
        let body = json!({ "key": key, "value": value });
        self.post("/api/v1/kv/keys", &body)
            .await
            .is_some_and(|response| response.status == 200)
    }

    /// Returns the value of a key, or `None` if it is missing or the node is unreachable.
    pub async fn read(&self, key: &str) -> Option<String> {
        let response = self.get(&format!("/api/v1/kv/keys/{key}")).await?;
        (response.status == 200).then(|| response.json()["value"].as_str().map(str::to_owned))?
    }

    /// Injects or clears a fault in the running node.
    pub async fn set_fault(&self, fault: &str) {
        let response = self
            .post("/fault", &json!({ "fault": fault }))
            .await
            .expect("the node responds");
        assert_eq!(
            response.status,
            200,
            "the fault {fault} was rejected: {}",
            response.text()
        );
    }

    /// Counts the established connections to the node's port in `/proc/net/tcp`.
    pub fn connections(&self) -> usize {
        let table = fs::read_to_string("/proc/net/tcp").expect("the connection table can be read");
        // The table shows 127.0.0.1 as little-endian hex.
        let local = format!("0100007F:{:04X}", self.port.number);
        table
            .lines()
            .filter(|line| {
                // The fields are number, local address, remote address and state. State 01 is
                // established.
                let fields: Vec<&str> = line.split_whitespace().take(4).collect();
                matches!(fields[..], [_, local_address, _, "01"] if local_address == local)
            })
            .count()
    }

    pub fn log_text(&self) -> String {
        fs::read_to_string(&self.log).unwrap_or_default()
    }
}

/// A running reference node. Dropping it kills the process.
#[derive(Debug)]
pub struct Node<'a> {
    pub setup: &'a NodeSetup,
    child: Child,
}

impl Node<'_> {
    pub fn pid(&self) -> Option<u32> {
        self.child.id()
    }

    pub fn signal(&self, signal: Signal) {
        let pid = self
            .child
            .id()
            .and_then(|id| Pid::from_raw(id as i32))
            .expect("the node has not been waited for");
        kill_process(pid, signal).expect("the node can be signalled");
    }

    /// Returns whether the process has not exited yet.
    pub fn is_running(&mut self) -> bool {
        self.child
            .try_wait()
            .expect("the node can be waited for")
            .is_none()
    }

    /// Waits for the process to exit and returns `Ok(code)` or `Err(signal)`, or `None` on a
    /// timeout.
    pub async fn wait_for_exit(&mut self, timeout: Duration) -> Option<Result<i32, i32>> {
        use std::os::unix::process::ExitStatusExt;
        let status = tokio::time::timeout(timeout, self.child.wait())
            .await
            .ok()?
            .expect("the node can be waited for");
        Some(
            status
                .code()
                .ok_or_else(|| status.signal().unwrap_or_default()),
        )
    }

    /// Sends SIGTERM, as a supervisor would, and asserts a clean exit.
    pub async fn stop(mut self) {
        self.signal(Signal::TERM);
        assert_eq!(
            self.wait_for_exit(NODE_TIMEOUT).await,
            Some(Ok(0)),
            "{} must save and exit with 0",
            self.setup.id
        );
    }

    /// Sends SIGKILL and waits for the process to exit.
    pub async fn kill(mut self) {
        self.signal(Signal::KILL);
        // 9 is the number of SIGKILL.
        assert_eq!(self.wait_for_exit(NODE_TIMEOUT).await, Some(Err(9)));
    }

    /// Returns this node's `last_seen` value for `peer`, if it lists the peer as `Online`.
    pub async fn peer_last_seen(&self, peer: &str) -> Option<u64> {
        let response = self.setup.get("/api/v1/cluster/peers").await?.json();
        let peer_row = response
            .as_array()?
            .iter()
            .find(|row| row["id"] == peer && row["status"] == "Online")?;
        peer_row["last_seen"].as_u64()
    }

    /// Waits until this node lists `peer` as online with a `last_seen` after `newer_than`, and
    /// returns that value.
    pub async fn wait_for_peer(&self, peer: &str, newer_than: u64) -> u64 {
        let description = format!("{} sees {peer} online after {newer_than}", self.setup.id);
        wait_for(NODE_TIMEOUT, &description, async || {
            self.peer_last_seen(peer)
                .await
                .filter(|last_seen| *last_seen > newer_than)
        })
        .await
    }
}

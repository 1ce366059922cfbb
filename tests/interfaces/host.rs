//! A single-node cluster with the real binary and a small test database.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::process::{Child, Command, Output, Stdio};
use std::time::{Duration, Instant};

use aegis_updates_testbed::releases::Recipe;
use aegis_updates_testbed::support::daemon;
use aegis_updates_testbed::support::ports::{Port, lease};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use tempfile::TempDir;

const TIMEOUT: Duration = Duration::from_secs(60);

/// A host in a temporary directory, with a reserved port for each listener.
pub struct Host {
    directory: TempDir,
    pub api: Port,
    /// Serves the HTTP health and readiness probes.
    pub probes: Port,
    /// Serves HAProxy's agent checks.
    pub agent_check: Port,
    /// Carries traffic between cluster members.
    members: Port,
    database: Port,
    daemon: Option<Child>,
}

/// Returns the command line of the binary under test, with an empty environment.
pub fn command() -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_aegis-updates"));
    command.env_clear().stdin(Stdio::null());
    command
}

impl Host {
    /// Writes `config.toml` and installs version 1.0.0 of the database. Starts nothing.
    pub fn new(name: &str) -> Self {
        let host = Self {
            directory: tempfile::tempdir().unwrap(),
            api: lease(),
            probes: lease(),
            agent_check: lease(),
            members: lease(),
            database: lease(),
            daemon: None,
        };
        let tls = rcgen::generate_simple_self_signed([host.api.ip.to_string()]).unwrap();
        host.write("api.pem", &tls.cert.pem());
        host.write("api.key", &tls.signing_key.serialize_pem());
        host.write("config.toml", &host.config(name));
        Recipe::healthy("1.0.0").build_blocking(&host.path("database"));
        host
    }

    fn config(&self, name: &str) -> String {
        let root = self.directory.path().display();
        let [api, probes, agent_check, members, database] = [
            &self.api,
            &self.probes,
            &self.agent_check,
            &self.members,
            &self.database,
        ]
        .map(Port::address);
        let (ip, port) = (self.database.ip, self.database.number);
        format!(
            r#"
            notify.command = ["/bin/sh", "-c", "cat >> {root}/notifications"]
            node = {{ name = "{name}", data_dir = "{root}/updater", control_socket = "{root}/control.sock" }}
            cluster.url_allow = ["file://{root}/"]
            listen = {{ api = "{api}", members = "{members}", probes = "{probes}", agent_check = "{agent_check}" }}
            tls = {{ certificate = "{root}/api.pem", key = "{root}/api.key" }}
            [database]
            address = "http://{database}"
            install_path = "{root}/database"
            arguments = ["--host", "{ip}", "--port", "{port}", "--data-dir", "{root}/data", "--node-id", "{name}"]
            log = "{root}/database.log"
            "#
        )
    }

    /// Forms a cluster and waits until its database is healthy. Returns the JSON output of `cluster init`.
    pub fn start(&mut self) -> Value {
        let formed = self.json("cluster init --config config.toml");
        let mut serve = self.command("");
        daemon::serve_with_log(&mut serve, self.directory.path()).unwrap();
        self.daemon = Some(serve.spawn().unwrap());
        self.wait_until_healthy();
        formed
    }

    /// Kills the daemon. The database keeps running.
    pub fn kill_daemon(&mut self) {
        let daemon = self.daemon.as_mut().unwrap();
        daemon.kill().unwrap();
        daemon.wait().unwrap();
    }

    pub fn wait_until_healthy(&self) {
        self.wait_until("the database is healthy", || {
            let node = &self.json("node list")["nodes"][0];
            node["healthy"] == true && node["ready"] == true && node["installed"].is_string()
        });
    }

    /// Joins the other host's cluster without starting a daemon. Returns the JSON output of `cluster join`.
    pub fn join(&self, member: &Self) -> Value {
        let token = member.json("cluster join-token");
        self.write("token", token["secret"].as_str().unwrap());
        self.json("cluster join --config config.toml --join-token-file token")
    }

    /// Builds a release of the database. Returns the arguments that roll it out quickly.
    pub fn release(&self, version: &str) -> String {
        let release = Recipe::healthy(version).build_blocking(&self.path(version));
        self.roll_arguments(version, &release.sha256)
    }

    /// Returns the arguments that quickly roll out the file named `version` in this host's directory.
    pub fn roll_arguments(&self, version: &str, sha256: &str) -> String {
        let path = self.path(version);
        let path = path.display();
        format!(
            "{version} --url file://{path} --sha256 {sha256} --allow-downtime --drain-grace 10ms --ready-settle 10ms"
        )
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    pub fn write(&self, name: &str, text: &str) {
        let path = self.path(name);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, text).unwrap();
    }

    pub fn read(&self, name: &str) -> String {
        std::fs::read_to_string(self.path(name)).unwrap_or_default()
    }

    /// Builds a CLI command for this host. Splits `arguments` at spaces.
    pub fn command(&self, arguments: &str) -> Command {
        let mut command = command();
        command
            .args(arguments.split_terminator(' '))
            .current_dir(&self.directory)
            .env("XDG_CONFIG_HOME", self.directory.path())
            .env("AEGIS_UPDATES_CONTROL_SOCKET", self.path("control.sock"));
        command
    }

    pub fn run(&self, arguments: &str) -> Output {
        self.command(arguments).output().unwrap()
    }

    /// Returns the last JSON document that the command prints with `-o json`, or null.
    pub fn json(&self, arguments: &str) -> Value {
        let output = self.run(&format!("{arguments} -o json"));
        eprint!("{}", String::from_utf8_lossy(&output.stderr));
        documents(&output.stdout).pop().unwrap_or_default()
    }

    /// Sends a request to the control socket. Returns the status and the body.
    pub fn request(&self, method: &str, path: &str, body: &str) -> (u16, String) {
        let stream = UnixStream::connect(self.path("control.sock")).unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        send_http_request(stream, method, path, body)
    }

    /// Sends a GET request to the probe listener. Returns the status and the body.
    pub fn probe(&self, path: &str) -> (u16, String) {
        let stream = TcpStream::connect(self.probes.socket()).unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        send_http_request(stream, "GET", path, "")
    }

    pub fn wait_until(&self, description: &str, mut condition: impl FnMut() -> bool) {
        let deadline = Instant::now() + TIMEOUT;
        while !condition() {
            let is_late = Instant::now() > deadline;
            assert!(
                !is_late,
                "timed out waiting until {description}:\n{}",
                self.read("daemon.log")
            );
            std::thread::sleep(Duration::from_millis(100));
        }
    }

    /// Kills the processes that have this host's directory in their command line. Returns whether there were any.
    fn kill_processes(&self) -> bool {
        let directory = format!("{}/", self.directory.path().display());
        let mut killed_any = false;
        for entry in std::fs::read_dir("/proc").unwrap().flatten() {
            let pid = entry.file_name().to_string_lossy().parse().ok();
            let arguments = std::fs::read_to_string(entry.path().join("cmdline"));
            if let Some(pid) = pid.and_then(Pid::from_raw)
                && arguments.is_ok_and(|arguments| arguments.contains(&directory))
            {
                killed_any |= kill_process(pid, Signal::KILL).is_ok();
            }
        }
        killed_any
    }
}

impl Drop for Host {
    /// The supervisor and the database outlive the daemon by design, so they are killed separately.
    fn drop(&mut self) {
        if let Some(mut daemon) = self.daemon.take() {
            let _ = daemon.kill();
            let _ = daemon.wait();
            while self.kill_processes() {
                std::thread::sleep(Duration::from_millis(20));
            }
        }
    }
}

/// Parses concatenated JSON documents, up to the first error.
pub fn documents(bytes: &[u8]) -> Vec<Value> {
    let stream = serde_json::Deserializer::from_slice(bytes).into_iter();
    stream.map_while(Result::ok).collect()
}

/// Sends one HTTP request, and returns the status and the body. Uses HTTP/1.0, so that the response
/// is not chunked.
fn send_http_request(
    mut stream: impl Read + Write,
    method: &str,
    path: &str,
    body: &str,
) -> (u16, String) {
    let length = body.len();
    let request = format!(
        "{method} {path} HTTP/1.0\r\nHost: localhost\r\nContent-Length: {length}\r\n\r\n{body}"
    );
    stream.write_all(request.as_bytes()).unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    let (head, body) = response.split_once("\r\n\r\n").expect(&response);
    let status = head.split(' ').nth(1).unwrap().parse().unwrap();
    (status, body.to_owned())
}

//! Tests that the daemon follows its credentials file and its trusted certificates (R14).

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use aegis_updates_core::data::unknown::Unknown;
use aegis_updates_host::adapter::RejoinEvidence;
use aegis_updates_host::adapter::aegis::{Aegis, Credentials, Settings};
use aegis_updates_host::process::proc::find_database;
use aegis_updates_testbed::cluster::cleanup::kill_processes_under;
use aegis_updates_testbed::http_client;
use aegis_updates_testbed::ports::Port;
use aegis_updates_testbed::stage::{self, WAIT_TIMEOUT};
use aegis_updates_testbed::support::daemon;
use aegis_updates_testbed::support::wait::{wait_for, wait_until};
use rustix::process::Signal;
use tempfile::TempDir;
use tokio::process::{Child, Command};

use super::{CHANGED_PASSWORD, Database, PASSWORD, login_problem};
use crate::real_aegis::{OLD, prebuilt_server};

const RESTART: &str = "restart --allow-downtime --soak 0s --drain-grace 100ms --ready-settle 0s";

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root, HAProxy and aegis-server: cargo xtask test --real"]
async fn previous_password_is_kept_until_the_new_one_works() {
    let database = Database::start(true).await;
    let file = database.credentials();
    let settings = Settings {
        address: database.port.address(),
        node_id: "n1".to_owned(),
        advertised: None,
        timeout: WAIT_TIMEOUT,
        ca_file: None,
        tls_name: None,
        rejoin_evidence: RejoinEvidence::Peers,
    };
    let credentials = Credentials {
        username: "admin".to_owned(),
        password: PASSWORD.to_owned(),
    };
    let aegis = Aegis::new(settings, Some(credentials)).unwrap();
    let aegis = aegis.with_files(Some(file.clone()), file.with_file_name("fence"));
    let log_in_with = async |content: &str| {
        fs::write(&file, content).unwrap();
        aegis.forget_session();
        aegis.vault_status().await.map(drop)
    };
    let (changed, partial) = (format!("admin\n{CHANGED_PASSWORD}\n"), "admin\n Sec");
    for content in ["", "adm", &changed, partial] {
        assert_eq!(log_in_with(content).await, Ok(()), "{content:?}");
    }
    database.change_password().await;
    assert_eq!(log_in_with(partial).await, Err(Unknown::LoginRefused));
    for content in [&changed, partial] {
        assert_eq!(log_in_with(content).await, Ok(()), "{content:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root, HAProxy and aegis-server: cargo xtask test --real"]
async fn node_stays_in_rotation_while_its_certificate_changes() {
    let host = TlsHost::create().await;
    let (server, trusted) = (host.path("server.pem"), host.path("trusted.pem"));
    let first = fs::read(&server).unwrap();
    let mut daemon = host.start_daemon().await;

    // The files are renewed. The server keeps its certificate, also across a restart of the daemon.
    issue_certificate(&server).await;
    fs::copy(&server, &trusted).unwrap();
    daemon.kill().await.unwrap();
    let _daemon = host.start_daemon().await;
    assert_eq!(login_problem(&host.path("config.toml")).await, None);
    fs::write(host.path("login"), "adm").unwrap();
    let output = host.restart().await;
    assert!(!output.contains("counted on copies"), "{output}");
    let stored = fs::read_to_string(host.path("updater/database-ca.pem")).unwrap();
    assert!(!stored.contains("PRIVATE KEY"));

    // Neither the daemon nor its helper depends on a file that is half written.
    fs::write(&trusted, &first[..first.len() - 100]).unwrap();
    host.restart().await;

    // The first certificate is no longer trusted, because the second one has worked.
    fs::write(&server, &first).unwrap();
    let pid = find_database(&host.path("aegis-server").into(), host.ports[0].number);
    stage::signal(pid.unwrap(), Signal::TERM);
    host.await_status("in rotation; health unknown").await;
    host.await_status("trusted.pem").await;
    host.run(RESTART).await.unwrap_err();
    let ready = http_client::get(&host.ports[1].address(), "/ready", WAIT_TIMEOUT).await;
    assert!(ready.unwrap().0.is_success());

    fs::write(&trusted, &first).unwrap();
    host.await_status(&format!("{OLD}  serving")).await;
}

/// Writes a new key and its self-signed certificate to one file.
async fn issue_certificate(path: &Path) {
    let arguments =
        "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=n1 -keyout -";
    let output = Command::new("openssl")
        .args(arguments.split(' '))
        .output()
        .await
        .unwrap();
    assert!(output.status.success(), "{output:?}");
    fs::write(path, output.stdout).unwrap();
}

/// A cluster of one node, whose database serves HTTPS and requires a login.
struct TlsHost {
    directory: TempDir,
    ports: [Port; 5],
}

impl TlsHost {
    async fn create() -> Self {
        let host = Self {
            directory: TempDir::new().unwrap(),
            ports: std::array::from_fn(|_| Port::lease().unwrap()),
        };
        let [database, probes, api, members, agent_check] =
            host.ports.each_ref().map(Port::address);
        let (root, port) = (host.directory.path().display(), host.ports[0].number);
        let config = format!(
            r#"[node]
name = "n1"
data_dir = "{root}/updater"
control_socket = "{root}/control.sock"
[listen]
api = "{api}"
members = "{members}"
probes = "{probes}"
agent_check = "{agent_check}"
[database]
address = "https://{database}"
ca_file = "{root}/trusted.pem"
credentials_file = "{root}/login"
install_path = "{root}/aegis-server"
log = "{root}/database.log"
arguments = ["--host", "127.0.0.1", "--port", "{port}", "--data-dir", "{root}/data",
    "--tls", "--tls-cert", "{root}/server.pem", "--tls-key", "{root}/server.pem"]
environment = {{ AEGIS_ADMIN_USERNAME = "admin", AEGIS_ADMIN_PASSWORD = "{PASSWORD}" }}
"#
        );
        fs::write(host.path("config.toml"), config).unwrap();
        fs::write(host.path("login"), format!("admin\n{PASSWORD}\n")).unwrap();
        fs::create_dir(host.path("data")).unwrap();
        issue_certificate(&host.path("server.pem")).await;
        fs::copy(host.path("server.pem"), host.path("trusted.pem")).unwrap();
        prebuilt_server(OLD)
            .copy(&host.path("aegis-server"))
            .await
            .unwrap();
        host.run("cluster init --config config.toml").await.unwrap();
        host
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    fn command(&self, line: &str) -> Command {
        let mut command = Command::new(stage::updater());
        command
            .args(line.split_terminator(' '))
            .current_dir(&self.directory)
            .stdin(Stdio::null())
            .kill_on_drop(true);
        command
    }

    async fn start_daemon(&self) -> Child {
        let mut serve = self.command("");
        daemon::serve(serve.as_std_mut(), self.directory.path());
        let daemon = serve.spawn().unwrap();
        self.await_status(&format!("{OLD}  serving")).await;
        daemon
    }

    /// Returns all that the command prints, as an error if it fails.
    async fn run(&self, line: &str) -> Result<String, String> {
        let mut command = self.command(&format!("--yes {line}"));
        command.env("AEGIS_UPDATES_CONTROL_SOCKET", self.path("control.sock"));
        let output = command.output().await.unwrap();
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        println!("$ {line}\n{text}");
        if output.status.success() {
            Ok(text)
        } else {
            Err(text)
        }
    }

    /// Runs a restart plan, which is accepted once the cluster has recorded the database's version.
    async fn restart(&self) -> String {
        wait_for(
            WAIT_TIMEOUT,
            "the restart is accepted",
            async || match self.run(RESTART).await {
                Err(text) if text.contains("cluster_not_ready") => None,
                result => Some(result.unwrap()),
            },
        )
        .await
    }

    async fn await_status(&self, expected: &str) {
        wait_until(WAIT_TIMEOUT, expected, async || {
            let (Ok(text) | Err(text)) = self.run("status").await;
            text.contains(expected)
        })
        .await;
    }
}

impl Drop for TlsHost {
    fn drop(&mut self) {
        kill_processes_under(self.directory.path());
    }
}

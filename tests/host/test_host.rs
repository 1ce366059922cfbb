//! A test host in a temporary directory, with the reference node installed and a supervisor, the
//! process that starts and restarts it.
//!
//! The supervisor and daemon processes are copies of this test binary, each running one ignored
//! test. Dropping the host kills the supervisor and the database.

use std::ffi::OsString;
use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use aegis_updates_host::testing::{SupervisorReply, SupervisorStatus};
use aegis_updates_host::{BuiltinManager, SupervisorSettings, run_supervisor};
use aegis_updates_host_database::aegis::Aegis;
use aegis_updates_host_database::{Adapter, RejoinEvidence, aegis};
use aegis_updates_host_managers::{ProcessManager, RunningProcess};
use aegis_updates_host_os::{DigestCache, ProcessIdentity, proc};
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::ids::PlanId;
use aegis_updates_node::host_machine::LaunchConfig;
use aegis_updates_testbed::releases::{Recipe, Release};
use aegis_updates_testbed::support::node::{NODE_TIMEOUT, NodeSetup};
use aegis_updates_testbed::support::programs::Mount;
use aegis_updates_testbed::support::wait::wait_until;
use rustix::process::{Pid, Signal, kill_process};

/// Environment variable that passes the settings path to a supervisor process.
const SUPERVISOR_ENV: &str = "HOST_TEST_SUPERVISOR";
/// Environment variable that passes `PORT:SETTINGS_PATH` to a daemon process.
const DAEMON_ENV: &str = "HOST_TEST_DAEMON";

/// Starts a database with the configured settings, for the first plan.
pub const CONFIGURED: LaunchConfig = LaunchConfig::Configured { plan: PlanId(1) };

pub struct TestHost {
    /// A file system that the test has mounted, if any. Declared first, so that it is unmounted
    /// after the processes are killed and before the directory is removed.
    pub mounted: Option<Mount>,
    pub root: tempfile::TempDir,
    /// The database's port, data directory and environment, with helpers to query it.
    pub node: NodeSetup,
    pub settings: SupervisorSettings,
    /// The daemon's client for the supervisor.
    pub manager: Arc<BuiltinManager>,
    digests: Arc<DigestCache>,
}

impl TestHost {
    /// Creates a host with this release installed and nothing running.
    pub fn new(release: &Recipe) -> Self {
        let root = tempfile::tempdir().unwrap();
        let node = NodeSetup::new(root.path(), "n1");
        let data_dir = root.path().join("updater");
        fs::create_dir(&data_dir).unwrap();
        let install_path = root.path().join("database");
        release.build_blocking(&install_path);
        let mut settings = SupervisorSettings::new(data_dir, install_path, node.arguments());
        for (name, value) in &node.environment {
            settings
                .environment
                .insert((*name).to_owned(), value.clone());
        }
        let manager = Arc::new(manager(&settings, node.port.number));
        let host = Self {
            mounted: None,
            root,
            node,
            settings,
            manager,
            digests: Arc::default(),
        };
        host.save_settings();
        host
    }

    /// Writes `settings` to the file that the supervisor reads. Call it after changing them.
    pub fn save_settings(&self) {
        let bytes = serde_json::to_vec(&self.settings).unwrap();
        fs::write(settings_path(&self.settings.data_dir), bytes).unwrap();
    }

    pub fn build_release(&self, recipe: &Recipe, name: &str) -> Release {
        recipe.build_blocking(&self.root.path().join(name))
    }

    /// Starts the supervisor if necessary, and waits until the database is healthy.
    pub async fn start(&self) -> RunningProcess {
        self.manager.ensure_supervisor().await.unwrap();
        self.node.wait_healthy().await;
        self.running().await
    }

    pub async fn running(&self) -> RunningProcess {
        let running = RunningProcess::find(&*self.manager, &self.digests).await;
        running.unwrap().expect("the database is not running")
    }

    pub async fn status(&self) -> SupervisorStatus {
        self.manager.status().await.unwrap()
    }

    /// Waits until the supervisor's status satisfies `predicate`, and returns its latest status.
    pub async fn wait_status(
        &self,
        description: &str,
        predicate: impl Fn(&SupervisorStatus) -> bool,
    ) -> SupervisorStatus {
        wait_until(NODE_TIMEOUT, description, async || {
            self.manager
                .status()
                .await
                .is_ok_and(|status| predicate(&status))
        })
        .await;
        self.status().await
    }

    /// Waits until another process has replaced `previous`.
    pub async fn wait_for_restart(&self, previous: &RunningProcess) -> SupervisorStatus {
        let is_new =
            |status: &SupervisorStatus| status.database.is_some_and(|it| it != previous.identity);
        self.wait_status("the database has restarted", is_new).await
    }

    /// Starts the installed binary, as a plan does after its stop.
    pub async fn start_installed(&self) -> ProcessIdentity {
        let digest = self.installed_digest();
        self.manager.start(digest, CONFIGURED).await.unwrap()
    }

    pub fn installed_digest(&self) -> Digest {
        Digest::of(&fs::read(&self.settings.install_path).unwrap())
    }

    /// Spawns a process that starts the supervisor as the daemon does, and then waits to be killed.
    pub async fn start_as_daemon(&self) -> tokio::process::Child {
        let port = self.node.port.number;
        let mut command = tokio::process::Command::new(std::env::current_exe().unwrap());
        command
            .args(body_arguments("test_host::daemon_body"))
            .env(
                DAEMON_ENV,
                format!(
                    "{port}:{}",
                    settings_path(&self.settings.data_dir).display()
                ),
            )
            .stdout(std::process::Stdio::null())
            .kill_on_drop(true);
        let child = command.spawn().unwrap();
        self.wait_status("the supervisor that the daemon started responds", |_| true)
            .await;
        child
    }
}

impl Drop for TestHost {
    fn drop(&mut self) {
        // Use blocking I/O, because the runtime may already be gone if the test failed.
        if let Some(status) = query_status(&self.settings.data_dir) {
            kill(status.supervisor_pid);
            if let Some(process) = status.database {
                kill(process.pid);
            }
        }
    }
}

/// Sends SIGKILL to a process. Does nothing if it has already exited.
pub fn kill(pid: u32) {
    let pid = Pid::from_raw(pid as i32).expect("a pid is positive");
    let _ = kill_process(pid, Signal::KILL);
}

/// Requests the supervisor's status over its socket, with blocking I/O.
fn query_status(data_dir: &Path) -> Option<SupervisorStatus> {
    let mut stream = UnixStream::connect(data_dir.join("supervisor.sock")).ok()?;
    stream.set_read_timeout(Some(Duration::from_secs(5))).ok()?;
    stream.write_all(b"{\"verb\":\"status\"}\n").ok()?;
    let mut line = String::new();
    BufReader::new(stream).read_line(&mut line).ok()?;
    let reply: SupervisorReply = serde_json::from_str(&line).ok()?;
    Some(reply.status)
}

pub async fn wait_for_supervisor_exit(pid: u32) {
    let is_gone = async || proc::start_ticks(pid).is_none();
    wait_until(NODE_TIMEOUT, "the supervisor is gone", is_gone).await;
}

/// Returns an adapter for the node `n1`, without TLS or a login.
pub fn aegis_adapter(address: &str, timeout: Duration) -> Arc<Adapter> {
    let settings = aegis::AegisSettings {
        address: address.to_owned(),
        node_id: "n1".to_owned(),
        timeout,
        ca_file: None,
        tls_name: None,
        rejoin_evidence: RejoinEvidence::LocalHealth,
        advertised: None,
    };
    Arc::new(Adapter::Aegis(Aegis::new(settings, None).unwrap()))
}

fn settings_path(data_dir: &Path) -> PathBuf {
    data_dir.join("settings.json")
}

/// Returns the arguments that make a copy of this test binary run only the named ignored test.
fn body_arguments(name: &str) -> [&str; 4] {
    ["--exact", name, "--ignored", "--nocapture"]
}

/// Builds a process manager that runs this test binary as the supervisor.
fn manager(settings: &SupervisorSettings, port: u16) -> BuiltinManager {
    manager_with_binary(&std::env::current_exe().unwrap(), settings, port)
}

/// Builds a process manager that runs `program`, a copy of this test binary, as the supervisor.
/// `/usr/bin/env` sets `SUPERVISOR_ENV` and then execs `program`, so there is no intermediate
/// process.
pub fn manager_with_binary(
    program: &Path,
    settings: &SupervisorSettings,
    port: u16,
) -> BuiltinManager {
    let path = settings_path(&settings.data_dir);
    let mut command: Vec<OsString> = vec![
        "/usr/bin/env".into(),
        format!("{SUPERVISOR_ENV}={}", path.display()).into(),
        program.into(),
    ];
    command.extend(body_arguments("test_host::supervisor_body").map(OsString::from));
    BuiltinManager::new(settings.clone(), port, vec![command])
}

fn read_settings(path: &str) -> SupervisorSettings {
    serde_json::from_slice(&fs::read(path).unwrap()).unwrap()
}

#[tokio::test]
#[ignore = "a copy of this test runs it as the supervisor process"]
async fn supervisor_body() {
    if let Ok(path) = std::env::var(SUPERVISOR_ENV) {
        let settings = read_settings(&path);
        let reload_settings = move || Ok(read_settings(&path));
        let load_adapter = || Err(anyhow::anyhow!("this host has no configuration file"));
        run_supervisor(settings, Arc::new(reload_settings), Arc::new(load_adapter))
            .await
            .unwrap();
    }
}

#[tokio::test]
#[ignore = "a copy of this test runs it as a daemon that will be killed"]
async fn daemon_body() {
    let Ok(port_and_path) = std::env::var(DAEMON_ENV) else {
        return;
    };
    let (port, path) = port_and_path.split_once(':').unwrap();
    let manager = manager(&read_settings(path), port.parse().unwrap());
    manager.ensure_supervisor().await.unwrap();
    std::future::pending::<()>().await;
}

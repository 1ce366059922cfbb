//! One host of a test cluster: its directory, ports, configuration file and `aegis-updates` daemon
//! process. The daemon manages the database, so nothing here starts or stops one.

use std::collections::BTreeMap;
use std::fs;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Output, Stdio};

use aegis_updates_host_release::FetchConfig;
use aegis_updates_model::base::duration::Millis;
use aegis_updates_server::config;
use rustix::process::{Pid, Signal, kill_process};
use tokio::process::{Child, Command};

use super::super::error::Error;
use super::super::ports::Port;
use super::super::support::daemon;
use super::super::timings::Timings;
use super::super::{backend, observer};

/// The glibc allocator settings that the service definitions in `deploy/` use, so that test daemons
/// use memory as deployed ones do.
const ALLOCATOR: [(&str, &str); 3] = [
    ("MALLOC_ARENA_MAX", "2"),
    ("MALLOC_MMAP_THRESHOLD_", "131072"),
    ("MALLOC_TRIM_THRESHOLD_", "131072"),
];

/// A host's ports, leased until it is dropped. They are on loopback unless the host was moved.
#[derive(Debug)]
pub struct Ports {
    pub api: Port,
    /// For Raft and other traffic between daemons.
    pub members: Port,
    /// For `/ready` and `/metrics`.
    pub probes: Port,
    /// For HAProxy's agent check.
    pub agent_check: Port,
    pub database: Port,
}

/// A simulated machine that runs one daemon and one database.
#[derive(Debug)]
pub struct Host {
    pub name: String,
    pub directory: PathBuf,
    pub ports: Ports,
    /// The address that other members connect to, if a proxy is in front of this one.
    pub advertised: Option<String>,
    /// The symlink to the current release directory, for a database that consists of several files.
    pub release_link: Option<PathBuf>,
    /// The `[database]` table, if the database is not Aegis or its stand-in.
    pub database: Option<config::Database>,
    /// A command prefix for the host's processes, for example to enter a network namespace. May be
    /// empty.
    wrapper: Vec<String>,
    daemon: Option<Child>,
    /// How many times the daemon has been started.
    pub daemon_starts: u32,
}

impl Host {
    pub fn new(root: &Path, name: &str) -> Result<Self, Error> {
        let directory = root.join(name);
        fs::create_dir_all(&directory)
            .map_err(Error::io("create the directory", directory.display()))?;
        let lease = || Port::lease().map_err(Error::io("find a port for", name));
        Ok(Self {
            name: name.to_owned(),
            ports: Ports {
                api: lease()?,
                members: lease()?,
                probes: lease()?,
                agent_check: lease()?,
                database: lease()?,
            },
            directory,
            advertised: None,
            release_link: None,
            database: None,
            wrapper: Vec::new(),
            daemon: None,
            daemon_starts: 0,
        })
    }

    /// Moves the host from loopback to `address`. Call this before `configure`.
    ///
    /// `wrapper` is a command prefix that runs a process in the network namespace that owns the
    /// address.
    pub fn move_to(&mut self, address: Ipv4Addr, wrapper: Vec<String>) {
        let ports = &mut self.ports;
        for port in [
            &mut ports.api,
            &mut ports.members,
            &mut ports.probes,
            &mut ports.agent_check,
            &mut ports.database,
        ] {
            port.ip = address;
        }
        self.wrapper = wrapper;
    }

    pub fn install_path(&self) -> PathBuf {
        match &self.release_link {
            Some(link) => link.join("bin/database"),
            None => self.directory.join("database"),
        }
    }

    pub fn database_dir(&self) -> PathBuf {
        self.directory.join("database-data")
    }

    pub fn config_path(&self) -> PathBuf {
        self.directory.join("config.toml")
    }

    pub fn daemon_log(&self) -> PathBuf {
        self.directory.join("daemon.log")
    }

    /// Returns the addresses that the balancer uses for this host.
    pub fn backend(&self) -> backend::Address {
        backend::Address {
            name: self.name.clone(),
            database: self.ports.database.address(),
            readiness_endpoint: self.ports.probes.address(),
        }
    }

    /// Returns what the observer needs to watch this host's database.
    pub fn observer_target(&self) -> observer::Database {
        observer::Database {
            name: self.name.clone(),
            data_dir: self.database_dir(),
            address: self.ports.database.address(),
        }
    }

    /// Writes the daemon's configuration file. `peers` are the other databases, and `url_allow` is
    /// the download server's URL.
    pub fn configure(
        &self,
        timings: &Timings,
        peers: &[String],
        url_allow: &str,
    ) -> Result<(), Error> {
        let text = toml::to_string(&self.config(timings, peers, url_allow)?).map_err(|why| {
            Error(format!(
                "failed to serialize the configuration as TOML: {why}"
            ))
        })?;
        let path = self.config_path();
        fs::write(&path, text).map_err(Error::io("write", path.display()))
    }

    fn config(
        &self,
        timings: &Timings,
        peers: &[String],
        url_allow: &str,
    ) -> Result<config::Config, Error> {
        let data_dir = self.directory.join("updater");
        let name = self.name.parse();
        Ok(config::Config {
            node: config::Node {
                name: name.map_err(|why| Error(format!("invalid host name: {why}")))?,
                zone: None,
                // Do not join as observe-only, so that the daemon manages its database from the
                // start.
                joins_watched: false,
                control_socket: self.directory.join("control.sock"),
                data_dir,
            },
            cluster: config::Cluster {
                name: "demo".to_owned(),
                quorum_loss_grace: timings.quorum_loss_grace,
                url_allow: vec![url_allow.to_owned()],
                ..config::Cluster::default()
            },
            listen: config::Listen {
                api: self.ports.api.socket(),
                members: self.ports.members.socket(),
                probes: self.ports.probes.socket(),
                agent_check: self.ports.agent_check.socket(),
                members_advertised: self.advertised.clone(),
                insecure_plaintext: !self.ports.api.ip.is_loopback(),
                ..config::Listen::default()
            },
            tls: None,
            raft: config::Raft {
                heartbeat: Some(timings.heartbeat),
                election_min: Some(timings.election_min),
                election_max: Some(timings.election_max),
                ..config::Raft::default()
            },
            timeouts: config::Timeouts::default(),
            database: self
                .database
                .clone()
                .unwrap_or_else(|| self.aegis_database(timings, peers)),
            origins: FetchConfig {
                // How often the leader polls the release repository.
                look_every: Some(timings.release_poll_interval),
                ..FetchConfig::default()
            },
            checks: Default::default(),
            hooks: Default::default(),
            notify: Default::default(),
            log: config::Log::default(),
        })
    }

    /// Returns the `database` section of the configuration, for the reference node.
    fn aegis_database(&self, timings: &Timings, peers: &[String]) -> config::Database {
        let heartbeat_ms = timings.database_heartbeat.0.to_string();
        config::Database {
            adapter: config::database::Adapter::Aegis,
            address: format!("http://{}", self.ports.database.address()),
            address_advertised: None,
            manager: None,
            unit: None,
            pm2_home: None,
            ecosystem_file: None,
            ecosystem_env: None,
            export_at_shutdown: None,
            commands: None,
            node_id: None,
            install_path: self.install_path(),
            release_link: self.release_link.clone(),
            shared_path: None,
            arguments: [
                "--host",
                &self.ports.database.ip.to_string(),
                "--port",
                &self.ports.database.number.to_string(),
                "--data-dir",
                &self.database_dir().to_string_lossy(),
                "--node-id",
                &self.name,
                "--peers",
                &peers.join(","),
            ]
            .map(str::to_owned)
            .to_vec(),
            environment: BTreeMap::from([
                ("REFERENCE_JOIN_MS".to_owned(), heartbeat_ms.clone()),
                ("REFERENCE_HEARTBEAT_MS".to_owned(), heartbeat_ms),
            ]),
            environment_file: None,
            working_dir: None,
            data_dir: None,
            user: None,
            open_files: None,
            log: self.directory.join("database.log"),
            credentials_file: None,
            carry_secrets: None,
            clients_wait: None,
            stop_signal: None,
            ca_file: None,
            tls_name: None,
            timeout: Millis::seconds(2),
            rejoin_evidence: config::database::RejoinEvidence::Peers,
            ignore_statements: false,
            inventory: BTreeMap::new(),
            http: None,
        }
    }

    /// Starts the daemon and appends its output to its log file.
    pub fn start(&mut self, command: Command) -> Result<(), Error> {
        let mut command = self.wrap(command);
        daemon::serve_with_log(command.as_std_mut(), &self.directory)
            .map_err(Error::io("open", self.daemon_log().display()))?;
        let child = command
            .envs(ALLOCATOR)
            .current_dir(&self.directory)
            // A separate process group keeps Ctrl-C from reaching the daemon. The test program
            // handles the signal and cleans up.
            .process_group(0)
            .spawn()
            .map_err(Error::io("start the daemon on", &self.name))?;
        self.daemon = Some(child);
        self.daemon_starts += 1;
        Ok(())
    }

    /// Runs a CLI command on this host and waits for it to exit.
    pub async fn run(&self, command: Command, arguments: &[&str]) -> Result<Output, Error> {
        let mut command = self.wrap(command);
        command
            .args(arguments)
            .current_dir(&self.directory)
            .stdin(Stdio::null())
            .output()
            .await
            .map_err(Error::io("run the CLI for", &self.name))
    }

    /// Runs `cluster init`, with JSON output.
    pub async fn init(&self, command: Command) -> Result<Output, Error> {
        self.run_with_config(command, &["cluster", "init"]).await
    }

    /// Runs `cluster join`, with JSON output. The token is passed in a file, because secrets never
    /// go on a command line.
    pub async fn join(&self, command: Command, token: &str) -> Result<Output, Error> {
        let file = self.directory.join("join-token");
        fs::write(&file, token).map_err(Error::io("write", file.display()))?;
        let file = file.to_string_lossy();
        let join = ["cluster", "join", "--join-token-file", &file];
        self.run_with_config(command, &join).await
    }

    async fn run_with_config(&self, command: Command, words: &[&str]) -> Result<Output, Error> {
        let config = self.config_path();
        let flags = ["--config", &config.to_string_lossy(), "-o", "json"];
        self.run(command, &[words, &flags].concat()).await
    }

    /// Replaces text in the configuration file. The daemon is not restarted.
    pub fn edit_config(&self, from: &str, to: &str) {
        let text = fs::read_to_string(self.config_path()).unwrap();
        fs::write(self.config_path(), text.replace(from, to)).unwrap();
    }

    /// Prefixes `command` with the host's wrapper, if it has one.
    fn wrap(&self, command: Command) -> Command {
        let Some((first, rest)) = self.wrapper.split_first() else {
            return command;
        };
        let command = command.as_std();
        let mut wrapped = Command::new(first);
        wrapped
            .args(rest)
            .arg(command.get_program())
            .args(command.get_args());
        for (name, value) in command.get_envs() {
            match value {
                Some(value) => wrapped.env(name, value),
                None => wrapped.env_remove(name),
            };
        }
        wrapped
    }

    pub fn daemon_pid(&self) -> Option<u32> {
        self.daemon.as_ref().and_then(Child::id)
    }

    /// Sends SIGKILL to the daemon only. Its database and supervisor keep running.
    pub async fn kill(&mut self) -> Result<(), Error> {
        match self.daemon.take() {
            Some(mut child) => child
                .kill()
                .await
                .map_err(Error::io("kill the daemon on", &self.name)),
            None => Err(Error(format!("no daemon is running on {}", self.name))),
        }
    }

    /// Sends SIGTERM to the daemon only, as an operator would, and waits for it to exit.
    pub async fn stop(&mut self) -> Result<ExitStatus, Error> {
        let child = self.daemon.take();
        let mut child =
            child.ok_or_else(|| Error(format!("no daemon is running on {}", self.name)))?;
        let pid = child.id().and_then(|pid| i32::try_from(pid).ok());
        if let Some(pid) = pid.and_then(Pid::from_raw) {
            // The process may have exited already.
            let _ = kill_process(pid, Signal::TERM);
        }
        let exit_status = child.wait().await;
        exit_status.map_err(Error::io("wait for the daemon on", &self.name))
    }

    /// Returns an error message if the daemon has exited unexpectedly.
    pub fn unexpected_exit(&mut self) -> Option<String> {
        let status = self.daemon.as_mut()?.try_wait().ok()??;
        Some(format!(
            "the daemon on {} exited unexpectedly ({status}); log: {}",
            self.name,
            self.daemon_log().display()
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn moved_host_uses_its_address_and_wrapper() {
        let root = tempfile::tempdir().unwrap();
        let mut host = Host::new(root.path(), "n1").unwrap();
        let address = Ipv4Addr::new(198, 18, 0, 1);
        host.move_to(address, ["env", "LED=there"].map(str::to_owned).to_vec());
        let mut command = Command::new("sh");
        command.env("KEPT", "too");
        let output = host.run(command, &["-c", "echo $LED $KEPT"]).await.unwrap();
        assert_eq!(String::from_utf8_lossy(&output.stdout), "there too\n");
        let config = host.config(&Timings::DEMO, &[], "http://127.0.0.1/");
        let config = config.unwrap();
        assert_eq!(config.listen.members.ip(), address);
        assert!(config.listen.insecure_plaintext);
        assert!(config.database.arguments.contains(&address.to_string()));
    }
}

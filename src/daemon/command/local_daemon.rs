//! A daemon of this host that systemd runs, and requests to its cluster.

use std::path::{Path, PathBuf};
use std::time::Duration;

use aegis_updates_api::client::{self, Client, ClientSettings, Endpoint};
use aegis_updates_api::summary::Summary;
use aegis_updates_cli::Exit;
use aegis_updates_cli::exit::Failure;
use aegis_updates_server::config::Config;
use aegis_updates_server::doctor::is_daemon_running;
use aegis_updates_server::{DaemonUnit, Identity};
use tokio::time::{Instant, sleep};

use super::{fail, read_valid_config};

/// How long each step waits for the daemons.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(250);

pub(crate) const REPEAT: &str = "Correct that, and repeat the command";
pub(crate) const NO_UNITS: &str = "`--set-up` needs systemd and the units aegis-updates.service and aegis-updates@.service. \
    Nothing was changed. Install the package or the tarball, or run `aegis-updates adopt` for the manual steps";

/// A configured daemon, which need not be running.
pub(crate) struct Daemon {
    pub path: PathBuf,
    pub config: Config,
    pub unit: DaemonUnit,
    /// The cluster that it belonged to before this run.
    pub cluster: Option<String>,
}

impl Daemon {
    pub(crate) fn load(path: &Path) -> Result<Self, Exit> {
        let config = read_valid_config(path).ok_or(Exit::Configuration)?;
        let identity = Identity::load(&config.node.data_dir, &config.node.name)
            .map_err(|error| fail(Exit::Storage, error))?;
        Ok(Self {
            path: path.to_owned(),
            config,
            unit: DaemonUnit::for_config(path).ok_or_else(|| fail(Exit::Refused, NO_UNITS))?,
            cluster: identity.map(|identity| identity.cluster),
        })
    }

    /// Enables and starts the unit. Returns whether that was necessary.
    pub(crate) fn start(&self) -> Result<bool, Exit> {
        // A daemon that runs without the unit has another process manager.
        if is_daemon_running(&self.config) && (self.unit.is_enabled() || !self.unit.is_active()) {
            return Ok(false);
        }
        let name = self.unit.name();
        if !self.unit.enable_and_start() {
            let message = format!(
                "failed to start {name}; `systemctl status {name}` shows the cause. {REPEAT}"
            );
            return Err(fail(Exit::Unavailable, message));
        }
        Ok(true)
    }
}

/// Returns a client of one daemon. It ignores the operator's context, which can name another cluster.
pub(crate) fn connect(config: &Config) -> Result<Client, Exit> {
    let settings = ClientSettings {
        endpoints: vec![Endpoint::ControlSocket(config.node.control_socket.clone())],
        timeout: TIMEOUT,
        ..ClientSettings::default()
    };
    Client::new(settings).map_err(report)
}

/// Returns the first summary that satisfies `is_done`, or the last one after `limit`.
pub(crate) async fn poll(
    client: &Client,
    limit: Duration,
    is_done: impl Fn(&Summary) -> bool,
) -> Result<Summary, Exit> {
    let deadline = Instant::now() + limit;
    loop {
        let summary = client.summary().await;
        if summary.as_ref().is_ok_and(&is_done) || Instant::now() >= deadline {
            return summary.map_err(report);
        }
        sleep(POLL_INTERVAL).await;
    }
}

pub(crate) fn report(error: client::Error) -> Exit {
    Failure::Client(error).report()
}

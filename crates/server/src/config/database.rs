//! The `[database]` table: how the daemon reaches, starts and manages the local database. These
//! settings come only from the host's configuration file and cannot be changed through the API.

use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;

use aegis_updates_host_database::aegis::CommandLine;
pub use aegis_updates_host_database::http::{
    Capacity, Condition, Endpoint, HttpSettings as Http, MemberPointers, MinFollowers, RestartGuard,
};
pub use aegis_updates_host_database::{Counter, Listing};
pub use aegis_updates_host_managers::StopSignal;
use aegis_updates_host_managers::pm2::EcosystemFile;
pub use aegis_updates_host_os::launch_argument as argument;
use aegis_updates_host_os::{Install, files};
use aegis_updates_model::base::address::redact_url;
use aegis_updates_model::base::duration::Millis;
use serde::{Deserialize, Serialize};

/// Replaces secret values in displayed configuration.
const HIDDEN: &str = "(hidden)";

/// The settings of the local database. `Debug` omits most fields, because the environment can hold
/// secrets.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Database {
    #[serde(default)]
    pub adapter: Adapter,
    /// The URL at which this daemon reaches the database, as `http://host:port` or `tcp://host:port`.
    pub address: String,
    /// The URL that other hosts use, if it differs from `address`.
    pub address_advertised: Option<String>,
    /// The process manager that starts the database and restarts it after a crash. Defaults to the
    /// one that currently runs it, or to the built-in supervisor if there is none.
    pub manager: Option<Manager>,
    /// The name of the systemd unit or PM2 process.
    pub unit: Option<String>,
    /// The `PM2_HOME` directory. Defaults to that of the PM2 daemon that runs the database, or to
    /// `~/.pm2` of the database's user.
    pub pm2_home: Option<PathBuf>,
    /// The PM2 ecosystem file that declares the database. Plans apply its edits.
    pub ecosystem_file: Option<PathBuf>,
    /// The `NAME` of `pm2 start --env NAME`. Empty if that flag is not used.
    pub ecosystem_env: Option<String>,
    /// Required with `manager = "command"`.
    pub commands: Option<Commands>,
    /// The signal that stops the database. Defaults to SIGTERM.
    pub stop_signal: Option<StopSignal>,
    /// The database's `--node-id`. Defaults to the node's name.
    pub node_id: Option<String>,
    /// The path of the database's binary, which an update replaces.
    pub install_path: PathBuf,
    /// The symbolic link that selects the installed release, which an update replaces. It is either
    /// `install_path` itself or a parent of it. If the linked directory has other files, releases
    /// must be archives.
    pub release_link: Option<PathBuf>,
    /// The binary that the database shared with other nodes when it was adopted. The node's first
    /// update moves it to `install_path`, and never changes this file.
    pub shared_path: Option<PathBuf>,
    /// The database's arguments, without the program name.
    #[serde(default)]
    pub arguments: Vec<String>,
    /// The database's environment. Nothing is inherited from the daemon.
    #[serde(default)]
    pub environment: BTreeMap<String, String>,
    /// A file of `NAME=value` lines that adds secrets to the environment.
    pub environment_file: Option<PathBuf>,
    /// The database's working directory. Defaults to the directory that contains `release_link` if
    /// that is set, and `install_path` otherwise.
    pub working_dir: Option<PathBuf>,
    /// The database's data directory. Defaults to the `--data-dir` or `-d` value in `arguments`.
    pub data_dir: Option<PathBuf>,
    /// The user to run the database as, with all of that user's groups. Defaults to the daemon's
    /// user.
    pub user: Option<String>,
    /// The limit on open files and connections. Defaults to the daemon's hard limit.
    pub open_files: Option<u64>,
    #[serde(default = "default_log")]
    pub log: PathBuf,
    /// A file with the user name and password for the database's API, on two lines.
    pub credentials_file: Option<PathBuf>,
    /// Whether Aegis's secrets and shield settings are carried across a restart. Defaults to true.
    pub carry_secrets: Option<bool>,
    /// Whether they are also exported when systemd stops the database. Defaults to true.
    pub export_at_shutdown: Option<bool>,
    /// Whether new requests to Aegis wait during a planned restart. Defaults to true.
    pub clients_wait: Option<bool>,
    /// The certificate to trust if the database serves HTTPS: either its own or its CA's.
    pub ca_file: Option<PathBuf>,
    /// The name in the database's certificate, if it differs from the host in `address`.
    pub tls_name: Option<String>,
    /// The timeout for requests to the database.
    #[serde(default = "default_timeout")]
    pub timeout: Millis,
    #[serde(default)]
    pub rejoin_evidence: RejoinEvidence,
    /// Turns off the comparison of clients' failing statements before and after an update.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub ignore_statements: bool,
    /// Aegis's data models that are not built in, by name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub inventory: BTreeMap<String, Counter>,
    /// The endpoints for `adapter = "http"`.
    pub http: Option<Http>,
}

/// The protocol for talking to the database: Aegis's API, or the endpoints in `[database.http]`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Adapter {
    #[default]
    Aegis,
    Http,
}

/// The process manager that runs the database.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Manager {
    /// The built-in supervisor, which starts the database with the settings in this table.
    Own,
    Systemd,
    Pm2,
    /// The commands in `[database.commands]`.
    Command,
}

/// The commands for `manager = "command"`, each a program followed by its arguments.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Commands {
    pub start: Vec<String>,
    /// Must exit with 0 while the manager keeps the database running, and with 3 if an operator
    /// stopped it.
    pub status: Vec<String>,
}

/// Which databases must confirm that a restarted node has rejoined.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RejoinEvidence {
    /// The other nodes' databases.
    #[default]
    Peers,
    /// Only the node's own database. This is weaker, and is meant for setups in which the peers
    /// cannot be queried.
    #[serde(rename = "self")]
    Own,
}

impl Database {
    pub(crate) fn exports_at_shutdown(&self) -> bool {
        self.adapter == Adapter::Aegis
            && self.export_at_shutdown != Some(false)
            && self.carry_secrets != Some(false)
    }

    /// `config` is the path of this configuration.
    pub(crate) fn ecosystem(&self, config: &std::path::Path) -> Option<EcosystemFile> {
        Some(EcosystemFile::new(
            self.ecosystem_file.clone()?,
            self.ecosystem_env.clone(),
            config,
        ))
    }

    /// Returns the URL that other hosts use to reach the database.
    pub fn told_address(&self) -> &str {
        self.address_advertised.as_deref().unwrap_or(&self.address)
    }

    /// Returns where the binary is installed and which path an update replaces.
    pub fn install(&self) -> Install {
        Install::new(self.install_path.clone(), self.release_link.clone())
            .with_shared(self.shared_path.clone())
    }

    /// Returns the database's data directory, if `data_dir` or `arguments` specifies one.
    pub fn data(&self) -> Option<PathBuf> {
        let from_arguments = || CommandLine::parse(&self.arguments).data_dir;
        let directory = self.data_dir.clone().or_else(from_arguments)?;
        Some(self.works_in().join(directory))
    }

    /// Returns the database's working directory. The default is outside the release directory, so
    /// files written there survive an update.
    pub fn works_in(&self) -> PathBuf {
        let install_parent = || files::parent(self.install().swap_path()).to_owned();
        self.working_dir.clone().unwrap_or_else(install_parent)
    }

    /// Redacts environment values, request bodies and the secrets in URLs. Variable names stay visible.
    pub fn hide_secrets(&mut self) {
        for value in self.environment.values_mut() {
            HIDDEN.clone_into(value);
        }
        let Some(http) = &mut self.http else {
            return;
        };
        for counter in http.inventory.values_mut() {
            counter.url = redact_url(&counter.url);
            counter.item_url = counter.item_url.as_deref().map(redact_url);
        }
        for endpoint in http.endpoints_mut() {
            endpoint.url = redact_url(&endpoint.url);
            if endpoint.command.len() > 1 {
                endpoint.command.splice(1.., [HIDDEN.to_owned()]);
            }
            endpoint.body = endpoint.body.take().map(|_| HIDDEN.to_owned());
        }
    }
}

impl fmt::Debug for Database {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Database")
            .field("install_path", &self.install_path)
            .finish_non_exhaustive()
    }
}

fn default_log() -> PathBuf {
    PathBuf::from("/var/log/aegis-updates/database.log")
}

const fn default_timeout() -> Millis {
    Millis::seconds(2)
}

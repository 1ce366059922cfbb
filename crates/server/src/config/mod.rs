//! The daemon's TOML configuration file: its keys, defaults and validation.
//!
//! This module and `database` define the types. `load` parses the file and applies overrides from
//! environment variables, `migration` converts older files, `defaults` fills in the defaults that
//! depend on other keys, and `check` validates the result. The `aegis-updates config` command is in
//! the root crate, in `src/config/command.rs`.
//!
//! `example.toml` documents every key and is the source of the configuration reference, so a new
//! key must be added there too.

pub mod check;
pub mod database;
pub mod defaults;
pub mod environment;
pub mod example;
pub mod load;
mod merged;
mod migration;
#[cfg(test)]
mod tests;

use std::net::SocketAddr;
use std::path::PathBuf;

use aegis_updates_host::{Checks, Hooks};
use aegis_updates_host_release::FetchConfig;
use aegis_updates_model::base::duration::Millis;
use aegis_updates_model::base::ids::NodeName;
use aegis_updates_model::base::limits::{QUORUM_LOSS_GRACE, VOTERS_MAX};
pub use check::Problem;
pub use database::Database;
use serde::{Deserialize, Serialize};

use crate::control::notifier::NotifyConfig;

/// The path of the configuration file if `--config` is not given.
pub const DEFAULT_PATH: &str = "/etc/aegis-updates/config.toml";

/// The contents of the configuration file.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Config {
    pub node: Node,
    #[serde(default)]
    pub cluster: Cluster,
    #[serde(default)]
    pub listen: Listen,
    #[serde(default)]
    pub tls: Option<Tls>,
    #[serde(default)]
    pub raft: Raft,
    #[serde(default)]
    pub timeouts: Timeouts,
    pub database: Database,
    /// How this host connects to the servers that releases are downloaded from.
    #[serde(default)]
    pub origins: FetchConfig,
    /// Checks that must pass before a new release is accepted on this host.
    #[serde(default)]
    pub checks: Checks,
    #[serde(default)]
    pub hooks: Hooks,
    #[serde(default)]
    pub notify: NotifyConfig,
    #[serde(default)]
    pub log: Log,
}

/// The `[node]` table: this node's identity and local paths.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Node {
    pub name: NodeName,
    pub zone: Option<String>,
    /// Joins the cluster as observe-only: the daemon monitors the database, but does not change it
    /// until `node arm` is run. `adopt` sets this.
    #[serde(default)]
    pub joins_watched: bool,
    /// The daemon's directory, created with mode 0700. It contains `raft`, `ledger`, `artifacts`,
    /// `backups` and `tls`, and may also hold the operator's files.
    #[serde(default = "default_data_dir")]
    pub data_dir: PathBuf,
    #[serde(default = "default_control_socket")]
    pub control_socket: PathBuf,
}

/// The `[cluster]` table: settings that all members share. Only `cluster init` reads them. After
/// that they are part of the replicated state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Cluster {
    pub name: String,
    /// How long a loss of quorum is tolerated. It must be at least three times the longest
    /// election.
    pub quorum_loss_grace: Millis,
    /// The origins from which artifacts may be downloaded. Each is a directory URL, or a whole
    /// scheme such as `https://`.
    pub url_allow: Vec<String>,
    /// The URL from which `roll VERSION` downloads a release, with a `{version}` placeholder. A
    /// checksum file must be in the same directory.
    pub release_source: Option<String>,
    pub max_voters: usize,
}

/// The `[listen]` table: the addresses that the daemon binds and advertises.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Listen {
    /// The HTTP API and the web page.
    pub api: SocketAddr,
    /// Raft and other requests from members.
    pub members: SocketAddr,
    /// The HTTP health probes.
    pub probes: SocketAddr,
    /// The load balancer's agent check.
    pub agent_check: SocketAddr,
    /// The address that other members connect to, if it differs from `members`.
    pub members_advertised: Option<String>,
    /// The URL that clients connect to, as `https://host:port`, if it differs from `api`.
    pub api_advertised: Option<String>,
    /// Additional host names under which browsers may open the web page without TLS, such as that
    /// of a reverse proxy.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub page_names: Vec<String>,
    /// Allows the API to listen on a non-loopback address without TLS. `cluster show` reports this.
    pub insecure_plaintext: bool,
}

/// The `[tls]` table: the PEM files of the API listener. Both default to this member's own, which
/// the cluster's CA has issued.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Tls {
    pub certificate: PathBuf,
    pub key: PathBuf,
}

/// The `[raft]` table: heartbeat and election timing.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Raft {
    pub profile: Profile,
    /// Overrides the profile's value, as do `election_min` and `election_max`.
    pub heartbeat: Option<Millis>,
    pub election_min: Option<Millis>,
    pub election_max: Option<Millis>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Profile {
    /// Members in one zone: heartbeat 200 ms, election 500 ms–1 s.
    #[default]
    Lan,
    /// Members in several zones: heartbeat 250 ms, election 1–2 s.
    Wan,
}

/// The `[timeouts]` table: how long a read or a write of the cluster state may take.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Timeouts {
    pub read: Millis,
    pub write: Millis,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Log {
    /// A `tracing-subscriber` filter, such as `info` or `warn,openraft=debug`.
    pub filter: String,
    pub format: LogFormat,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LogFormat {
    /// Text on a terminal, and JSON otherwise.
    #[default]
    Auto,
    Text,
    Json,
}

// `Eq` cannot be derived, because the bounds in `checks` are floats. Equality is still reflexive
// unless a bound is `nan`.
impl Eq for Config {}

impl Config {
    /// Redacts secrets, so that the configuration can be displayed.
    pub fn hide_secrets(&mut self) {
        self.database.hide_secrets();
        self.origins.hide_secrets();
    }
}

impl Default for Cluster {
    fn default() -> Self {
        Self {
            name: "aegis".to_owned(),
            quorum_loss_grace: QUORUM_LOSS_GRACE,
            url_allow: vec!["upload://".to_owned()],
            release_source: None,
            max_voters: VOTERS_MAX,
        }
    }
}

impl Default for Listen {
    /// Binds only to loopback, because TLS is off by default. The ports avoid 9090, which the
    /// database uses.
    fn default() -> Self {
        let loopback = |port| SocketAddr::from(([127, 0, 0, 1], port));
        Self {
            api: loopback(7460),
            members: loopback(7461),
            probes: loopback(7462),
            agent_check: loopback(7463),
            members_advertised: None,
            api_advertised: None,
            page_names: Vec::new(),
            insecure_plaintext: false,
        }
    }
}

impl Default for Timeouts {
    fn default() -> Self {
        Self {
            read: Millis::seconds(2),
            write: Millis::seconds(2),
        }
    }
}

impl Default for Log {
    fn default() -> Self {
        Self {
            filter: "info".to_owned(),
            format: LogFormat::default(),
        }
    }
}

impl Raft {
    /// Returns the heartbeat interval and the minimum and maximum election timeouts.
    pub fn timing(&self) -> (Millis, Millis, Millis) {
        let (heartbeat, min, max) = match self.profile {
            Profile::Lan => (Millis(200), Millis(500), Millis(1_000)),
            Profile::Wan => (Millis(250), Millis(1_000), Millis(2_000)),
        };
        (
            self.heartbeat.unwrap_or(heartbeat),
            self.election_min.unwrap_or(min),
            self.election_max.unwrap_or(max),
        )
    }
}

impl Listen {
    /// Returns the address at which other members reach this one.
    pub fn members_address(&self) -> String {
        let from_listener = || self.members.to_string();
        self.members_advertised
            .clone()
            .unwrap_or_else(from_listener)
    }

    /// Returns the URL at which clients reach this member's API.
    pub fn api_address(&self, tls: bool) -> String {
        let scheme = if tls { "https" } else { "http" };
        let from_listener = || format!("{scheme}://{}", self.api);
        self.api_advertised.clone().unwrap_or_else(from_listener)
    }
}

fn default_data_dir() -> PathBuf {
    PathBuf::from("/var/lib/aegis-updates")
}

fn default_control_socket() -> PathBuf {
    PathBuf::from("/run/aegis-updates/control.sock")
}

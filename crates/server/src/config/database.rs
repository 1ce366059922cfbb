//! How the database on this host is reached, started and kept. Only the host's own file says it, never the API.

use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;

use aegis_updates_core::base::address::without_secrets;
use aegis_updates_core::base::duration::Millis;
pub use aegis_updates_host::adapter::http::Counter;
use aegis_updates_host::files;
use aegis_updates_host::install::Install;
pub use aegis_updates_host::process::launch::argument;
use serde::{Deserialize, Serialize};

const HIDDEN: &str = "(hidden)";

/// Its environment holds secrets, so it is not printed.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Database {
    #[serde(default)]
    pub adapter: Adapter,
    /// `http://host:port` by which this daemon reaches the database.
    pub address: String,
    /// What other hosts are told instead, where the two differ.
    pub address_advertised: Option<String>,
    /// Who starts the database, and starts it again after a crash. Absent: whoever does it now, and our own supervisor
    /// where nobody does.
    pub manager: Option<Manager>,
    /// The name under which that manager knows it: a unit of systemd, a process of PM2.
    pub unit: Option<String>,
    /// PM2's own directory; absent: that of the PM2 that runs the database, or `~/.pm2` of its user.
    pub pm2_home: Option<PathBuf>,
    /// For `manager = "command"`.
    pub commands: Option<Commands>,
    /// What the database was started with as `--node-id`; absent: the node's name.
    pub node_id: Option<String>,
    /// The program, which is swapped.
    pub install_path: PathBuf,
    /// Where a release has more files than the program: the symbolic link to their directory, above `install_path`. It is
    /// swapped then, and releases are archives.
    pub release_link: Option<PathBuf>,
    /// Without the program itself.
    #[serde(default)]
    pub arguments: Vec<String>,
    /// The whole environment of the database.
    #[serde(default)]
    pub environment: BTreeMap<String, String>,
    /// A file of `NAME=value` lines for secrets that belong into the environment.
    pub environment_file: Option<PathBuf>,
    /// Its working directory; absent: that in which the install path lies, or `release_link`.
    pub working_dir: Option<PathBuf>,
    /// Where it keeps its data; absent: as `arguments` say.
    pub data_dir: Option<PathBuf>,
    /// Started as this user with all its groups; absent: the daemon's own.
    pub user: Option<String>,
    /// How many files and connections it may have open; absent: as many as the daemon could.
    pub open_files: Option<u64>,
    #[serde(default = "default_log")]
    pub log: PathBuf,
    /// Two lines, user and password, for the database's own API.
    pub credentials_file: Option<PathBuf>,
    /// The certificate to trust where the database serves https: its own, or that of who signed it.
    pub ca_file: Option<PathBuf>,
    /// To what its certificate is made out, where that is not the host in `address`.
    pub tls_name: Option<String>,
    #[serde(default = "default_timeout")]
    pub timeout: Millis,
    #[serde(default)]
    pub rejoin_evidence: RejoinEvidence,
    /// The URLs of the adapter `http`.
    pub http: Option<Http>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Adapter {
    #[default]
    Aegis,
    Http,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Manager {
    /// A small supervisor of this program, with the settings below.
    Own,
    Systemd,
    Pm2,
    Command,
}

/// Programs with their arguments.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Commands {
    pub start: Vec<String>,
    /// Ends with 0 while its manager keeps the database up, with 3 when a person stopped it.
    pub status: Vec<String>,
}

/// Whose word proves that a node is back.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RejoinEvidence {
    #[default]
    Peers,
    /// The weaker one, for databases whose peers may not ask each other.
    #[serde(rename = "self")]
    Own,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Http {
    pub health: Endpoint,
    /// Where the version stands in the health answer (RFC 6901).
    #[serde(default = "default_pointer")]
    pub version_pointer: String,
    pub drain: Option<Endpoint>,
    pub undrain: Option<Endpoint>,
    /// Absent: stopping is the flush.
    pub flush: Option<Endpoint>,
    pub safe_to_stop: Option<Endpoint>,
    /// Has the database keep its clients' sessions for the process after it, for `--in-flight delegate`.
    pub delegate: Option<Endpoint>,
    /// Has it make a backup, for `--snapshot`; it answers when that is complete.
    pub backup: Option<Endpoint>,
    /// Arguments with which a new binary shows that it runs on this host.
    #[serde(default = "default_probe")]
    pub probe_arguments: Vec<String>,
    /// How to count each data model. Without it, data is not checked.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub inventory: BTreeMap<String, Counter>,
}

/// Its URL may hold a password, so it is not printed.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Endpoint {
    pub url: String,
    #[serde(default = "default_method")]
    pub method: String,
    #[serde(default = "default_statuses")]
    pub statuses: Vec<u16>,
}

impl Database {
    /// `http://host:port` as other hosts are told.
    pub fn told_address(&self) -> &str {
        self.address_advertised.as_deref().unwrap_or(&self.address)
    }

    pub fn install(&self) -> Install {
        Install::new(self.install_path.clone(), self.release_link.clone())
    }

    /// Where the database keeps its data, as far as anybody said.
    pub fn data(&self) -> Option<PathBuf> {
        let said = || argument(&self.arguments, &["--data-dir", "-d"]).map(PathBuf::from);
        let directory = self.data_dir.clone().or_else(said)?;
        Some(self.works_in().join(directory))
    }

    /// Its working directory. What it writes there stays when a release is swapped.
    pub fn works_in(&self) -> PathBuf {
        let beside = || files::parent(self.install().replaced()).to_owned();
        self.working_dir.clone().unwrap_or_else(beside)
    }

    /// Names are kept, and values that may be secret are not.
    pub fn hide_secrets(&mut self) {
        for value in self.environment.values_mut() {
            HIDDEN.clone_into(value);
        }
        let Some(http) = &mut self.http else {
            return;
        };
        for counter in http.inventory.values_mut() {
            counter.url = without_secrets(&counter.url);
        }
        let optional = [
            &mut http.drain,
            &mut http.undrain,
            &mut http.flush,
            &mut http.safe_to_stop,
            &mut http.delegate,
            &mut http.backup,
        ];
        for endpoint in optional.into_iter().flatten().chain([&mut http.health]) {
            endpoint.url = without_secrets(&endpoint.url);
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

impl fmt::Debug for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&without_secrets(&self.url))
    }
}

fn default_log() -> PathBuf {
    PathBuf::from("/var/log/aegis-updates/database.log")
}

const fn default_timeout() -> Millis {
    Millis::seconds(2)
}

fn default_pointer() -> String {
    "/version".to_owned()
}

fn default_probe() -> Vec<String> {
    vec!["--help".to_owned()]
}

fn default_method() -> String {
    "GET".to_owned()
}

fn default_statuses() -> Vec<u16> {
    vec![200]
}

//! Lists the daemons on this host, so that a client can choose a control socket.
//!
//! Membership is read from each daemon's files, not from its API, so that a stopped daemon counts
//! too. Otherwise, a request meant for a stopped cluster would go to another cluster on the host.

use std::io;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, anyhow};
use serde::Deserialize;

use crate::installation::install::Install;
use crate::storage::files;

pub const DEFAULT_SOCKET: &str = "/run/aegis-updates/control.sock";
const DEFAULT_DATA_DIR: &str = "/var/lib/aegis-updates";

/// A daemon that has joined a cluster. It need not be running.
pub struct Daemon {
    pub socket: PathBuf,
    pub identity: Identity,
    pub database: DatabasePaths,
}

/// The part of a daemon's `member.json` that identifies it.
#[derive(Deserialize)]
pub struct Identity {
    pub cluster: String,
    pub node: String,
}

/// The part of a daemon's configuration that locates its files.
#[derive(Deserialize)]
struct Config {
    node: Option<NodePaths>,
    #[serde(default)]
    database: DatabasePaths,
}

#[derive(Deserialize)]
struct NodePaths {
    data_dir: Option<PathBuf>,
    control_socket: Option<PathBuf>,
}

/// The keys of `[database]` that locate the database's files.
#[derive(Default, Deserialize)]
#[serde(default)]
pub struct DatabasePaths {
    pub install_path: PathBuf,
    pub shared_path: Option<PathBuf>,
    release_link: Option<PathBuf>,
    working_dir: Option<PathBuf>,
    data_dir: Option<PathBuf>,
    arguments: Vec<String>,
}

impl DatabasePaths {
    /// Returns the database's data directory, if `data_dir` or `arguments` specifies one.
    /// `find_in_arguments` returns the directory that the database's arguments name.
    pub fn data_dir(&self, find_in_arguments: fn(&[String]) -> Option<PathBuf>) -> Option<PathBuf> {
        let from_arguments = || find_in_arguments(&self.arguments);
        let directory = self.data_dir.clone().or_else(from_arguments)?;
        let install = Install::new(self.install_path.clone(), self.release_link.clone());
        let default = files::parent(install.swap_path());
        Some(
            self.working_dir
                .as_deref()
                .unwrap_or(default)
                .join(directory),
        )
    }
}

pub fn list_configs(directory: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
    entries
        .map(|entry| entry.path())
        .filter(|path| path.extension().is_some_and(|it| it == "toml"))
        .collect()
}

/// Returns `None` if the file configures no daemon, or if its daemon has not joined a cluster.
pub fn read_daemon(config: &Path, default_socket: &Path) -> anyhow::Result<Option<Daemon>> {
    let Some(text) = read_if_present(config)? else {
        return Ok(None);
    };
    // The parser's own error quotes the file, which can contain secrets.
    let malformed = |path: &Path| anyhow!("failed to parse {}", path.display());
    let Config {
        node: Some(node),
        database,
    } = toml::from_str(&text).map_err(|_| malformed(config))?
    else {
        return Ok(None);
    };
    let data_dir = node.data_dir.unwrap_or_else(|| DEFAULT_DATA_DIR.into());
    let member_file = data_dir.join("member.json");
    let Some(text) = read_if_present(&member_file)? else {
        return Ok(None);
    };
    Ok(Some(Daemon {
        socket: node.control_socket.unwrap_or_else(|| default_socket.into()),
        identity: serde_json::from_str(&text).map_err(|_| malformed(&member_file))?,
        database,
    }))
}

fn read_if_present(path: &Path) -> anyhow::Result<Option<String>> {
    match files::read_settings(path) {
        Ok(text) => Ok(Some(text)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error).with_context(|| format!("failed to read {}", path.display())),
    }
}

//! Parses Aegis's command line. No other module knows its flags.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

use aegis_updates_host_os::{Launch, launch_argument};

pub const DEFAULT_PORT: &str = "9090";
pub const AEGIS_PORT_FLAGS: [&str; 2] = ["--port", "-p"];
const DATA_DIR: [&str; 2] = ["--data-dir", "-d"];

/// Paths are relative to the database's working directory.
#[non_exhaustive]
pub struct CommandLine {
    /// Aegis ignores a host name, and an IPv6 address without brackets.
    pub host: Option<IpAddr>,
    pub port: Option<String>,
    pub data_dir: Option<PathBuf>,
    pub node_id: Option<String>,
    pub node_name: Option<String>,
    /// Each has the form `host:port`.
    pub peers: Vec<String>,
    pub uses_tls: bool,
    pub tls_certificate: Option<String>,
}

impl CommandLine {
    pub fn parse(arguments: &[String]) -> Self {
        let value = |flags: &[&str]| launch_argument(arguments, flags);
        let host = value(&["--host", "-H"]).and_then(|it| format!("{it}:0").parse().ok());
        let peers = value(&["--peers"]).unwrap_or_default();
        let peers = peers.split(',').map(str::trim).filter(|it| !it.is_empty());
        Self {
            host: host.as_ref().map(SocketAddr::ip),
            port: value(&AEGIS_PORT_FLAGS),
            data_dir: value(&DATA_DIR).map(PathBuf::from),
            node_id: value(&["--node-id"]),
            node_name: value(&["--node-name"]),
            peers: peers.map(str::to_owned).collect(),
            uses_tls: arguments.iter().any(|word| word == "--tls"),
            tls_certificate: value(&["--tls-cert"]),
        }
    }

    pub fn of(launch: &Launch) -> Self {
        Self::parse(&launch.arguments)
    }
}

pub fn with_data_dir(launch: &Launch, path: &str) -> Launch {
    let mut launch = launch.clone();
    let mut words = launch.arguments.into_iter();
    launch.arguments = vec![DATA_DIR[0].to_owned(), path.to_owned()];
    while let Some(word) = words.next() {
        if DATA_DIR.contains(&word.as_str()) {
            words.next();
        } else if !DATA_DIR.contains(&word.split('=').next().unwrap_or_default()) {
            launch.arguments.push(word);
        }
    }
    launch
}

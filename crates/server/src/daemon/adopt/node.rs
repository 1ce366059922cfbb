//! What `adopt --set-up` needs to know about a node, and which nodes it supports. All functions
//! block.

use std::net::{SocketAddr, ToSocketAddrs as _, UdpSocket};
use std::path::PathBuf;

use aegis_updates_host::installation::marker;
use aegis_updates_host::process::detect::DetectedManager;
use aegis_updates_host::process::launch::argument;
use aegis_updates_host::process::relocation;
use aegis_updates_host::storage::files;

use super::discovery::RunningDatabase;
use crate::config::Config;

/// A database that `adopt` found.
#[non_exhaustive]
pub struct DetectedNode {
    pub name: String,
    pub pid: u32,
    pub port: u16,
    /// The file that it is executing.
    pub binary: PathBuf,
    pub manager: DetectedManager,
    pub data_dir: Option<PathBuf>,
    /// Whether it is known to have no peer on another host.
    pub is_single_host: bool,
    /// The path of its own copy of the binary, if it has yet to move there from a shared one.
    pub moves_to: Option<PathBuf>,
}

impl DetectedNode {
    /// Creates the node's own copy of a shared binary. Keeps a file that a daemon already manages.
    pub async fn copy_binary(&self, config: &Config) -> Result<(), String> {
        let path = &config.database.install_path;
        let is_own = path.canonicalize().is_ok_and(|path| path == self.binary);
        if config.database.shared_path.is_none() || is_own {
            return Ok(());
        }
        // The copy from an interrupted run can be of a binary that was replaced since.
        if !marker::path(path).exists() {
            files::remove_durably(path).map_err(|error| format!("{error}: {}", error.source))?;
        }
        relocation::copy_running_binary(self.pid, path).await
    }
}

/// Fails unless all of the database's cluster runs on this host. Separate aegis-updates clusters
/// could take all of its nodes down at once.
pub(super) fn check_single_host(database: &RunningDatabase) -> Result<(), String> {
    let reason = match remote_peer(&database.launch.arguments) {
        _ if database.profile.is_some() => "is not Aegis, so its peers are unknown".to_owned(),
        Some(peer) => format!("has the peer {peer}, which is not on this host"),
        None => return Ok(()),
    };
    Err(format!(
        "`--set-up` forms a cluster on one host, but the database on port {} {reason}. Nothing was changed. Run \
         `aegis-updates adopt` on each host, which prints the next steps",
        database.port
    ))
}

/// Returns a peer whose address this host does not have.
fn remote_peer(arguments: &[String]) -> Option<String> {
    let is_local = |peer: &str| {
        let mut addresses = peer.to_socket_addrs().into_iter().flatten();
        addresses.any(is_own_address)
    };
    argument(arguments, &["--peers"])?
        .split(',')
        .map(str::trim)
        .find(|peer| !peer.is_empty() && !is_local(peer))
        .map(str::to_owned)
}

/// Reads the route, which sends no packet. A bind proves nothing if `ip_nonlocal_bind` is set.
fn is_own_address(address: SocketAddr) -> bool {
    let any = if address.is_ipv4() { "0.0.0.0" } else { "::" };
    let source = UdpSocket::bind((any, 0)).and_then(|socket| {
        socket.connect(address)?;
        socket.local_addr()
    });
    source.is_ok_and(|it| it.ip().is_loopback() || it.ip() == address.ip())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_peer_with_a_foreign_address_is_remote() {
        let remote = |peers: &str| remote_peer(&["--peers".to_owned(), peers.to_owned()]);
        assert_eq!(remote("127.0.0.1:9091, 127.0.0.2:7001,"), None);
        assert_eq!(
            remote("127.0.0.1:1,203.0.113.7:1").as_deref(),
            Some("203.0.113.7:1")
        );
    }
}

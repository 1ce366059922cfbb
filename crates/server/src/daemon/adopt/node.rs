//! What `adopt --set-up` needs to know about a node, and which nodes it supports. All functions
//! block.

use std::net::{SocketAddr, ToSocketAddrs as _, UdpSocket};
use std::path::PathBuf;
use std::time::Duration;

use aegis_updates_host::adapter::aegis::command_line::CommandLine;
use aegis_updates_host::binary::install::running::copy_running_binary;
use aegis_updates_host::installation::{marker, private_link};
use aegis_updates_host::process::detect::DetectedManager;
use aegis_updates_host::process::proc;
use aegis_updates_host::storage::files;
use anyhow::{anyhow, bail};
use serde::Deserialize;

use super::discovery::{RunningDatabase, bound_ip, executes};
use crate::config::Config;

/// Aegis stalls for seconds while it saves its data.
const PEER_LIST_TIMEOUT: Duration = Duration::from_secs(15);

/// A database that `adopt` found.
#[non_exhaustive]
pub struct DetectedNode {
    pub name: String,
    pub pid: u32,
    pub port: u16,
    pub user: String,
    /// The file that it is executing.
    pub binary: PathBuf,
    pub manager: DetectedManager,
    pub data_dir: Option<PathBuf>,
    /// Whether it is Aegis, and its arguments name no peer on another host.
    pub is_single_host: bool,
    /// The path of its own copy of the binary, if it has yet to move there from a shared one.
    pub moves_to: Option<PathBuf>,
}

impl DetectedNode {
    /// Creates the node's own copy of a shared binary. Keeps a file that a daemon already manages.
    pub async fn copy_binary(&self, config: &Config) -> anyhow::Result<()> {
        if private_link::replace_with_copy(&config.database.install())? {
            return Ok(());
        }
        let path = &config.database.install_path;
        let is_own = path.canonicalize().is_ok_and(|path| path == self.binary);
        if config.database.shared_path.is_none() || is_own || executes(self.pid, path) {
            return Ok(());
        }
        // The copy from an interrupted run can be of a binary that was replaced since.
        if !marker::path(path).exists() {
            files::remove_durably(path)?;
        }
        copy_running_binary(self.pid, path)
            .await
            .map_err(|error| anyhow!(error))
    }
}

/// Fails unless all of the database's cluster runs on this host. Separate aegis-updates clusters
/// could take all of its nodes down at once.
pub(super) fn check_single_host(database: &RunningDatabase) -> anyhow::Result<()> {
    let reason = match remote_peer(&database.launch.arguments) {
        _ if database.profile.is_some() => "is not Aegis, so its peers are unknown".to_owned(),
        Some(peer) => format!("has the peer {peer}, which is not on this host"),
        None => return Ok(()),
    };
    bail!(
        "`--set-up` forms a cluster on one host, but the database on port {} {reason}. Nothing was changed. Run \
         `aegis-updates adopt` on each host, which prints the next steps",
        database.port
    )
}

/// Fails if a node that does not run on this host has joined the database. Only the node that joins
/// needs `--peers`, so the database's own arguments do not show it.
pub(super) fn check_joined_peers(
    database: &RunningDatabase,
    all: &[RunningDatabase],
) -> anyhow::Result<()> {
    // Nodes join over plain HTTP.
    if database.tls_certificate().is_some() {
        return Ok(());
    }
    let port = database.port;
    let response = database.get("/api/v1/cluster/peers", PEER_LIST_TIMEOUT);
    let response = response.map_err(anyhow::Error::from);
    let peers = response.and_then(|it| parse_peers(&it)).map_err(|why| {
        anyhow!(
            "failed to read the peers of the database on port {port}: {why:#}. Nothing was changed. Repeat \
             the command once the database responds"
        )
    })?;
    let configured = CommandLine::of(&database.launch).peers;
    let is_local = |address: SocketAddr| {
        let listeners = proc::listening(address.port()).map_or(0, |it| it.sockets);
        is_own_address(address) && is_local_peer_port(address.port(), listeners, port, &configured)
    };
    for Peer { id, address } in peers {
        if !address
            .to_socket_addrs()
            .into_iter()
            .flatten()
            .any(is_local)
        {
            let plain = all.iter().filter(|it| it.tls_certificate().is_none());
            let addresses = plain.map(|it| (bound_ip(&it.launch.arguments), it.port).into());
            let removal = removal_command(addresses, &id);
            bail!(
                "`--set-up` forms a cluster on one host, but a node that does not run on this host has joined the \
                 database on port {port}, as {address}. Nothing was changed. If that is a stopped node of this host, \
                 start it. If it is on another host, run `aegis-updates adopt` on each host. If it is permanently \
                 gone, run `{removal}` and repeat the set-up"
            );
        }
    }
    Ok(())
}

/// Returns the command that removes a peer from the databases' lists, which keep stopped peers. One
/// command covers all of them, because a database can copy a peer's list every five seconds.
///
/// A peer chooses its own ID and root runs the command, so the ID is percent-encoded.
fn removal_command(databases: impl Iterator<Item = SocketAddr>, id: &str) -> String {
    let encode = |byte: u8| {
        if byte.is_ascii_alphanumeric() || byte == b'-' {
            char::from(byte).to_string()
        } else {
            format!("%{byte:02X}")
        }
    };
    let id: String = id.bytes().map(encode).collect();
    let url = |database| format!(" http://{database}/api/v1/admin/nodes/{id}");
    format!("curl -X DELETE{}", databases.map(url).collect::<String>())
}

#[derive(Debug, Deserialize)]
struct Peer {
    id: String,
    address: String,
}

/// Parses an HTTP response with Aegis's peer list.
fn parse_peers(response: &str) -> anyhow::Result<Vec<Peer>> {
    let (head, body) = response.split_once("\r\n\r\n").unwrap_or_default();
    match head.split(' ').nth(1) {
        Some("200") => Ok(serde_json::from_str(body)?),
        // A server that requires a login, or lacks an admin, rejects every join too.
        Some("401" | "503") => Ok(Vec::new()),
        Some(status) => bail!("HTTP status {status}"),
        None => Err(anyhow!("the response is incomplete")),
    }
}

/// Whether a node of this host explains a peer on `port`, on which `listeners` local sockets listen.
/// A peer reports the address that it binds, so one on another host can appear as `0.0.0.0`.
/// `own_port` and `configured` are the `--port` and `--peers` of the database that lists the peer.
fn is_local_peer_port(port: u16, listeners: usize, own_port: u16, configured: &[String]) -> bool {
    let suffix = format!(":{port}");
    // A database without `--peers` contacts no node, so it cannot have listed itself.
    let own_listeners = usize::from(port == own_port && configured.is_empty());
    listeners > own_listeners || configured.iter().any(|it| it.ends_with(&suffix))
}

/// Returns a peer whose address this host does not have.
fn remote_peer(arguments: &[String]) -> Option<String> {
    let is_local = |peer: &str| {
        let mut addresses = peer.to_socket_addrs().into_iter().flatten();
        addresses.any(is_own_address)
    };
    let peers = CommandLine::parse(arguments).peers;
    peers.into_iter().find(|peer| !is_local(peer))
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
    fn joined_peer_needs_another_node_on_its_port() {
        assert!(is_local_peer_port(9091, 1, 9090, &[]));
        assert!(is_local_peer_port(
            9091,
            0,
            9090,
            &["127.0.0.1:9091".into()]
        ));
        assert!(!is_local_peer_port(9091, 0, 9090, &[]));
        assert!(!is_local_peer_port(9090, 1, 9090, &[]));
    }

    #[test]
    fn unreadable_peer_list_is_not_an_empty_one() {
        let parse =
            |status: u16, body: &str| parse_peers(&format!("HTTP/1.1 {status} X\r\n\r\n{body}"));
        let list = r#"[{"id":"b","address":"0.0.0.0:9090"}]"#;
        assert_eq!(parse(200, list).unwrap()[0].address, "0.0.0.0:9090");
        assert!(parse(401, "").unwrap().is_empty());
        parse(429, "[]").unwrap_err();
        parse(200, "[{").unwrap_err();
        parse_peers("").unwrap_err();
    }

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

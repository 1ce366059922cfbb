//! Finds the other hosts of the databases' cluster. They must join one aegis-updates cluster, because
//! separate ones could take all nodes down at once. All synchronous functions block.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr, ToSocketAddrs as _};
use std::time::Duration;

use aegis_updates_host_database::aegis::CommandLine;
use aegis_updates_host_os::{is_local_address, proc};
use aegis_updates_model::base::address::host_of;
use anyhow::{anyhow, bail};
use futures_util::future::join_all;
use reqwest::StatusCode;
use serde::Deserialize;
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::discovery::RunningDatabase;
use super::http;
use crate::config::Listen;

/// Aegis stalls for seconds while it saves its data.
const PEER_LIST_TIMEOUT: Duration = Duration::from_secs(15);
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// A host on which a peer of this host's databases runs.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct OtherHost {
    /// The host as `--peers` or the peer itself names it.
    pub name: String,
    /// Empty if the name does not resolve, or the peer reports only the address that it binds.
    pub addresses: Vec<IpAddr>,
}

impl OtherHost {
    /// Returns the host of `peer`, which is a `host:port`. This host has no addresses.
    pub(crate) fn of(peer: &str) -> Self {
        Self {
            name: host_of(peer),
            addresses: foreign_addresses(peer),
        }
    }

    pub(crate) fn is_this_host(peer: &str) -> bool {
        resolve(peer).any(|it| is_local_address(it.ip()))
    }
}

/// Returns the names of the hosts on which a daemon listens. A firewall or another port can hide one.
pub async fn find_daemons(hosts: &[OtherHost]) -> BTreeSet<String> {
    let port = Listen::default().members.port();
    let mut probes = Vec::new();
    for host in hosts {
        for ip in &host.addresses {
            probes.push(probe(host.name.clone(), (*ip, port).into()));
        }
    }
    join_all(probes).await.into_iter().flatten().collect()
}

/// Returns `name` if `address` accepts connections.
async fn probe(name: String, address: SocketAddr) -> Option<String> {
    let connection = timeout(PROBE_TIMEOUT, TcpStream::connect(address)).await;
    matches!(connection, Ok(Ok(_))).then_some(name)
}

/// Explains that `hosts` run daemons outside this host's cluster. Returns `None` if there are none.
pub fn describe_split(hosts: &BTreeSet<String>) -> Option<String> {
    let names = Vec::from_iter(hosts.iter().map(String::as_str)).join(", ");
    (!hosts.is_empty()).then(|| {
        format!(
            "this host and the database's peers on {names} are in separate clusters, which could restart all nodes \
             at once. Choose one host, and run `aegis-updates cluster join-token` there for each other host. On \
             those, run `aegis-updates node leave`, and then `aegis-updates adopt --set-up --join`"
        )
    })
}

/// Returns each host once.
pub(super) fn find(databases: &[RunningDatabase]) -> anyhow::Result<Vec<OtherHost>> {
    let (mut configured, mut joined) = (Vec::new(), BTreeMap::new());
    for database in databases {
        configured.extend(remote_peers(&database.launch.arguments));
        joined.extend(
            joined_peers(database)?
                .into_iter()
                .map(|it| (it.id, it.address)),
        );
    }
    let mut hosts = Vec::new();
    let mut add = |host: OtherHost| {
        let is_same = |it: &OtherHost| {
            it.name == host.name || it.addresses.iter().any(|it| host.addresses.contains(it))
        };
        if !hosts.iter().any(is_same) {
            hosts.push(host);
        }
    };
    let (known, unknown): (Vec<_>, Vec<_>) = joined
        .iter()
        .partition(|(_, address)| !foreign_addresses(address).is_empty());
    for peer in configured.iter().chain(known.into_iter().map(|it| it.1)) {
        add(OtherHost::of(peer));
    }
    // A peer that reports no usable address is probably one of those above.
    if hosts.is_empty() {
        hosts.extend(unknown.into_iter().map(|(id, address)| OtherHost {
            name: format!("the peer {id} ({address})"),
            addresses: Vec::new(),
        }));
    }
    Ok(hosts)
}

/// Returns the peers that have joined the database and do not run on this host. Only the node that
/// joins needs `--peers`, so the database's own arguments do not show them.
fn joined_peers(database: &RunningDatabase) -> anyhow::Result<Vec<Peer>> {
    // Nodes join over plain HTTP.
    if database.tls_certificate().is_some() || !database.is_exposed {
        return Ok(Vec::new());
    }
    let port = database.port;
    let response = http::get(
        database.address(),
        "/api/v1/cluster/peers",
        PEER_LIST_TIMEOUT,
    );
    let response = response.map_err(anyhow::Error::from);
    let mut peers = response.and_then(|(status, body)| parse_peers(status, &body)).map_err(|why| {
        anyhow!(
            "failed to read the peers of the database on port {port}: {why:#}. Nothing was changed. Repeat \
             the command once the database responds"
        )
    })?;
    let configured = CommandLine::of(&database.launch).peers;
    let is_neighbor = |address: SocketAddr| {
        let listeners = proc::listening(address.port()).map_or(0, |it| it.sockets);
        is_local_address(address.ip())
            && is_local_peer_port(address.port(), listeners, port, &configured)
    };
    peers.retain(|peer| !resolve(&peer.address).any(is_neighbor));
    Ok(peers)
}

#[derive(Debug, Deserialize)]
struct Peer {
    id: String,
    address: String,
}

/// Parses an HTTP response with Aegis's peer list.
fn parse_peers(status: StatusCode, body: &[u8]) -> anyhow::Result<Vec<Peer>> {
    match status {
        StatusCode::OK => Ok(serde_json::from_slice(body)?),
        // A server that requires a login, or lacks an admin, rejects every join too.
        StatusCode::UNAUTHORIZED | StatusCode::SERVICE_UNAVAILABLE => Ok(Vec::new()),
        _ => bail!("HTTP status {status}"),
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

/// Returns those of `--peers` whose address this host does not have.
pub(super) fn remote_peers(arguments: &[String]) -> Vec<String> {
    let mut peers = CommandLine::parse(arguments).peers;
    peers.retain(|peer| !OtherHost::is_this_host(peer));
    peers
}

fn resolve(peer: &str) -> impl Iterator<Item = SocketAddr> + use<> {
    peer.to_socket_addrs().into_iter().flatten()
}

fn foreign_addresses(peer: &str) -> Vec<IpAddr> {
    let foreign = resolve(peer).filter(|it| !is_local_address(it.ip()));
    foreign.map(|it| it.ip()).collect()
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
            |status: u16, body: &str| parse_peers(status.try_into().unwrap(), body.as_bytes());
        let list = r#"[{"id":"b","address":"0.0.0.0:9090"}]"#;
        assert_eq!(parse(200, list).unwrap()[0].address, "0.0.0.0:9090");
        assert!(parse(401, "").unwrap().is_empty());
        parse(429, "[]").unwrap_err();
        parse(200, "[{").unwrap_err();
        parse(302, "[]").unwrap_err();
    }

    #[test]
    fn only_a_peer_with_a_foreign_address_is_remote() {
        let remote = |peers: &str| remote_peers(&["--peers".to_owned(), peers.to_owned()]);
        assert!(remote("127.0.0.1:9091, 127.0.0.2:7001,").is_empty());
        assert_eq!(remote("127.0.0.1:1,203.0.113.7:1"), ["203.0.113.7:1"]);
    }
}

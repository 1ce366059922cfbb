//! Measures the *source* addresses from which peers connect to this node's database.
//!
//! While the database restarts, the *listener* process stores the peers' replicated writes and shuts
//! clients out. It tells peers from clients by their source address. A peer's kernel chooses the source by
//! its routes, so the source can differ from the address that the peer listens on. If the listener did not
//! know that source, it would mistake the peer for a client, and the peer's writes would arrive out of
//! order or not at all. Mistaking a client for a peer loses nothing, so every possible source is included.
//!
//! This file has both sides of the measurement. `measure` runs on the node that will restart, and asks each
//! peer's daemon for its sources. That daemon responds with the result of `towards`.

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use aegis_updates_host_os::tcp::StateFlags;
use aegis_updates_host_os::{Launch, is_local_address, route_source, run_blocking, tcp};
use aegis_updates_model::base::address::port_of;
use aegis_updates_model::base::ids::PlanId;
use futures_util::future::join_all;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, lookup_host};
use tokio::time::timeout;

use crate::helper::listener::ListenerSettings;
use crate::protection::peers::peer_arguments;
use crate::protection::site::Site;

const CONNECT_TIMEOUT: Duration = Duration::from_millis(700);
const RESPONSE_MAX: u64 = 4096;

/// What this daemon has measured during one plan.
#[derive(Debug, Clone, Default)]
pub(super) struct Sources {
    pub plan: Option<PlanId>,
    /// The peers' source addresses.
    pub addresses: BTreeSet<IpAddr>,
    /// The listening addresses of the peers whose source is in `addresses`.
    measured: BTreeSet<IpAddr>,
    /// The names of the peers whose source is unknown, except those that are known to be down.
    pub unmeasured: Vec<String>,
}

/// Returns the sources from which this host connects to the peer database at `database` (`host:port`). The
/// result has the sources that the routing table gives, with port 0 because they belong to no connection.
/// It also has the local address and port of a test connection, if that succeeds.
///
/// `launch` is how the local database was started. Its `--peers` may name the same peer by another address,
/// which may have another route. The source for every entry with the peer's port is therefore included.
pub async fn towards(database: &str, launch: Option<&Launch>) -> Vec<SocketAddr> {
    let mut names = peer_arguments(launch);
    names.retain(|name| port_of(name) == port_of(database));
    names.push(database.to_owned());
    let targets = join_all(names.iter().map(|name| resolve(name))).await;
    let routed = targets.into_iter().flatten().filter_map(route_source);
    let connected = timeout(CONNECT_TIMEOUT, make_test_connection(database)).await;
    routed
        .map(|address| (address, 0).into())
        .chain(connected.into_iter().flatten())
        .collect()
}

/// Makes a test connection to the peer's database, and returns its local address.
///
/// The database closes the connection first, so the peer's kernel lists the connection for another minute.
/// `measure` on the peer finds it in that list by its port, and so learns the source even after a network
/// address translation (NAT).
async fn make_test_connection(database: &str) -> io::Result<SocketAddr> {
    let mut stream = TcpStream::connect(database).await?;
    let source = stream.local_addr()?;
    stream.write_all(b"GET /health HTTP/1.0\r\n\r\n").await?;
    stream
        .take(RESPONSE_MAX)
        .read_to_end(&mut Vec::new())
        .await?;
    Ok(source)
}

/// Resolves a peer's name. A failure gives an empty list instead of an error, because the peer may have
/// been removed, and must not keep the others from being measured.
pub(super) async fn resolve(name: &str) -> Vec<SocketAddr> {
    lookup_host(name).await.into_iter().flatten().collect()
}

/// Whether the database is known to run without `--peers`.
pub fn has_no_peers(launch: Option<&Launch>) -> bool {
    launch.is_some() && peer_arguments(launch).is_empty()
}

/// Whether an operator has marked the peer down, or it refuses connections at all of its addresses. A
/// peer that this host cannot reach or resolve does not count as down, because it may still send writes.
async fn is_down(addresses: &[SocketAddr], marked_down: &[SocketAddr]) -> bool {
    if addresses.iter().any(|it| marked_down.contains(it)) {
        return true;
    }
    for address in addresses {
        match timeout(CONNECT_TIMEOUT, TcpStream::connect(*address)).await {
            Ok(Err(error)) if error.kind() == io::ErrorKind::ConnectionRefused => {}
            _ => return false,
        }
    }
    !addresses.is_empty()
}

/// Returns the remote addresses of the database's open and recently closed connections, including those
/// from peers.
async fn recent_clients(settings: &ListenerSettings) -> BTreeSet<SocketAddr> {
    let states = StateFlags::ESTABLISHED | StateFlags::FIN_WAIT2 | StateFlags::TIME_WAIT;
    let sockets = run_blocking(move || tcp::sockets(states)).await;
    let sockets = sockets.into_iter().flatten();
    sockets
        .filter(|it| it.is_at(settings.bind, settings.database.port()))
        .map(|it| it.remote())
        .collect()
}

/// Measures the sources of the peers with these `host:port` names, and returns `sources` with the results
/// added. Results from an earlier plan are dropped. `settings.peers` has the addresses that the peers
/// listen on.
///
/// It first asks the daemons of the other cluster members. `names` can also include a peer that is no
/// member, so it then infers what it can for every name.
pub(super) async fn measure(
    site: &Site,
    mut sources: Sources,
    settings: &ListenerSettings,
    names: &BTreeSet<String>,
) -> Sources {
    let plan = site.link.active_plan().map(|plan| plan.id);
    let members = site.link.peers();
    if sources.plan != plan {
        sources = Sources::default();
    }
    sources.plan = plan;
    // Each daemon makes a test connection before it responds, so the database's connections are listed
    // before and after the requests.
    let earlier_clients = recent_clients(settings).await;
    let requests = members
        .iter()
        .map(|peer| site.link.sources_of(peer, settings.peers.clone()));
    let reports = join_all(requests).await;
    let clients = recent_clients(settings).await;
    let new_clients = &clients - &earlier_clients;
    for (peer, report) in members.iter().zip(reports) {
        if !report.is_empty() {
            sources
                .add_report(&peer.address, &report, &new_clients)
                .await;
        }
    }

    let mut unknown = Vec::new();
    for name in names {
        let addresses: BTreeSet<_> = resolve(name).await.iter().map(SocketAddr::ip).collect();
        for &address in &addresses {
            sources.infer(address, settings.database, &clients);
        }
        if sources.measured.is_disjoint(&addresses) {
            unknown.push(name.clone());
        }
    }
    // A peer that is down sends no writes, so its unknown source is harmless.
    sources.unmeasured = without_down_peers(site, unknown).await;
    sources
}

impl Sources {
    /// Adds the sources that the daemon of the peer at `peer_address` has reported.
    async fn add_report(
        &mut self,
        peer_address: &str,
        report: &[SocketAddr],
        new_clients: &BTreeSet<SocketAddr>,
    ) {
        let listening = resolve(peer_address).await;
        self.measured.extend(listening.iter().map(SocketAddr::ip));
        // A new connection from a port that the peer has reported is the peer's test connection. Its
        // address is the source as this host sees it, after any NAT.
        let translated = new_clients
            .iter()
            .filter(|client| report.iter().any(|it| it.port() == client.port()));
        for source in report.iter().chain(translated) {
            self.addresses.insert(source.ip().to_canonical());
        }
    }

    /// Finds the source of the peer that listens on `peer` without its daemon, which may be missing or
    /// unreachable. That works if the peer runs on this host, or if `peer` has been seen as a source.
    fn infer(&mut self, peer: IpAddr, database: SocketAddr, clients: &BTreeSet<SocketAddr>) {
        if is_local_address(peer) {
            // A peer on this host has this host's routes, but may name the database by either address.
            let database_at_peer_address = SocketAddr::new(peer, database.port());
            self.addresses.extend(route_source(database));
            self.addresses
                .extend(route_source(database_at_peer_address));
            self.measured.insert(peer);
        } else if self.addresses.contains(&peer) || clients.iter().any(|it| it.ip() == peer) {
            // The source is the listening address, which the listener already knows.
            self.measured.insert(peer);
        }
    }
}

/// Returns those of the peers' `names` that are not known to be down.
async fn without_down_peers(site: &Site, mut names: Vec<String>) -> Vec<String> {
    let mut marked_down = Vec::new();
    for database in site.link.marked_down_databases() {
        marked_down.extend(resolve(&database).await);
        names.retain(|name| *name != database);
    }
    let marked_down = &marked_down;
    let checks = names.into_iter().map(|name| async move {
        let addresses = resolve(&name).await;
        let may_be_running = !is_down(&addresses, marked_down).await;
        may_be_running.then_some(name)
    });
    join_all(checks).await.into_iter().flatten().collect()
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use tokio::net::TcpSocket;

    use super::*;

    #[tokio::test]
    async fn peer_is_down_only_if_it_refuses_or_is_marked_down() {
        let bind = || {
            let socket = TcpSocket::new_v4().unwrap();
            socket.bind((Ipv4Addr::LOCALHOST, 0).into()).unwrap();
            (socket.local_addr().unwrap(), socket)
        };
        let ((closed, _reserved), (slow, socket)) = (bind(), bind());
        let _listener = socket.listen(0).unwrap();
        // The first connection fills the backlog, so the next one times out.
        assert!(!is_down(&[slow], &[]).await);
        assert!(!is_down(&[closed, slow], &[]).await);
        assert!(!is_down(&[], &[]).await);
        assert!(is_down(&[closed], &[]).await);
        assert!(is_down(&[slow], &[slow]).await);
    }
}

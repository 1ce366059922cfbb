//! Tests whether the host's own firewall lets the daemon reach the database from the *fence
//! source*.
//!
//! During a restart, our firewall rules (the fence) shut every client out, and recognize the daemon
//! only by that source address. If the host's firewall blocks or rewrites the address, the daemon
//! cannot verify the restarted database. The daemon therefore runs this test before a restart, and
//! the listener, which owns the fence, repeats it every second. It needs no privileges.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use aegis_updates_host_database::{FENCE_SOURCE, fence_source};
use aegis_updates_host_os::tcp::StateFlags;
use aegis_updates_host_os::{run_blocking, tcp};
use tokio::net::TcpSocket;
use tokio::time::timeout;

/// The kernel completes a local handshake without the database's help.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(500);

/// What the host's firewall does to the daemon's connections to this database.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Obstacle {
    #[error(
        "the firewall blocks {}. Accept {} on the loopback interface; see docs/reference/ports.md",
        describe_connections(.0), range_to_allow(.0)
    )]
    Filtered(SocketAddr),
    #[error(
        "the firewall translates the source address of {}. Exempt {} from masquerading and SNAT; \
         see docs/reference/ports.md",
        describe_connections(.0), range_to_allow(.0)
    )]
    Translated(SocketAddr),
}

fn describe_connections(database: &SocketAddr) -> String {
    let source = fence_source(database.ip());
    format!("connections from {source} to {database}, which aegis-updates needs during a restart")
}

/// Returns the addresses that the operator must allow. For IPv4 this is the whole /24, because a
/// replay of stored writes that meets a rate limit also uses the neighboring addresses.
fn range_to_allow(database: &SocketAddr) -> String {
    let [a, b, c, _] = FENCE_SOURCE.octets();
    match fence_source(database.ip()) {
        IpAddr::V4(_) => format!("{a}.{b}.{c}.0/24"),
        source => source.to_string(),
    }
}

/// Connects from the fence source, and returns what prevents that, if anything. Returns `None` if
/// nothing can be concluded, for example because the database is down.
pub(crate) async fn try_source(database: SocketAddr) -> Option<Result<(), Obstacle>> {
    let server = accepting_socket(database).await?;
    if attempt(database).await?.is_ok() {
        return Some(Ok(()));
    }
    // A database that restarts or has a full accept queue also fails a connection. The firewall is
    // blamed only for a second failure, with the same socket accepting before and after it.
    let was_accepting = accepting_socket(database).await == Some(server);
    let result = attempt(database).await?;
    let kept_accepting = was_accepting && accepting_socket(database).await == Some(server);
    kept_accepting.then_some(result)
}
/// Returns the inode of the database's listening socket. Returns `None` if the port is closed or
/// its accept queue is full.
pub(super) async fn accepting_socket(database: SocketAddr) -> Option<u64> {
    let mut sockets = run_blocking(|| tcp::sockets(StateFlags::LISTEN))
        .await
        .ok()?;
    sockets.retain(|it| it.is_at(database.ip(), database.port()) && it.has_room());
    sockets.iter().map(tcp::Socket::inode).min()
}

/// Makes one connection from the fence source, and checks that the database sees that address.
async fn attempt(database: SocketAddr) -> Option<Result<(), Obstacle>> {
    let socket = match database {
        SocketAddr::V4(_) => TcpSocket::new_v4().ok()?,
        SocketAddr::V6(_) => TcpSocket::new_v6().ok()?,
    };
    // The IPv6 address exists only once a listener has run.
    socket.bind((fence_source(database.ip()), 0).into()).ok()?;
    let source = socket.local_addr().ok()?;
    let Ok(Ok(_open)) = timeout(CONNECT_TIMEOUT, socket.connect(database)).await else {
        return Some(Err(Obstacle::Filtered(database)));
    };
    // Look for the database's end of the connection: first directly, and then among all sockets,
    // which include those with an unfinished handshake.
    if tcp::is_established(database, source) {
        return Some(Ok(()));
    }
    let open = run_blocking(|| tcp::sockets(StateFlags::ESTABLISHED | StateFlags::SYN_RECV));
    if open.await.ok()?.iter().any(|it| it.remote() == source) {
        return Some(Ok(()));
    }
    // Our end is connected, but no socket has it as its peer, so the address was rewritten.
    tcp::is_established(source, database).then_some(Err(Obstacle::Translated(database)))
}

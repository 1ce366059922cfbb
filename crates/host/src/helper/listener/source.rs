//! Tests whether the host's own firewall would keep the daemon from its database during a restart.
//!
//! The fence lets the daemon through because it connects from a reserved local address, the *fence source*
//! (`fence_source`; 127.174.97.1 for IPv4).
//!
//! If the host's own firewall blocks or rewrites the fence source, the daemon cannot verify the restarted
//! database. The daemon therefore runs this test before a restart, and the listener repeats it every
//! second. The test needs no privileges.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use aegis_updates_host_database::{FENCE_SOURCE, fence_source};
use aegis_updates_host_os::tcp::StateFlags;
use aegis_updates_host_os::{run_blocking, tcp};
use tokio::net::TcpSocket;
use tokio::time::{sleep, timeout};

use super::Listener;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// A short timeout is enough, because the kernel completes a local handshake even if the database is
/// busy.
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

/// Returns the addresses that the operator must allow. For IPv4 this is the fence source's whole /24. After
/// a restart, the listener sends the database the replicated writes that it missed. If the database
/// rate-limits those requests, the listener also sends from the neighboring addresses.
fn range_to_allow(database: &SocketAddr) -> String {
    let [a, b, c, _] = FENCE_SOURCE.octets();
    match fence_source(database.ip()) {
        IpAddr::V4(_) => format!("{a}.{b}.{c}.0/24"),
        source => source.to_string(),
    }
}

impl Listener {
    /// Tests the fence source every second. If it is blocked, `check_source` stops using it, and the main
    /// loop then lets clients in. The daemon could not reach the database to verify it, so keeping the fence
    /// would shut clients out indefinitely.
    pub(super) async fn watch_source(&self) -> anyhow::Result<()> {
        loop {
            // After a failed restart, the fence may be keeping clients from damaged data. Skip the test
            // then, so that only the daemon can end that fence.
            let is_left_to_daemon = self.control.has_given_up()
                && self.control.shuts_clients_out()
                && !self.lease.is_released();
            if self.settings.refuses_clients && !is_left_to_daemon {
                self.check_source().await?;
            }
            sleep(CHECK_INTERVAL).await;
        }
    }

    /// Tests the fence source, and makes this process and the daemon use it only if it works. An
    /// inconclusive test, as when the database is down, changes nothing.
    async fn check_source(&self) -> anyhow::Result<()> {
        let database = self.settings.database;
        let Some(result) = try_source(database).await else {
            return Ok(());
        };
        let works = result.is_ok();
        let has_changed = works != self.upstream.uses_fence_source();
        // If the default source address is blocked too, changing to it would not help.
        if has_changed && (works || self.upstream.accepts_default_source().await) {
            // The marker file tells the daemon to use the fence source. `upstream` is this process's client.
            self.control.set_marker(works.then_some(database))?;
            self.upstream.set_uses_fence_source(works);
        }
        Ok(())
    }
}

/// Tests a connection from the fence source to the database. Returns `Ok` if it works, and the obstacle
/// if the firewall interferes. Returns `None` if the test is inconclusive, for example because the
/// database is down.
pub(crate) async fn try_source(database: SocketAddr) -> Option<Result<(), Obstacle>> {
    let server = accepting_socket(database).await?;
    if attempt(database).await?.is_ok() {
        return Some(Ok(()));
    }
    // A connection also fails if the database is restarting or its accept queue is full. To rule that
    // out, try again, and trust the result only if the same listening socket could accept connections
    // both before and after the second attempt.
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

/// Makes one connection from the fence source, and checks that the database sees that address. Returns
/// `None` if the attempt is inconclusive.
async fn attempt(database: SocketAddr) -> Option<Result<(), Obstacle>> {
    let socket = match database {
        SocketAddr::V4(_) => TcpSocket::new_v4().ok()?,
        SocketAddr::V6(_) => TcpSocket::new_v6().ok()?,
    };
    // The bind can fail for IPv6, because that fence source becomes a local address only once the listener
    // process has run on this host.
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
    // No socket has `source` as its remote address. If this end is still connected, the firewall has
    // rewritten the address. Otherwise the connection has closed, which proves nothing.
    tcp::is_established(source, database).then_some(Err(Obstacle::Translated(database)))
}

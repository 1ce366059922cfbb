//! Observes the databases that this node replicates with: their addresses, and the
//! writes that are still on their way to them.

use std::collections::BTreeSet;
use std::net::{Ipv6Addr, SocketAddr};
use std::time::Duration;

use aegis_updates_host_database::aegis::CommandLine;
use aegis_updates_host_os::tcp::StateFlags;
use aegis_updates_host_os::{Launch, is_computing, is_local_address, proc, run_blocking, tcp};
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::data::error::DataError;
use futures_util::future::try_join_all;
use tokio::net::{TcpStream, lookup_host};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::listener_start::POLL_INTERVAL;
use super::site::Site;
use super::state::State;
use crate::helper::Job;
use crate::helper::file_jobs::FileJob;
use crate::helper::listener::ListenerSettings;

/// How long Aegis pauses in total between its attempts to reach one peer, and a margin for the next.
const RETRY_PAUSES: Duration = Duration::from_millis(700);
/// How long Aegis waits for a peer's response.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(5);
/// Keeps a database that hangs from delaying a restart with a request that is not essential.
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns the `host:port` of each database that this one sends its writes to.
pub(super) fn replication_targets(state: &State) -> Vec<String> {
    peer_arguments(state.last_launch().filter(|_| state.replicates))
}

/// Waits until the database has sent its last writes, which Aegis does after it has responded to
/// the client, and abandons when it stops.
pub(super) async fn await_outgoing_writes(site: &Site, state: &State) {
    let (targets, began) = (replication_targets(state), Instant::now());
    let coverage = state.restart_coverage.as_ref();
    let Some(coverage) = coverage.filter(|_| !targets.is_empty()) else {
        return;
    };
    let Ok(Some(process)) = site.process.find_process().await else {
        return;
    };
    // The pauses after a refusal cannot be observed, and they delay the write to the next peer.
    let connect = try_join_all(targets.iter().map(TcpStream::connect));
    let may_retry = !matches!(timeout_at(began + RETRY_PAUSES, connect).await, Ok(Ok(_)));
    let (pid, port) = (process.pid, coverage.listener.database.port());
    loop {
        let limit = run_blocking(move || {
            let was_computing = is_computing(pid);
            if has_outgoing_connection(pid, port) {
                ATTEMPT_TIMEOUT
            } else if may_retry || was_computing || is_computing(pid) {
                RETRY_PAUSES
            } else {
                Duration::ZERO
            }
        });
        if limit.await <= began.elapsed() {
            return;
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Returns the listener's settings that depend only on where the database listens.
pub(crate) async fn local_settings(
    address: &str,
    launch: Option<&Launch>,
) -> Result<ListenerSettings, DataError> {
    let database = resolve_one(address).await?;
    let bind = launch.and_then(|launch| CommandLine::of(launch).host);
    let bind = bind.unwrap_or(database.ip()).to_canonical();
    // The daemon's own requests are recognized by their source address on the loopback interface.
    let refuses_clients = (bind.is_ipv4() == database.is_ipv4() || bind == Ipv6Addr::UNSPECIFIED)
        && database.ip() == database.ip().to_canonical()
        && is_local_address(database.ip());
    Ok(ListenerSettings {
        database,
        bind,
        refuses_clients,
        peers: BTreeSet::new(),
        clients_wait: false,
        balancers: BTreeSet::new(),
    })
}

/// Returns each `host:port` in the `--peers` argument.
pub(super) fn peer_arguments(launch: Option<&Launch>) -> Vec<String> {
    launch.map_or_else(Vec::new, |it| CommandLine::of(it).peers)
}

/// Whether the process is connecting to a server, or waiting for the first response of one.
fn has_outgoing_connection(pid: u32, own_port: u16) -> bool {
    let mut sockets =
        tcp::sockets(StateFlags::SYN_SENT | StateFlags::ESTABLISHED).unwrap_or_default();
    sockets.retain(|it| {
        it.local().port() != own_port && it.traffic().is_none_or(|it| it.segments_received == 0)
    });
    let inodes: Vec<_> = sockets.iter().map(tcp::Socket::inode).collect();
    proc::holds_any_socket(pid, &inodes)
}

/// Whether peers can replicate to this node. A database that does not respond is taken to be as
/// it was last seen. If it replicated then, waiting for it would only delay the protection.
pub(super) async fn replicates(site: &Site, last_seen: bool) -> bool {
    let accepts = site.adapter.accepts_replication();
    match last_seen {
        true => !matches!(timeout(QUERY_TIMEOUT, accepts).await, Ok(Some(false))),
        false => accepts.await == Some(true),
    }
}

/// Returns the digest with which a peer proves that this database has sent it no write.
pub(crate) async fn own_sql_digest(site: &Site, launch: &Launch) -> Option<Digest> {
    site.adapter.as_aegis().ok()?;
    let job = Job::Files(site.location_of(Some(launch))?, FileJob::SqlDigest);
    let digest = site.helper.run::<Option<Digest>>(job).await;
    digest
        .inspect_err(|why| tracing::warn!(%why, "cannot read the SQL files for a peer"))
        .ok()?
}

/// Resolves `host:port`, and prefers IPv4 because `localhost` often lists both families.
pub(crate) async fn resolve_one(address: &str) -> Result<SocketAddr, DataError> {
    let addresses = lookup_host(address)
        .await
        .map_err(|error| DataError::failed(format!("cannot resolve {address}: {error}")))?;
    addresses
        .min_by_key(SocketAddr::is_ipv6)
        .ok_or_else(|| DataError::failed(format!("{address} has no IP address")))
}

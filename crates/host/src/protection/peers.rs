//! Inspects this node's replication: which peers its database sends writes to, whether it accepts
//! theirs, and whether any write is still being sent.
//!
//! It also derives the address settings of the *listener*, the process that shuts clients out during a
//! restart and stores the writes that peers replicate meanwhile.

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

/// If Aegis cannot send a write to a peer, it pauses and retries. This is the sum of those pauses for one
/// peer, plus a margin for Aegis to move on to the next peer.
const RETRY_PAUSES: Duration = Duration::from_millis(700);
/// How long Aegis waits for a peer's response.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(5);
/// The time limit for asking whether the database replicates, so that a hung database does not delay a
/// restart.
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns the `host:port` of each database that this one sends its writes to.
pub(super) fn replication_targets(state: &State) -> Vec<String> {
    if !state.replicates {
        return Vec::new();
    }
    peer_arguments(state.last_launch())
}

/// Waits until the database has sent its last writes to its peers. Aegis sends a write only after it
/// has responded to the client, and a stop abandons the writes that it has not sent.
///
/// Aegis does not report its pending writes, so this function polls the state of its process. The time
/// limits count from the start of the call:
///
/// | The database | The wait ends |
/// |---|---|
/// | Is connecting to a peer, or awaits its response | After `ATTEMPT_TIMEOUT` |
/// | Is busy, or may be pausing before a retry | After `RETRY_PAUSES` |
/// | Is idle | At once |
pub(super) async fn await_outgoing_writes(site: &Site, state: &State) {
    let (targets, began) = (replication_targets(state), Instant::now());
    // `restart_coverage` holds the listener's settings during a planned restart, including the database's
    // port.
    let Some(coverage) = &state.restart_coverage else {
        return;
    };
    if targets.is_empty() {
        return;
    }
    let Ok(Some(process)) = site.process.find_process().await else {
        return;
    };
    // If a peer refuses connections, Aegis pauses and retries, and its writes to the other peers wait.
    // Such a pause cannot be observed, so test whether every peer accepts a connection.
    let connect = try_join_all(targets.iter().map(TcpStream::connect));
    let may_retry = !matches!(timeout_at(began + RETRY_PAUSES, connect).await, Ok(Ok(_)));
    let (pid, port) = (process.pid, coverage.listener.database.port());
    loop {
        let limit = run_blocking(move || {
            // Check for a busy thread both before and after checking the sockets. In between, a write can
            // move from a busy thread to a socket or back, and would otherwise be missed.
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

/// Returns the listener's settings that follow from the database's `address` and its arguments in
/// `launch`. The remaining settings, such as the peers, are left empty.
pub(crate) async fn local_settings(
    address: &str,
    launch: Option<&Launch>,
) -> Result<ListenerSettings, DataError> {
    let database = resolve_one(address).await?;
    let bind = launch.and_then(|launch| CommandLine::of(launch).host);
    let bind = bind.unwrap_or(database.ip()).to_canonical();
    // The listener can shut clients out only if its firewall rules can still admit the daemon. They
    // recognize the daemon by its source address on the loopback interface.
    let binds_family = bind.is_ipv4() == database.is_ipv4() || bind == Ipv6Addr::UNSPECIFIED;
    let is_ipv4_mapped = database.ip() != database.ip().to_canonical();
    let refuses_clients = binds_family && !is_ipv4_mapped && is_local_address(database.ip());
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

/// Whether the process is connecting to a server, or waiting for a server's first response. Sockets on
/// `own_port` belong to the database's clients, and are ignored.
fn has_outgoing_connection(pid: u32, own_port: u16) -> bool {
    let mut sockets =
        tcp::sockets(StateFlags::SYN_SENT | StateFlags::ESTABLISHED).unwrap_or_default();
    sockets.retain(|it| {
        it.local().port() != own_port && it.traffic().is_none_or(|it| it.segments_received == 0)
    });
    let inodes: Vec<_> = sockets.iter().map(tcp::Socket::inode).collect();
    proc::holds_any_socket(pid, &inodes)
}

/// Asks the database whether it accepts replicated writes from peers. If so, it needs a listener during its
/// restart. `last_seen` is the previous result, which is returned if the database does not respond.
///
/// If `last_seen` is true, the query has a short time limit, because the node gets a listener even after a
/// timeout. If it is false, giving up early could leave a replicating node without a listener, so only the
/// HTTP client's usual timeout applies.
pub(super) async fn replicates(site: &Site, last_seen: bool) -> bool {
    let accepts = site.adapter.accepts_replication();
    if last_seen {
        !matches!(timeout(QUERY_TIMEOUT, accepts).await, Ok(Some(false)))
    } else {
        accepts.await == Some(true)
    }
}

/// Returns the digest of this database's SQL files, or `None` if the database is not Aegis or the files
/// cannot be found or read. A peer requests this digest after an outage, and compares it with the value
/// from before. If the two are equal, that peer has missed no write from this database.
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

//! The listener: a root process that keeps writes away from the database during a restart. It stores
//! the writes that peers replicate meanwhile, and replays them in order afterwards. It runs from the
//! node's restart to the end of the plan, and survives a restart of the daemon.
//!
//! The listener starts in `Mode::Standby`, where peers and clients reach the database, and the peers' writes
//! are stored only if the database's port is closed. A hold diverts all peers to the listener, and raises
//! the fence. After the release and the replay, the listener returns to `Standby` in case the database
//! crashes. It exits once the daemon has *dismissed* it (`Order::Leave`) or has died (`lease`).
//!
//! This file has the setup. `main_loop` then follows the daemon's orders, and `peers` serves the diverted
//! connections.
//!
//! The listener never touches the database's files. A stored write is acknowledged only once it is on
//! disk, and every outcome other than delivery in order is in the report that the daemon reads:
//!
//! | Case | Outcome | Reported as |
//! |---|---|---|
//! | A write arrives during the replay | It is queued behind the older ones | |
//! | The queue or the disk is full | The peer receives an error | `dropped` |
//! | The database rejects a write, or does not respond | It is set aside, and never sent twice | `rejected`, `in_doubt` |
//! | The queue does not shrink | New writes overtake it | `reordered` |
//! | The database crashed outside a restart, and is still down long after the dismissal | The queue is set aside for an operator | `interrupted` |

mod clients;
mod control;
mod fence_raiser;
mod lease;
mod main_loop;
mod peers;
mod queue;
mod replay;
mod rules;
mod source;
mod state;
mod table;
#[cfg(test)]
mod tests;
mod upstream;
mod waiting;

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use aegis_updates_node::data::fence::{Facts, Mode, Terms, next_mode};
use anyhow::{Context, Result, bail};
use serde::{Deserialize, Serialize};
use tokio::sync::{Mutex, Semaphore};
use tokio::task::JoinSet;
use tokio::time::Instant;
use tokio_util::task::TaskTracker;

pub(crate) use self::control::Control;
use self::control::Flag;
pub use self::control::fence_marker;
use self::lease::Lease;
use self::queue::Queue;
use self::rules::Rules;
pub(crate) use self::rules::probe;
pub(crate) use self::source::{Obstacle, try_source};
use self::state::State;
use self::upstream::Upstream;

const POLL_INTERVAL: Duration = Duration::from_millis(10);
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// The most disk space that stored writes may use. Further writes are refused.
const STORE_BYTES_MAX: u64 = 256 << 20;
/// The firewall mark (`SO_MARK`) on the listener's sockets. The rules exempt marked connections. The
/// mark also distinguishes a connection that the rules diverted to the listener from one that the
/// database accepted, although both have the same port. The value avoids the higher bits, which
/// container networks and VPNs interpret.
const OWN_MARK: u32 = 0x61;

/// What a listener protects, and how it treats clients. It is fixed for the life of the process.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListenerSettings {
    /// The address at which this host reaches the database.
    pub database: SocketAddr,
    /// The address that the database listens on, which may be a wildcard.
    pub bind: IpAddr,
    /// The addresses from which peers connect. Empty if no peer replicates to this node.
    pub peers: BTreeSet<IpAddr>,
    /// Whether a hold shuts clients out. If false, a hold only stores the peers' writes.
    #[serde(default)]
    pub refuses_clients: bool,
    /// Whether clients that are shut out wait for up to `CLIENT_WAIT`, instead of being refused at once.
    #[serde(default)]
    pub clients_wait: bool,
    /// The load balancers that poll the daemon's HAProxy agent check. They are refused at once,
    /// because a wait would delay their health checks.
    #[serde(default)]
    pub balancers: BTreeSet<IpAddr>,
}

impl ListenerSettings {
    /// Whether a running listener with these settings also does what the `wanted` settings require. It
    /// is then kept, because replacing it would leave a moment without protection.
    pub(crate) fn covers(&self, wanted: &Self) -> bool {
        self.database == wanted.database
            && self.bind == wanted.bind
            && self.refuses_clients == wanted.refuses_clients
            && self.clients_wait == wanted.clients_wait
            && self.peers.is_empty() == wanted.peers.is_empty()
            && self.peers.is_superset(&wanted.peers)
    }
}

/// What the main loop shares with the tasks that serve connections.
struct Listener {
    settings: ListenerSettings,
    control: Control,
    lease: Lease,
    /// The listener's own client for the database.
    upstream: Upstream,
    /// Limits how many requests of shut-out clients may wait in this process.
    waiting_slots: Semaphore,
    /// Waiting clients' writes take this lock in turn, and so reach the database in order of arrival. The
    /// value is when the first write in line last found the database unavailable.
    turn: Mutex<Instant>,
    state: Mutex<State>,
    /// The connections that the listener has accepted. The process exits only after they have closed.
    connections: TaskTracker,
    /// The writes that the listener is forwarding to the database. A fence begins only after they have
    /// ended, because they could still change the record counts.
    forwarded_writes: TaskTracker,
}

/// Runs until every stored write is delivered and the listener is dismissed. Returns at once if
/// another listener is running. An error is also written to a file for the daemon.
pub(crate) async fn run(settings: ListenerSettings, directory: &Path) -> Result<()> {
    let control = Control::new(directory);
    let Some(lock) = control.lock().await? else {
        return Ok(());
    };
    let connections = TaskTracker::new();
    let result = listen(settings, &control, connections.clone()).await;
    result.inspect_err(|error| control.record_error(&format!("{error:#}")))?;
    // Unlock first, so that a new listener can start while the remaining connections finish.
    drop(lock);
    connections.close();
    connections.wait().await;
    Ok(())
}

/// Installs the rules, serves until the listener is dismissed, and removes the rules.
async fn listen(
    settings: ListenerSettings,
    control: &Control,
    connections: TaskTracker,
) -> Result<()> {
    reset_status(control)?;
    if settings.refuses_clients && settings.database.is_ipv6() {
        rules::add_ipv6_source().await?;
    }
    // If clients will be shut out, tell the daemon to connect from the address that the rules exempt.
    control.set_marker(settings.refuses_clients.then_some(settings.database))?;
    let queue = Queue::open(control.clone(), STORE_BYTES_MAX)?;
    let cannot_listen = "cannot open a transparent socket";
    let sockets = peers::bind(&settings).context(cannot_listen)?;
    let targets: io::Result<_> = sockets.iter().map(|socket| socket.local_addr()).collect();
    // `nft` is the child process that owns the firewall rules. The kernel removes them when it exits.
    let (rules, mut nft) = Rules::install(&settings, targets.context(cannot_listen)?).await?;
    let lease = Lease::new(control.clone());
    let waiting_slots = waiting::slots();
    let mut state = State {
        control: control.clone(),
        rules,
        queue: Some(queue),
        is_overtaking: false,
        fences_raised: 0,
        admitted_packets: 0,
    };
    state.rules.set(Mode::Standby).await?;
    // Tell the daemon that the rules are in place.
    control.announce()?;
    enter_first_mode(&mut state, &lease).await?;

    let listener = Arc::new(Listener {
        upstream: Upstream::new(&settings),
        settings,
        control: control.clone(),
        lease,
        waiting_slots,
        turn: Mutex::new(Instant::now()),
        state: Mutex::new(state),
        connections,
        forwarded_writes: TaskTracker::new(),
    });
    // A closed tracker still counts new writes, and its `wait` returns whenever none is left.
    listener.forwarded_writes.close();
    let accept = |socket| peers::accept(socket, listener.clone());
    let mut tasks: JoinSet<()> = sockets.into_iter().map(accept).collect();
    // The lease expires unless the daemon renews it, which is how the listener notices a dead daemon.
    let timekeeper = listener.clone();
    let has_peers = !listener.settings.peers.is_empty();
    tasks.spawn(async move { timekeeper.lease.keep_time(has_peers).await });
    tokio::select! {
        result = listener.follow_daemon() => result?,
        result = listener.expire_client_wait() => result?,
        result = listener.watch_source() => result?,
        _ = nft.wait() => bail!("nft exited, which removed its rules"),
    }
    let _ = nft.kill().await;
    // The remaining connections must not pass a later listener's fence, so give up the exemptions.
    listener.upstream.retire();
    Ok(control.set_marker(None)?)
}

/// Resets the files from which the daemon learns the listener's state, because a killed listener may have
/// left outdated ones.
fn reset_status(control: &Control) -> Result<()> {
    control.lower_fence()?;
    control.confirm_terms(&Terms::Everyone)?;
    Ok(control.set(Flag::OPEN, false)?)
}

/// Enters the mode that suits the daemon's order and any writes that an earlier listener left undelivered.
async fn enter_first_mode(state: &mut State, lease: &Lease) -> Result<()> {
    let facts = Facts {
        has_writes: state.has_writes(),
        ..Facts::default()
    };
    let mode = next_mode(Mode::Standby, &lease.order(), facts);
    if !facts.has_writes {
        // Writes go straight to the database until `enter` opens a new queue for a hold or a crash.
        state.queue = None;
    }
    state.enter(mode, lease).await
}

//! The listener: a root process that keeps writes away from the database during a restart. It stores
//! the writes that peers replicate meanwhile, and replays them in order afterwards. It runs from the
//! node's restart to the end of the plan, and survives a restart of the daemon.
//!
//! | Term | Meaning |
//! |---|---|
//! | Hold | The daemon's order for a restart: store the peers' writes, and shut clients out |
//! | Fence | A period of a hold in which firewall rules let no client reach the database. Record counts from before and after the restart are then comparable |
//! | Fence source | The source address that passes the fence. The daemon's own requests use it |
//! | Marker | A file that tells the daemon to connect from the fence source |
//! | Release | The end of a hold. The replay may start |
//! | Standby | After the replay, the listener stays in case the database crashes |
//! | Dismissal | The end of the standby. The listener exits once it has replayed everything |
//! | Lease | A file that the daemon touches every second. Its expiry releases and dismisses the listener |
//!
//! This file has the setup and the main loop. The loop reads the daemon's order from the files in
//! `control`, gathers the facts, lets the pure function `next_mode` choose who may reach the
//! database, and has `state` put that mode into effect.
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
mod peers;
mod queue;
mod replay;
mod rules;
mod source;
mod state;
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

use aegis_updates_node::data::fence::{Facts, Mode, Order, Terms, next_mode};
use anyhow::{Context, Result, bail};
use serde::{Deserialize, Serialize};
use tokio::sync::{Mutex, Semaphore};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};
use tokio_util::task::TaskTracker;

pub(crate) use self::control::Control;
use self::control::Flag;
pub use self::control::fence_marker;
use self::fence_raiser::FenceRaiser;
use self::lease::Lease;
use self::queue::Queue;
use self::rules::Rules;
pub(crate) use self::rules::probe;
pub(crate) use self::source::Obstacle;
pub(crate) use self::source::try_source;
use self::state::State;
use self::upstream::Upstream;

const SOURCE_CHECK_INTERVAL: Duration = Duration::from_secs(1);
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
    /// A hold shuts clients out. Otherwise it only stores the peers' writes.
    #[serde(default)]
    pub refuses_clients: bool,
    /// Clients that are shut out wait for `CLIENT_WAIT` before they are refused.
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
    /// Limits the clients' requests that wait in this process.
    waiting_slots: Semaphore,
    /// The writes of waiting clients queue up for this lock, and so reach the database in order of
    /// arrival. The value is the time at which the write at the head of the line last had to wait.
    turn: Mutex<Instant>,
    state: Mutex<State>,
    /// The connections that the listener has accepted. The process exits only after them.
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
    // The next listener need not wait for these connections.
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
    // A killed listener may have left files that claim a fence, or that clients reach the database.
    // Reset them to the defaults.
    control.lower_fence()?;
    control.confirm_terms(&Terms::Everyone)?;
    control.set(Flag::OPEN, false)?;
    if settings.refuses_clients && settings.database.is_ipv6() {
        rules::add_ipv6_source().await?;
    }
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
    control.announce()?;
    // An earlier listener may have left writes undelivered.
    let facts = Facts {
        has_writes: state.has_writes(),
        ..Facts::default()
    };
    let mode = next_mode(Mode::Standby, &lease.order(), facts);
    state.queue.take_if(|_| !facts.has_writes);
    state.enter(mode, &lease).await?;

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
    listener.upstream.retire();
    Ok(control.set_marker(None)?)
}

impl Listener {
    /// The main loop. Returns once the mode is `Off`.
    async fn follow_daemon(&self) -> Result<()> {
        // Waits for the clients' running requests to end, and then records the fence. It exists from
        // the start of a hold until the database is up after the release.
        let mut raiser: Option<FenceRaiser> = None;
        // `wanted_at` is when the daemon last needed this listener. `progressed_at` is when the replay
        // last made progress or could not run. `next_mode` times out on both.
        let mut wanted_at = Instant::now();
        let mut progressed_at = Instant::now();
        loop {
            let mode = self.state.lock().await.rules.mode();
            let may_replay = mode != Mode::Standby && self.lease.is_released();
            // The release is read again, because a new restart may have begun during the probe.
            let mut is_up = may_replay && self.is_database_up().await && self.lease.is_released();
            if is_up {
                if let Some(raiser) = raiser.take() {
                    raiser.end().await?;
                }
                is_up = self.replay(&mut progressed_at).await?;
            }
            // If the replay is stuck for too long, `next_mode` ends the fence to let clients in. That
            // time counts only while the database's port is open. While it is closed, clients could not
            // connect anyway, and an unbroken fence proves that a rollback can restore the
            // data-directory copy without losing a write.
            let database = self.settings.database;
            if !may_replay || source::accepting_socket(database).await.is_none() {
                progressed_at = Instant::now();
            }
            let mut state = self.state.lock().await;
            let order = self.lease.order();
            if matches!(order, Order::Restart(_)) && raiser.is_none() {
                raiser = Some(FenceRaiser::new(self));
                // A stalled replay may have let new writes overtake the queue. During a restart, every
                // write must be stored again.
                state.is_overtaking = false;
            }
            if raiser.is_some() || order != Order::Leave {
                wanted_at = Instant::now();
            }
            let facts = Facts {
                can_fence: self.upstream.uses_fence_source(),
                have_requests_ended: raiser
                    .as_ref()
                    .is_some_and(FenceRaiser::have_requests_ended),
                has_writes: state.has_writes(),
                is_database_up: is_up,
                stalled_ms: progressed_at.elapsed().as_millis() as u64,
                dismissed_ms: wanted_at.elapsed().as_millis() as u64,
            };
            let next = next_mode(state.rules.mode(), &order, facts);
            if next != state.rules.mode() {
                state.enter(next, &self.lease).await?;
            }
            drop(state);
            if let Some(raiser) = &mut raiser {
                raiser.advance(next, &order).await?;
            }
            match next {
                Mode::Off => return Ok(()),
                // Something has changed, so the next step may be due at once.
                _ if next != mode || is_up => {}
                _ if may_replay => sleep(RETRY_PAUSE).await,
                _ => sleep(POLL_INTERVAL).await,
            }
        }
    }

    /// Refuses waiting clients once their time is up or the daemon has given up on the restart. It
    /// runs beside the main loop, so a slow step cannot delay it.
    async fn expire_client_wait(&self) -> Result<()> {
        loop {
            sleep(RETRY_PAUSE).await;
            let rules = &mut self.state.lock().await.rules;
            let were_waiting = rules.makes_clients_wait();
            rules.has_given_up = self.control.has_given_up();
            rules.set(rules.mode()).await?;
            if were_waiting && !rules.makes_clients_wait() {
                let _ = self.control.set(Flag::REFUSED, true);
            }
        }
    }

    /// Suspends the fence while the host's own firewall blocks the fence source. The daemon could not
    /// verify the database through such a fence, so clients would be shut out indefinitely.
    async fn watch_source(&self) -> Result<()> {
        loop {
            // After a failed restart, the fence may be guarding damaged data. The daemon then decides
            // when it ends.
            let is_left_to_daemon = self.control.has_given_up()
                && self.control.shuts_clients_out()
                && !self.lease.is_released();
            if self.settings.refuses_clients && !is_left_to_daemon {
                self.check_source().await?;
            }
            sleep(SOURCE_CHECK_INTERVAL).await;
        }
    }

    /// Tests the fence source, and makes this process and the daemon use it only if it works.
    async fn check_source(&self) -> Result<()> {
        let database = self.settings.database;
        let Some(result) = try_source(database).await else {
            return Ok(());
        };
        let works = result.is_ok();
        let has_changed = works != self.upstream.uses_fence_source();
        // If the default source address is blocked too, changing to it would not help.
        if has_changed && (works || self.upstream.accepts_default_source().await) {
            self.control.set_marker(works.then_some(database))?;
            self.upstream.set_uses_fence_source(works);
        }
        Ok(())
    }
}

//! The listener: a root process that keeps writes away from the database during a restart. It stores
//! the writes that peers replicate meanwhile, and replays them in order afterwards. It runs from the
//! node's restart to the end of the plan, and survives a restart of the daemon.
//!
//! | Term | Meaning |
//! |---|---|
//! | Hold | The daemon's order for a restart: store the peers' writes, and shut clients out |
//! | Fence | A period of a hold in which firewall rules let no client reach the database. Record counts from before and after the restart are then comparable |
//! | Fence source | The source IP address that the rules let through a fence. The daemon's own requests use it |
//! | Marker | A file that tells the daemon to connect from the fence source |
//! | Release | The daemon's end of a hold, which allows the replay |
//! | Dismissal | The daemon's order to exit once every stored write is replayed (`Order::Leave`) |
//! | Lease | A file that the daemon touches every second. Its expiry counts as a release and a dismissal |
//!
//! A `Mode` is the set of firewall rules in force. The listener starts in `Standby`, where peers and
//! clients reach the database, and the peers' writes are stored only if the database's port is closed. A
//! hold changes to a mode that diverts all peers to the listener. After the replay, the listener returns to
//! `Standby` in case the database crashes, and after its dismissal it exits in `Off`.
//!
//! This file has the setup and the main loop. The loop reads the daemon's order from files (`control`),
//! lets the pure function `next_mode` choose the mode, and has `state` put that mode into effect.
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
    /// value is the last time at which a write that held the lock had to wait.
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
    // The daemon learns the listener's state from files, and a killed listener may have left outdated ones.
    // Reset them: no fence is up, nobody is exempt from the next fence (`Terms::Everyone`), and the
    // database is not yet known to be open to peers and clients (`Flag::OPEN`).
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
    // An earlier listener may have left writes undelivered. If it left none, the queue is closed, and
    // writes go straight to the database until `enter` opens a new one for a hold or a crash.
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
        // The `raiser` waits for the clients' running requests to end, and then tells the daemon that the
        // fence is up. It exists from the start of a hold until the database is up after the release.
        let mut raiser: Option<FenceRaiser> = None;
        // `wanted_at` is when the daemon last needed this listener. Long after that, `next_mode` abandons
        // the replay. `progressed_at` is when the replay last made progress or could not run.
        let mut wanted_at = Instant::now();
        let mut progressed_at = Instant::now();
        loop {
            let mode = self.state.lock().await.rules.mode();
            let may_replay = mode != Mode::Standby && self.lease.is_released();
            // Check `is_released` again, because the daemon may have begun a new hold during the probe.
            let mut is_up = may_replay && self.is_database_up().await && self.lease.is_released();
            if is_up {
                if let Some(raiser) = raiser.take() {
                    raiser.end().await?;
                }
                is_up = self.replay(&mut progressed_at).await?;
            }
            // If `progressed_at` gets too old, `next_mode` ends the fence, so that a stuck replay does not
            // keep clients out. Reset it while the database's port is closed. Clients could not connect
            // anyway, and keeping the fence proves that none has written, so a rollback can still restore
            // the copy of the data directory without a loss.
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

    /// Switches the rules from making clients wait to refusing them, once `CLIENT_WAIT` has passed or the
    /// daemon has stopped working on a failed restart (`has_given_up`). `Flag::REFUSED` tells the daemon
    /// so. This runs beside the main loop, so a slow step there cannot delay it.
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

    /// Tests the fence source every second. If the host's own firewall blocks that address, the main loop
    /// lets clients in. The daemon could not reach the database to verify it, so keeping the fence would
    /// shut clients out indefinitely.
    async fn watch_source(&self) -> Result<()> {
        loop {
            // After a failed restart, the fence may be keeping clients from damaged data. Skip the test
            // then, so that only the daemon can end that fence.
            let is_left_to_daemon = self.control.has_given_up()
                && self.control.shuts_clients_out()
                && !self.lease.is_released();
            if self.settings.refuses_clients && !is_left_to_daemon {
                self.check_source().await?;
            }
            sleep(SOURCE_CHECK_INTERVAL).await;
        }
    }

    /// Tests the fence source, and makes this process and the daemon use it only if it works. An
    /// inconclusive test, as when the database is down, changes nothing.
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

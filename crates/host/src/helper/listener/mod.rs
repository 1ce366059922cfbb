//! The listener: a process that stores the writes that peers replicate while the database is down,
//! and replays them in order. It runs from the node's restart to the end of the plan.
//!
//! ```text
//!            +--a write finds the port closed--> Diverting --+
//!            |                                       | hold  | released, database healthy,
//! Off <-- Standby --hold--> Closing --> Fenced <-----+       | queue replayed
//!            ^                            |                  |
//!            +----------------------------+------------------+
//! ```
//!
//! For a planned restart the daemon *holds* the listener, which then also shuts clients out. The time
//! until the replay begins is a *fence*: the data is known not to change. The daemon *releases* the
//! listener after it has checked the data. The standby is no fence, because clients reach the
//! database. If the daemon stops renewing its lease, the listener replays and exits without it.
//!
//! Writes are still stored during the replay, so a new write cannot overtake an older one. If the
//! queue does not shrink, new writes are let past it, and that is reported as a possible loss.

mod clients;
mod control;
mod lease;
mod peers;
mod queue;
mod rules;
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

use serde::{Deserialize, Serialize};
use tokio::sync::{Mutex, Semaphore};
use tokio::task::{JoinSet, block_in_place};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::task::TaskTracker;

use self::clients::{Clients, REQUEST_GRACE};
use self::control::Flag;
pub use self::control::{Control, fence_marker};
use self::lease::Lease;
use self::queue::Queue;
pub use self::rules::probe;
use self::rules::{Mode, Rules};
use self::upstream::{Delivery, Upstream};

/// If the queue is no shorter after this much replay, new writes are let past it.
const CATCH_UP_INTERVAL: Duration = Duration::from_secs(30);
/// How long clients wait for the database. They are then refused, so that a proxy fails over.
const CLIENT_WAIT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(10);
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// The most disk space that stored writes may use. Further writes are refused.
const STORE_BYTES_MAX: u64 = 256 << 20;
/// How long a standby with stored writes waits for the database after the plan or the lease ends.
const OVERTIME: Duration = Duration::from_secs(600);
/// The mark (`SO_MARK`) of the listener's sockets. It exempts their connections from the rules, and
/// distinguishes a diverted connection from the database's, which has the same port. It avoids the
/// higher bits, which container networks and VPNs interpret.
const OWN_MARK: u32 = 0x61;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Settings {
    pub database: SocketAddr,
    /// The address that the database listens on, which may be a wildcard.
    pub bind: IpAddr,
    /// Empty if no peer replicates to this node.
    pub peers: BTreeSet<IpAddr>,
    #[serde(default)]
    pub refuses_clients: bool,
    /// Clients that are shut out wait for `CLIENT_WAIT` before they are refused.
    #[serde(default)]
    pub clients_wait: bool,
    /// The load balancers that an agent check drains. They never wait, because that would delay their
    /// health checks.
    #[serde(default)]
    pub balancers: BTreeSet<IpAddr>,
}

impl Settings {
    /// Whether a listener with these settings can stay in place of one with `wanted`. Replacing it
    /// would leave a moment without protection.
    pub fn covers(&self, wanted: &Self) -> bool {
        let fixed = |it: &Self| {
            (
                it.database,
                it.bind,
                it.refuses_clients,
                it.clients_wait,
                it.peers.is_empty(),
            )
        };
        fixed(self) == fixed(wanted) && self.peers.is_superset(&wanted.peers)
    }
}

struct Listener {
    settings: Settings,
    control: Control,
    lease: Lease,
    upstream: Upstream,
    /// Limits the clients' requests that wait in this process.
    waiting_slots: Semaphore,
    state: Mutex<State>,
    connections: TaskTracker,
    /// The writes that this process is passing on. A fence must wait for them.
    forwarded_writes: TaskTracker,
}

struct State {
    rules: Rules,
    /// `None` while writes go straight to the database.
    queue: Option<Queue>,
    /// New replicated writes go straight to the database, although the queue is not empty.
    is_overtaking: bool,
}

/// Runs until every stored write is delivered and no standby is wanted. An error is also written to
/// a file for the daemon.
pub async fn run(settings: Settings, directory: &Path) -> Result<(), String> {
    let control = Control::new(directory);
    let Some(lock) = control.lock().await? else {
        return Ok(());
    };
    let connections = TaskTracker::new();
    let result = listen(settings, &control, connections.clone()).await;
    result.inspect_err(|error| control.record_error(error))?;
    // The next listener need not wait for these connections.
    drop(lock);
    connections.close();
    connections.wait().await;
    Ok(())
}

async fn listen(
    settings: Settings,
    control: &Control,
    connections: TaskTracker,
) -> Result<(), String> {
    control.lower_fence()?;
    control.set(Flag::Open, false)?;
    if settings.refuses_clients && settings.database.is_ipv6() {
        rules::add_ipv6_source().await?;
    }
    control.set_marker(settings.refuses_clients.then_some(settings.database))?;
    let queue = Queue::open(control.clone(), STORE_BYTES_MAX)?;
    let cannot_listen = |error| format!("cannot open a transparent socket: {error}");
    let sockets = peers::bind(&settings).map_err(cannot_listen)?;
    let targets: io::Result<_> = sockets.iter().map(|socket| socket.local_addr()).collect();
    let (rules, mut nft) = Rules::install(&settings, targets.map_err(cannot_listen)?).await?;
    let listener = Arc::new(Listener {
        upstream: Upstream::new(&settings),
        settings,
        control: control.clone(),
        lease: Lease::new(control.clone()),
        waiting_slots: waiting::slots(),
        state: Mutex::new(State {
            rules,
            queue: None,
            is_overtaking: false,
        }),
        connections,
        forwarded_writes: TaskTracker::new(),
    });
    listener.forwarded_writes.close();
    {
        let mut state = listener.state.lock().await;
        state.rules.set(Mode::Standby).await?;
        control.announce()?;
        if queue.length() == 0 && listener.lease.is_released() {
            listener.stand_by(&mut state).await?;
        } else {
            state.queue = Some(queue);
            listener.divert(&mut state, Mode::Diverting).await?;
        }
    }
    let accept = |socket| peers::accept(socket, listener.clone());
    let mut tasks: JoinSet<()> = sockets.into_iter().map(accept).collect();
    let own = listener.clone();
    tasks.spawn(async move { own.lease.keep_time(!own.settings.peers.is_empty()).await });
    tokio::select! {
        result = listener.follow_daemon() => result?,
        result = listener.limit_wait() => result?,
        _ = nft.wait() => return Err("nft exited, which removed its rules".to_owned()),
    }
    let _ = nft.kill().await;
    control.set_marker(None)
}

impl Listener {
    async fn follow_daemon(&self) -> Result<(), String> {
        let (mut fences, mut wanted_at) = (0, Instant::now());
        loop {
            if !self.lease.is_released() {
                fences += 1;
                self.hold(fences).await?;
                wanted_at = Instant::now();
            }
            let is_wanted = self.lease.wants_standby();
            if is_wanted {
                wanted_at = Instant::now();
            }
            let mut state = self.state.lock().await;
            match state.rules.mode() {
                Mode::Standby if is_wanted => {}
                Mode::Standby => return state.rules.set(Mode::Off).await,
                Mode::Diverting if wanted_at.elapsed() >= OVERTIME => {
                    block_in_place(|| state.queue.take().map_or(Ok(()), Queue::abandon))?;
                    return state.rules.set(Mode::Off).await;
                }
                _ => {
                    drop(state);
                    self.replay().await?;
                    continue;
                }
            }
            drop(state);
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Refuses clients once they have waited too long, whichever step is slow.
    async fn limit_wait(&self) -> Result<(), String> {
        loop {
            sleep(RETRY_PAUSE).await;
            let rules = &mut self.state.lock().await.rules;
            rules.set(rules.mode()).await?;
        }
    }

    /// Stores every replicated write from now on, in `mode` or a stricter one that is in effect.
    async fn divert(&self, state: &mut State, mode: Mode) -> Result<(), String> {
        self.control.set(Flag::Open, false)?;
        if state.queue.is_none() {
            state.queue = Some(block_in_place(|| {
                Queue::open(self.control.clone(), STORE_BYTES_MAX)
            })?);
        }
        state.rules.set(mode.max(state.rules.mode())).await?;
        self.control.set(Flag::Active, true)
    }

    async fn stand_by(&self, state: &mut State) -> Result<(), String> {
        state.rules.set(Mode::Standby).await?;
        (state.queue, state.is_overtaking) = (None, false);
        self.control.set(Flag::Open, true)
    }

    /// Keeps all writes from the database until the listener is released and the database is up.
    async fn hold(&self, fence: u64) -> Result<(), String> {
        let mut state = self.state.lock().await;
        state.is_overtaking = false;
        if self.settings.refuses_clients {
            self.divert(&mut state, Mode::Closing).await?;
            drop(state);
            self.raise_fence(fence).await?;
        } else {
            self.divert(&mut state, Mode::Diverting).await?;
            drop(state);
        }
        loop {
            if !self.lease.is_released() {
                sleep(POLL_INTERVAL).await;
            } else if !self.is_database_up().await {
                sleep(RETRY_PAUSE).await;
            } else if self.lease.is_released() {
                return self.control.lower_fence();
            }
        }
    }

    async fn raise_fence(&self, number: u64) -> Result<(), String> {
        let mut clients = Clients::of(&self.settings);
        let (disconnected, forwarded) = tokio::join!(
            clients.disconnect(REQUEST_GRACE),
            timeout(REQUEST_GRACE, self.forwarded_writes.wait())
        );
        // A request that cannot be cut must be able to finish, or the database would never exit.
        if disconnected.is_err() || forwarded.is_err() {
            return self.control.set(Flag::Unfenced, true);
        }
        self.state.lock().await.rules.set(Mode::Fenced).await?;
        // A handshake may have completed since. If this fails, `settle` still reports the request.
        let _ = clients.disconnect(Duration::ZERO).await;
        self.control.set(Flag::Cut, clients.settle().await)?;
        self.control.raise_fence(number)
    }

    /// Without peers, the database may use TLS, and there is nothing to deliver.
    async fn is_database_up(&self) -> bool {
        match self.settings.peers.is_empty() {
            true => self.upstream.is_listening().await,
            false => self.upstream.is_healthy().await,
        }
    }

    /// Delivers the stored writes and returns to the standby. Ends early if the listener is held or
    /// the database fails.
    async fn replay(&self) -> Result<(), String> {
        let (control, mut is_up) = (&self.control, self.is_database_up().await);
        // When the queue's length was last noted, and that length.
        let mut progress: Option<(Instant, usize)> = None;
        while is_up {
            let mut guard = self.state.lock().await;
            let state = &mut *guard;
            let Some(queue) = state.queue.as_mut().filter(|_| self.lease.is_released()) else {
                return Ok(());
            };
            // Aegis rewrites its SQL file for each statement, so with large tables the peers can add
            // statements faster than one connection delivers them.
            if progress.is_none_or(|(at, _)| at.elapsed() >= CATCH_UP_INTERVAL) {
                let before = progress.replace((Instant::now(), queue.length()));
                if before.is_some_and(|(_, length)| queue.length() >= length) {
                    state.is_overtaking = true;
                    block_in_place(|| queue.note_reordering())?;
                }
            }
            let Some(statement) = block_in_place(|| queue.begin_delivery())? else {
                // The daemon may be withdrawing the release right now. This side clears `active` and
                // then reads `release`, while the daemon removes `release` and then reads `active`. At
                // least one of them therefore sees the other's change.
                control.set(Flag::Active, false)?;
                return match self.lease.is_released() {
                    true => self.stand_by(state).await,
                    false => Ok(()),
                };
            };
            drop(guard);
            let delivery = self.upstream.deliver(statement).await;
            is_up = matches!(delivery, Delivery::Applied | Delivery::Rejected);
            if let Some(queue) = self.state.lock().await.queue.as_mut() {
                block_in_place(|| queue.finish_delivery(delivery))?;
            }
        }
        sleep(RETRY_PAUSE).await;
        Ok(())
    }
}

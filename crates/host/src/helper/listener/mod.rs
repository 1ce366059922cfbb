//! The listener: a process that stores the writes that peers replicate while the database is down,
//! and replays them in order. It runs from the node's restart to the end of the plan.
//!
//! Its phase is the `Mode` of its firewall rules:
//!
//! | Phase | Peers' writes | Clients | Ends when |
//! |---|---|---|---|
//! | `Standby` | Reach the database | Served | A write finds the port closed, or the daemon holds or dismisses the listener |
//! | `Diverting` | Stored | Served | The queue is replayed or abandoned, or a hold shuts clients out |
//! | `Closing` | Stored | Cannot connect | Open requests have finished or were cut |
//! | `Fenced` | Stored | Shut out | The queue is replayed, and the listener returns to `Standby` |
//! | `Off` | Reach the database | Served | The process exits |
//!
//! The daemon sets two independent switches, which the listener reads through `Lease`:
//!
//! - **Held or released** decides whether it may replay. The daemon holds it before a planned restart,
//!   and releases it after checking the data.
//! - **Wanted or dismissed** decides whether it stays once nothing is stored. It is wanted while the
//!   active plan is working on this node or has restarted it. A dismissal does not end a hold.
//!
//! If the daemon stops renewing its lease, the listener counts as released and dismissed. A hold has no
//! time limit: it ends once the listener is released and the database is up. `next_step` chooses what
//! happens outside a hold.
//!
//! The daemon cannot see the phase. It reads these files through `Control`:
//!
//! | File | Exists | The daemon infers |
//! |---|---|---|
//! | `Flag::OPEN` | In `Standby` | The replay is over, and clients can connect |
//! | `Flag::ACTIVE` | From the diversion to the end of the replay | Peers' writes come here |
//! | The fence | From `Fenced` to the end of the hold | No new write can start, so one count is enough |
//! | `Flag::CUT` | With the fence | A disconnected client's request may still change the data |
//! | `Flag::UNFENCED` | Instead of the fence | No fence will come, so it must count repeatedly |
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
//! | Still `Diverting`, outside a hold, `ABANDON_AFTER` after the dismissal | The queue is set aside for an operator | `interrupted` |
//!
//! In a hold, and in `Closing` or `Fenced`, the queue waits for the database indefinitely.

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

use anyhow::{Context, Result, bail};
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
/// How long a dismissed listener in `Diverting` waits for the database. It does not apply to a hold.
const ABANDON_AFTER: Duration = Duration::from_secs(600);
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
        self.database == wanted.database
            && self.bind == wanted.bind
            && self.refuses_clients == wanted.refuses_clients
            && self.clients_wait == wanted.clients_wait
            && self.peers.is_empty() == wanted.peers.is_empty()
            && self.peers.is_superset(&wanted.peers)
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

/// Where writes go. One lock covers it, so no write is stored while the phase changes.
///
/// After `start`, these are true whenever the lock is free, unless a transition has failed partway:
///
/// | `rules.mode()` | `queue` | `Flag::OPEN` | `Flag::ACTIVE` |
/// |---|---|---|---|
/// | `Standby` | `None` | Set | Clear |
/// | `Diverting`, `Closing`, `Fenced` | `Some`, possibly empty | Clear | Set |
/// | `Off`, which is final | `None` | Set, or clear after `Step::Abandon` | Clear |
///
/// Until `Off`, only `stand_by` relaxes the mode, and only with an empty queue.
struct State {
    control: Control,
    rules: Rules,
    /// `None` while writes go straight to the database.
    queue: Option<Queue>,
    /// New replicated writes go straight to the database, although the queue is not empty.
    is_overtaking: bool,
}

impl State {
    /// Enters the first phase. `queue` has the writes that an earlier listener left undelivered.
    async fn start(&mut self, queue: Queue, lease: &Lease) -> Result<()> {
        self.rules.set(Mode::Standby).await?;
        self.control.announce()?;
        if queue.length() == 0 && lease.is_released() {
            return self.stand_by().await;
        }
        self.queue = Some(queue);
        self.divert(Mode::Diverting).await
    }

    /// Stores every replicated write from now on, and tightens the rules to `at_least`.
    async fn divert(&mut self, at_least: Mode) -> Result<()> {
        self.control.set(Flag::OPEN, false)?;
        if self.queue.is_none() {
            let open = || Queue::open(self.control.clone(), STORE_BYTES_MAX);
            self.queue = Some(block_in_place(open)?);
        }
        // Stricter rules stay. Otherwise, storing a peer's write while `Fenced` would let clients in.
        let is_too_lax = self.rules.mode() < at_least;
        if is_too_lax {
            self.rules.set(at_least).await?;
        }
        Ok(self.control.set(Flag::ACTIVE, true)?)
    }

    /// Lets peers and clients reach the database. The queue must be empty.
    async fn stand_by(&mut self) -> Result<()> {
        self.rules.set(Mode::Standby).await?;
        self.queue = None;
        self.is_overtaking = false;
        Ok(self.control.set(Flag::OPEN, true)?)
    }
}

/// What the listener finds once it has delivered every stored write.
#[derive(Debug, PartialEq, Eq)]
enum Replayed {
    /// It returns to `Standby`.
    Released,
    /// The daemon has begun another hold, and may be about to stop the database. The phase and the empty
    /// queue stay, so writes are still stored, and another replay follows that hold.
    HeldAgain,
}

/// Clears `Flag::ACTIVE`, unless the daemon holds the listener again.
///
/// No lock covers both processes. This side clears `ACTIVE` and then reads the release, while the daemon
/// withdraws the release and then waits for `ACTIVE`. At least one therefore sees the other's change,
/// and the daemon never relies on a diversion that is about to end.
fn finish_replay(control: &Control, lease: &Lease) -> Result<Replayed> {
    control.set(Flag::ACTIVE, false)?;
    if lease.is_released() {
        return Ok(Replayed::Released);
    }
    control.set(Flag::ACTIVE, true)?;
    Ok(Replayed::HeldAgain)
}

/// What the listener does next, outside a hold.
#[derive(Debug, PartialEq, Eq)]
enum Step {
    /// Nothing is stored, and the daemon wants the listener to stay.
    Wait,
    /// Nothing is stored, and the listener is dismissed.
    Exit,
    /// Sets the stored writes aside on disk, reports that, and exits.
    Abandon,
    /// Delivers the stored writes if the database is up, and otherwise pauses briefly.
    Replay,
}

/// `dismissed_for` is the time since the daemon last held the listener or wanted it to stay.
fn next_step(phase: Mode, is_wanted: bool, dismissed_for: Duration) -> Step {
    match phase {
        Mode::Standby if is_wanted => Step::Wait,
        Mode::Standby => Step::Exit,
        Mode::Diverting if dismissed_for >= ABANDON_AFTER => Step::Abandon,
        // `Off` only completes the match: `State::start` leaves it, and the main loop returns as soon as
        // it sets it again.
        Mode::Diverting | Mode::Closing | Mode::Fenced | Mode::Off => Step::Replay,
    }
}

/// When a replay last sampled the queue's length, and that length.
struct Progress(Option<(Instant, usize)>);

impl Progress {
    /// Takes a sample once per `CATCH_UP_INTERVAL`, and returns true if the queue has not shrunk.
    ///
    /// Aegis rewrites its SQL file for each statement, so with large tables the peers can add
    /// statements faster than one connection delivers them. The replay would then never end.
    fn detect_stall(&mut self, now: Instant, length: usize) -> bool {
        if self.0.is_some_and(|(at, _)| now - at < CATCH_UP_INTERVAL) {
            return false;
        }
        let previous = self.0.replace((now, length));
        previous.is_some_and(|(_, previous_length)| length >= previous_length)
    }
}

/// Runs until every stored write is delivered and the listener is dismissed. An error is also written
/// to a file for the daemon.
pub async fn run(settings: Settings, directory: &Path) -> Result<()> {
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
async fn listen(settings: Settings, control: &Control, connections: TaskTracker) -> Result<()> {
    // A listener that was killed may have left these behind.
    control.lower_fence()?;
    control.set(Flag::OPEN, false)?;
    if settings.refuses_clients && settings.database.is_ipv6() {
        rules::add_ipv6_source().await?;
    }
    control.set_marker(settings.refuses_clients.then_some(settings.database))?;
    let queue = Queue::open(control.clone(), STORE_BYTES_MAX)?;
    let cannot_listen = "cannot open a transparent socket";
    let sockets = peers::bind(&settings).context(cannot_listen)?;
    let targets: io::Result<_> = sockets.iter().map(|socket| socket.local_addr()).collect();
    let (rules, mut nft) = Rules::install(&settings, targets.context(cannot_listen)?).await?;
    let lease = Lease::new(control.clone());
    let waiting_slots = waiting::slots();
    let mut state = State {
        control: control.clone(),
        rules,
        queue: None,
        is_overtaking: false,
    };
    state.start(queue, &lease).await?;

    let listener = Arc::new(Listener {
        upstream: Upstream::new(&settings),
        settings,
        control: control.clone(),
        lease,
        waiting_slots,
        state: Mutex::new(state),
        connections,
        forwarded_writes: TaskTracker::new(),
    });
    // A closed tracker still counts new writes, and its `wait` returns whenever none is left.
    listener.forwarded_writes.close();
    let accept = |socket| peers::accept(socket, listener.clone());
    let mut tasks: JoinSet<()> = sockets.into_iter().map(accept).collect();
    let own = listener.clone();
    tasks.spawn(async move { own.lease.keep_time(!own.settings.peers.is_empty()).await });
    tokio::select! {
        result = listener.follow_daemon() => result?,
        result = listener.expire_client_wait() => result?,
        _ = nft.wait() => bail!("nft exited, which removed its rules"),
    }
    let _ = nft.kill().await;
    Ok(control.set_marker(None)?)
}

impl Listener {
    /// The main loop: serves a hold if there is one, and then takes the next step.
    async fn follow_daemon(&self) -> Result<()> {
        let (mut fences, mut wanted_at) = (0, Instant::now());
        loop {
            if !self.lease.is_released() {
                fences += 1;
                self.hold(fences).await?;
                wanted_at = Instant::now();
            }
            let is_wanted = self.lease.is_wanted();
            if is_wanted {
                wanted_at = Instant::now();
            }
            let mut state = self.state.lock().await;
            match next_step(state.rules.mode(), is_wanted, wanted_at.elapsed()) {
                Step::Wait => {
                    drop(state);
                    sleep(POLL_INTERVAL).await;
                }
                Step::Replay => {
                    drop(state);
                    self.replay().await?;
                }
                Step::Abandon => {
                    block_in_place(|| state.queue.take().map_or(Ok(()), Queue::abandon))?;
                    return state.rules.set(Mode::Off).await;
                }
                Step::Exit => return state.rules.set(Mode::Off).await,
            }
        }
    }

    /// Drives the timed transition within `Closing` and `Fenced`: new clients first wait, and after
    /// `CLIENT_WAIT` they are refused. It runs beside the main loop, so a slow step cannot delay it.
    async fn expire_client_wait(&self) -> Result<()> {
        loop {
            sleep(RETRY_PAUSE).await;
            let rules = &mut self.state.lock().await.rules;
            // `set` keeps the mode, and replaces the waiting rule with a refusal once that is due.
            rules.set(rules.mode()).await?;
        }
    }

    /// Stores the peers' writes, and shuts clients out if the settings say so. Returns once the listener
    /// is released and the database is up, however long that takes. `fence_number` lets the daemon tell
    /// this hold's fence from an earlier one.
    async fn hold(&self, fence_number: u64) -> Result<()> {
        let mut state = self.state.lock().await;
        // A stalled replay may have let writes pass, but none may reach the database during a hold.
        state.is_overtaking = false;
        if self.settings.refuses_clients {
            state.divert(Mode::Closing).await?;
            drop(state);
            self.raise_fence(fence_number).await?;
        } else {
            state.divert(Mode::Diverting).await?;
            drop(state);
        }
        loop {
            if !self.lease.is_released() {
                sleep(POLL_INTERVAL).await;
            } else if !self.is_database_up().await {
                sleep(RETRY_PAUSE).await;
            } else if self.lease.is_released() {
                // The release is read again, because a new hold may have begun during the probe.
                return Ok(self.control.lower_fence()?);
            }
        }
    }

    /// Goes from `Closing` to `Fenced`. If a request cannot be ended, it stays in `Closing` and tells the
    /// daemon that this hold has no fence.
    async fn raise_fence(&self, number: u64) -> Result<()> {
        let mut clients = Clients::of(&self.settings);
        let (disconnected, forwarded) = tokio::join!(
            clients.disconnect(REQUEST_GRACE),
            timeout(REQUEST_GRACE, self.forwarded_writes.wait())
        );
        // A request that cannot be cut must be able to finish, or the database would never exit.
        if disconnected.is_err() || forwarded.is_err() {
            return Ok(self.control.set(Flag::UNFENCED, true)?);
        }
        self.state.lock().await.rules.set(Mode::Fenced).await?;
        // A handshake may have completed since. If this fails, `settle` still reports the request.
        let _ = clients.disconnect(Duration::ZERO).await;
        let has_running_request = clients.settle().await;
        // Aegis finishes a statement whose client is gone. The fence only excludes new requests, so it
        // is raised anyway. `CUT` comes first, so that the daemon never sees the fence without it.
        self.control.set(Flag::CUT, has_running_request)?;
        Ok(self.control.raise_fence(number)?)
    }

    /// Without peers, the database may use TLS, and there is nothing to deliver.
    async fn is_database_up(&self) -> bool {
        match self.settings.peers.is_empty() {
            true => self.upstream.is_listening().await,
            false => self.upstream.is_healthy().await,
        }
    }

    /// Delivers the stored writes and returns to `Standby`. Ends early if the listener is held or
    /// the database fails.
    async fn replay(&self) -> Result<()> {
        let mut is_up = self.is_database_up().await;
        // Only an unbroken replay can stall. A 429 or 503 ends this one, and is no reason to give up the
        // order of the writes: `Upstream::replay_source` handles a rate limit.
        let mut progress = Progress(None);
        while is_up {
            let mut guard = self.state.lock().await;
            let state = &mut *guard;
            // A new hold stops the replay between two deliveries. The remaining writes stay stored.
            let Some(queue) = state.queue.as_mut().filter(|_| self.lease.is_released()) else {
                return Ok(());
            };
            if progress.detect_stall(Instant::now(), queue.length()) {
                state.is_overtaking = true;
                block_in_place(|| queue.note_reordering())?;
            }
            let Some(statement) = block_in_place(|| queue.begin_delivery())? else {
                return match finish_replay(&self.control, &self.lease)? {
                    Replayed::Released => state.stand_by().await,
                    Replayed::HeldAgain => Ok(()),
                };
            };
            // Peers can store further writes during the delivery.
            drop(guard);
            let delivery = self.upstream.deliver(statement).await;
            // Only these two show that the database handles statements. The main loop retries later.
            is_up = matches!(delivery, Delivery::Applied | Delivery::Rejected);
            if let Some(queue) = self.state.lock().await.queue.as_mut() {
                block_in_place(|| queue.finish_delivery(delivery))?;
            }
        }
        sleep(RETRY_PAUSE).await;
        Ok(())
    }
}

#[cfg(test)]
mod step_tests {
    use super::*;

    #[test]
    fn released_listener_exits_only_with_an_empty_or_abandoned_queue() {
        for (phase, is_wanted, seconds, expected) in [
            (Mode::Standby, true, 0, Step::Wait),
            (Mode::Standby, false, 0, Step::Exit),
            (Mode::Diverting, true, 0, Step::Replay),
            (Mode::Diverting, false, 599, Step::Replay),
            (Mode::Diverting, false, 600, Step::Abandon),
            (Mode::Closing, false, 600, Step::Replay),
            (Mode::Fenced, false, 600, Step::Replay),
        ] {
            let step = next_step(phase, is_wanted, Duration::from_secs(seconds));
            assert_eq!(step, expected, "{phase:?} {is_wanted} {seconds}");
        }
    }

    #[test]
    fn replay_stalls_if_an_interval_leaves_the_queue_no_shorter() {
        let (start, mut progress) = (Instant::now(), Progress(None));
        for (case, seconds, length, expected) in [
            ("first sample", 0, 10, false),
            ("within the interval", 29, 50, false),
            ("shorter", 30, 9, false),
            ("unchanged", 60, 9, true),
            ("longer", 90, 12, true),
        ] {
            let now = start + Duration::from_secs(seconds);
            assert_eq!(progress.detect_stall(now, length), expected, "{case}");
        }
    }

    #[test]
    fn listener_that_is_held_again_stays_active() {
        let directory = tempfile::tempdir().unwrap();
        let control = Control::new(directory.path());
        let lease = Lease::new(control.clone());
        control.hold().unwrap();
        control.set(Flag::ACTIVE, true).unwrap();
        assert_eq!(
            finish_replay(&control, &lease).unwrap(),
            Replayed::HeldAgain
        );
        assert!(!control.is_finished());
        control.release().unwrap();
        assert_eq!(finish_replay(&control, &lease).unwrap(), Replayed::Released);
        assert!(control.is_finished());
    }
}

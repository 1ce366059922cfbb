//! The deterministic platform for the `replay` feature. Sockets come from the turmoil simulator,
//! blocking work runs inline, and a worker is a task with a seeded random delay. Nothing here uses
//! the host's clock, threads or randomness.

use std::cell::Cell;
use std::io;
use std::time::Duration;

use openraft_rt::deterministic_rng::DeterministicRng;
use openraft_rt_tokio::TokioRuntime;
pub(crate) use tokio::sync::mpsc::UnboundedSender as Sender;
use tokio::sync::mpsc::unbounded_channel;
use tokio::task::{JoinError, JoinHandle};
use tokio::time::sleep;
pub use turmoil::net::{TcpListener, TcpStream};

use super::memory;

pub(crate) type Runtime = DeterministicRng<TokioRuntime>;

/// The percentage of disk operations that are slow.
const SLOW_PERCENT: u64 = 2;
/// The maximum delay of a slow disk operation.
const SLOW_MS: u64 = 150;
/// The maximum delay of any other disk operation.
const TYPICAL_MS: u64 = 3;

thread_local! {
    static RNG_STATE: Cell<u64> = const { Cell::new(0) };
    /// The latest simulated time, for callers that run between two simulation steps.
    static LAST_MS: Cell<u64> = const { Cell::new(0) };
}

/// Deletes all simulated disks, resets the clock and seeds the RNG. Call it before starting the
/// first host of a run.
pub fn reset(seed: u64) {
    RNG_STATE.set(seed);
    LAST_MS.set(0);
    memory::clear_disks();
}

/// Returns the simulated time since the run started. All hosts share this clock.
pub fn now_ms() -> u64 {
    let now = turmoil::sim_elapsed().unwrap_or_else(|| Duration::from_millis(LAST_MS.get()));
    // Hosts run one after another within a step. Keep the time monotonic across them.
    let now_ms = u64::try_from(now.as_millis())
        .unwrap_or(u64::MAX)
        .max(LAST_MS.get());
    LAST_MS.set(now_ms);
    now_ms
}

/// Returns a random number below `bound`, using SplitMix64.
pub(super) fn random_below(bound: u64) -> u64 {
    let next = RNG_STATE.get().wrapping_add(0x9e37_79b9_7f4a_7c15);
    RNG_STATE.set(next);
    let mixed = (next ^ (next >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    (mixed ^ (mixed >> 31)) % bound.max(1)
}

/// Runs `future` with openraft's RNG derived from the run's seed.
pub async fn with_seeded_rng<F: Future>(future: F) -> F::Output {
    Runtime::scope(random_below(u64::MAX), future).await
}

pub(crate) async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, JoinError> {
    Ok(work())
}

pub(crate) fn spawn_background(_: &str, work: impl FnOnce() + Send + 'static) -> io::Result<()> {
    work();
    Ok(())
}

/// A task that stands in for the production worker thread, which syncs the write-ahead log.
pub(crate) struct Worker(JoinHandle<()>);

/// Starts a task that calls `work` with each batch of messages, after a random delay that simulates
/// disk latency. Returns its queue and its handle.
pub(crate) fn worker<T: Send + 'static>(
    _: &str,
    work: impl Fn(Vec<T>) + Send + 'static,
) -> io::Result<(Sender<T>, Worker)> {
    let (sender, mut receiver) = unbounded_channel();
    let task = tokio::spawn(async move {
        while let Some(first) = receiver.recv().await {
            let max_delay_ms = if random_below(100) < SLOW_PERCENT {
                SLOW_MS
            } else {
                TYPICAL_MS
            };
            sleep(Duration::from_millis(random_below(max_delay_ms))).await;
            let mut group = vec![first];
            while let Ok(next) = receiver.try_recv() {
                group.push(next);
            }
            work(group);
        }
    });
    Ok((sender, Worker(task)))
}

impl Worker {
    /// Aborts the task, because this synchronous function cannot wait for it. Queued work is
    /// dropped.
    pub(crate) fn join(self) {
        self.0.abort();
    }
}

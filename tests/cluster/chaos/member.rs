//! Runs a daemon of the chaos suite in its own Tokio runtime, so that a test can treat it like a
//! process: kill it at any await, freeze it, and restart it from its disk.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Condvar, Mutex};

use aegis_updates_server::control::machine::PublishedState;
use aegis_updates_server::control::member_service::MemberService;
use tokio::runtime::{Builder, Handle, Runtime};

use super::cluster::ChaosCluster;
use super::daemon::{MemberHost, open};
use crate::support::WAIT_TIMEOUT;

/// One run of a daemon, from its start until it is killed.
pub struct Life {
    pub member_service: Arc<MemberService>,
    pub published: Arc<PublishedState>,
    runtime: Runtime,
    gate: Arc<FreezeLatch>,
    /// Set before a kill, so that the daemon ignores the fatal errors that the kill causes.
    dying: Arc<AtomicBool>,
}

/// Blocks the runtime's only worker thread while the daemon is frozen.
#[derive(Default)]
struct FreezeLatch {
    frozen: Mutex<bool>,
    thawed: Condvar,
}

impl Life {
    /// Starts the daemon, and returns once its service is available.
    pub async fn begin(place: Arc<MemberHost>, world: Arc<ChaosCluster>) -> Self {
        let runtime = Builder::new_multi_thread()
            .worker_threads(1)
            .thread_name(format!("member-{}", place.id))
            .enable_all()
            .build()
            .unwrap();
        let dying = Arc::new(AtomicBool::new(false));
        let began = runtime.spawn(open(place, world, dying.clone()));
        let (member_service, published) = began.await.unwrap();
        Self {
            member_service,
            published,
            runtime,
            gate: Arc::default(),
            dying,
        }
    }

    pub fn handle(&self) -> Handle {
        self.runtime.handle().clone()
    }

    /// Suspends all of the daemon's tasks. Work in the kernel or on the disk continues.
    pub fn freeze(&self) {
        *self.gate.frozen.lock().unwrap() = true;
        let gate = self.gate.clone();
        self.runtime.spawn(async move { gate.block_while_frozen() });
    }

    pub fn thaw(&self) {
        *self.gate.frozen.lock().unwrap() = false;
        self.gate.thawed.notify_all();
    }

    /// Stops the daemon at the end of the round.
    pub async fn end(self) {
        self.kill().await;
    }

    /// Simulates `SIGKILL`: every task is dropped at its current await, without a graceful shutdown
    /// or a leadership transfer.
    pub async fn kill(self) {
        self.dying.store(true, Ordering::SeqCst);
        self.thaw();
        let Self {
            member_service,
            published,
            runtime,
            ..
        } = self;
        drop((member_service, published));
        let ended = tokio::task::spawn_blocking(move || runtime.shutdown_timeout(WAIT_TIMEOUT));
        ended.await.unwrap();
    }
}

impl FreezeLatch {
    fn block_while_frozen(&self) {
        let mut shut = self.frozen.lock().unwrap();
        while *shut {
            shut = self.thawed.wait(shut).unwrap();
        }
    }
}

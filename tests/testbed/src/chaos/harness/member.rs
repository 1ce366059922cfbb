//! Runs a daemon of the chaos suite in its own Tokio runtime, so that a test can treat it like a
//! process: kill it at any await, freeze it, and restart it from its disk.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Condvar, Mutex};

use aegis_updates_server::testing::{MemberService, PublishedState};
use tokio::runtime::{Builder, Handle, Runtime};

use super::cluster::ChaosCluster;
use super::daemon::{MemberHost, open};
use super::helpers::WAIT_TIMEOUT;

/// One run of a daemon, from its start until it is killed.
pub struct Life {
    pub member_service: Arc<MemberService>,
    pub published: Arc<PublishedState>,
    runtime: Runtime,
    freeze_latch: Arc<FreezeLatch>,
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
    pub async fn begin(host: Arc<MemberHost>, cluster: Arc<ChaosCluster>) -> Self {
        let runtime = Builder::new_multi_thread()
            .worker_threads(1)
            .thread_name(format!("member-{}", host.id))
            .enable_all()
            .build()
            .unwrap();
        let dying = Arc::new(AtomicBool::new(false));
        let startup = runtime.spawn(open(host, cluster, dying.clone()));
        let (member_service, published) = startup.await.unwrap();
        Self {
            member_service,
            published,
            runtime,
            freeze_latch: Arc::default(),
            dying,
        }
    }

    pub fn handle(&self) -> Handle {
        self.runtime.handle().clone()
    }

    /// Suspends all of the daemon's tasks. Work in the kernel or on the disk continues.
    pub fn freeze(&self) {
        *self.freeze_latch.frozen.lock().unwrap() = true;
        let latch = self.freeze_latch.clone();
        self.runtime
            .spawn(async move { latch.block_while_frozen() });
    }

    pub fn thaw(&self) {
        *self.freeze_latch.frozen.lock().unwrap() = false;
        self.freeze_latch.thawed.notify_all();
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
        let shutdown = tokio::task::spawn_blocking(move || runtime.shutdown_timeout(WAIT_TIMEOUT));
        shutdown.await.unwrap();
    }
}

impl FreezeLatch {
    fn block_while_frozen(&self) {
        let mut is_frozen = self.frozen.lock().unwrap();
        while *is_frozen {
            is_frozen = self.thawed.wait(is_frozen).unwrap();
        }
    }
}

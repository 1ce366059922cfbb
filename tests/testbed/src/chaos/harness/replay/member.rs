//! Runs a daemon of the deterministic replay suite on a host of the `turmoil` network simulator. A
//! test can kill it at any await, sometimes with a power cut, and restart it from what its disk
//! kept.

use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use aegis_updates_raft::platform::{memory, replayed};
use aegis_updates_server::testing::{MemberService, PublishedState};
use tokio::runtime::Handle;
use tokio::sync::oneshot;

use super::platform;
use super::simulation::{self, HostCommand, HostMain};
use crate::chaos::harness::cluster::ChaosCluster;
use crate::chaos::harness::daemon::{MemberHost, open};

/// The percentage of kills that are power cuts, which lose unsynced writes.
const POWER_CUT_PERCENT: u64 = 50;

/// One run of a daemon, from its start until it is killed.
pub struct Life {
    pub member_service: Arc<MemberService>,
    pub published: Arc<PublishedState>,
    handle: Handle,
    address: IpAddr,
    /// The directory of the Raft store, which identifies its in-memory disk.
    disk: PathBuf,
    /// Set before a kill, so that the daemon ignores the fatal errors that the kill causes.
    dying: Arc<AtomicBool>,
    cluster: Arc<ChaosCluster>,
}

impl Life {
    /// Starts the daemon, and returns once its service is available.
    pub async fn begin(host: Arc<MemberHost>, cluster: Arc<ChaosCluster>) -> Self {
        let address = host.address.ip();
        platform::register_address(host.id, address);
        let disk = host.dir.path().join("raft");
        let daemon_cluster = cluster.clone();
        let dying = Arc::new(AtomicBool::new(false));
        let (sender, started) = oneshot::channel();
        let daemon_dying = dying.clone();
        let host_main: HostMain = Box::new(move || {
            Box::pin(replayed::with_seeded_rng(async move {
                let (member_service, published) = open(host, daemon_cluster, daemon_dying).await;
                // The receiver may have been dropped.
                let _ = sender.send((member_service, published, Handle::current()));
                std::future::pending().await
            }))
        });
        simulation::enqueue(HostCommand::Start(address, host_main));
        let (member_service, published, handle) = started.await.expect("the daemon starts");
        Self {
            member_service,
            published,
            handle,
            address,
            disk,
            dying,
            cluster,
        }
    }

    pub fn handle(&self) -> Handle {
        self.handle.clone()
    }

    /// Holds all messages to and from the daemon. Its clocks and timers keep running.
    pub fn freeze(&self) {
        for other in platform::other_addresses(self.address) {
            turmoil::hold(self.address, other);
        }
    }

    pub fn thaw(&self) {
        for other in platform::other_addresses(self.address) {
            turmoil::release(self.address, other);
        }
    }

    /// Stops the daemon at the end of the round, without a power cut.
    pub async fn end(self) {
        self.stop().await;
    }

    async fn stop(&self) {
        self.dying.store(true, Ordering::SeqCst);
        let (sender, done) = oneshot::channel();
        simulation::enqueue(HostCommand::Crash(self.address, sender));
        done.await.expect("the simulation confirms the crash");
    }

    pub async fn kill(self) {
        self.stop().await;
        if self.cluster.random().percent(POWER_CUT_PERCENT) && memory::power_cut(&self.disk) {
            self.cluster.coverage.count("power_cut");
        }
    }
}

//! Runs a daemon on a turmoil host. A test can kill it at any await, sometimes with a power cut,
//! and restart it from what its disk kept.

use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use aegis_updates_raft::platform::{memory, replayed};
use aegis_updates_server::control::machine::PublishedState;
use aegis_updates_server::control::member_service::MemberService;
use tokio::runtime::Handle;
use tokio::sync::oneshot;

use super::platform;
use super::stage::{self, Order, Software};
use crate::chaos::cluster::World;
use crate::chaos::daemon::{Place, open};

/// The percentage of kills that are power cuts, which lose unsynced writes.
const POWER_CUTS: u64 = 50;

/// One run of a daemon, from its start until it is killed.
pub struct Life {
    pub member_service: Arc<MemberService>,
    pub published: Arc<PublishedState>,
    handle: Handle,
    address: IpAddr,
    disk: PathBuf,
    dying: Arc<AtomicBool>,
    world: Arc<World>,
}

impl Life {
    pub async fn begin(place: Arc<Place>, world: Arc<World>) -> Self {
        let address = place.address.ip();
        platform::wire(place.id, address);
        let (disk, kept) = (place.dir.path().join("raft"), world.clone());
        let dying = Arc::new(AtomicBool::new(false));
        let (tell, begun) = oneshot::channel();
        let ends = dying.clone();
        let software: Software = Box::new(move || {
            Box::pin(replayed::drawing(async move {
                let (member_service, published) = open(place, world, ends).await;
                // The receiver may have been dropped.
                let _ = tell.send((member_service, published, Handle::current()));
                std::future::pending().await
            }))
        });
        stage::order(Order::Start(address, software));
        let (member_service, published, handle) = begun.await.expect("a daemon begins");
        Self {
            member_service,
            published,
            handle,
            address,
            disk,
            dying,
            world: kept,
        }
    }

    pub fn handle(&self) -> Handle {
        self.handle.clone()
    }

    /// Holds all messages to and from the daemon. Its clocks and timers keep running.
    pub fn freeze(&self) {
        for other in platform::others(self.address) {
            turmoil::hold(self.address, other);
        }
    }

    pub fn thaw(&self) {
        for other in platform::others(self.address) {
            turmoil::release(self.address, other);
        }
    }

    pub async fn end(self) {
        self.stop().await;
    }

    async fn stop(&self) {
        self.dying.store(true, Ordering::SeqCst);
        let (tell, done) = oneshot::channel();
        stage::order(Order::End(self.address, tell));
        done.await.expect("a host ends when it is told to");
    }

    pub async fn kill(self) {
        self.stop().await;
        if self.world.random().percent(POWER_CUTS) && memory::power_cut(&self.disk) {
            self.world.met.count("power_cut");
        }
    }
}

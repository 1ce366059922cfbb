//! Avoids a false report of lost writes after the reboot of a host that runs every database node.
//!
//! During a plan, the daemon takes regular *samples* of whether its node receives the peers' writes. A time
//! in which it did not is an *outage*, and is reported as a possible loss. If the peers run on the same
//! host, a reboot stops them too, so no write was missed, and the loss is withdrawn before it is reported.
//!
//! This file gathers the times of the boot and of each database's start, and `Outage::is_shared_with_peers`
//! judges them. `RecordGuard` is the locked record of the plan's samples. It holds the `outage`, and in
//! `coverage` the listener's settings, which have the addresses of this database and its peers.

use aegis_updates_host_os::{ProcessIdentity, is_local_address, proc, run_blocking, unix_ms};
use aegis_updates_node::data::outage::SharedReboot;

use super::record::RecordGuard;
use crate::protection::peers::resolve_one;
use crate::protection::runs::run_of;

/// How long after a boot the report of an outage is delayed, so that the database can start and the
/// cluster state can arrive.
const SETTLE_MS: u64 = 15_000;

fn started_unix_ms(pid: u32) -> Option<u64> {
    Some(run_of(ProcessIdentity::from_pid(pid)?)?.started_unix_ms)
}

/// Returns when the host booted. This is the start time of the init process, because the kernel's boot
/// time does not change when a container restarts.
fn booted_unix_ms() -> Option<u64> {
    started_unix_ms(1)
}

/// A boot of the host that came after the previous daemon process's last sample.
struct Reboot {
    sampled_unix_ms: u64,
    booted_unix_ms: u64,
}

/// The state of a database's port on this host.
enum Port {
    Closed,
    Open { server_started_unix_ms: u64 },
}

impl Port {
    /// Returns `None` if the state cannot be determined.
    async fn inspect(port: u16) -> Option<Self> {
        let listening = run_blocking(move || proc::listening(port)).await.ok()?;
        if listening.sockets == 0 {
            return Some(Self::Closed);
        }
        Some(Self::Open {
            server_started_unix_ms: started_unix_ms(listening.pid?)?,
        })
    }

    const fn server_started_unix_ms(&self) -> Option<u64> {
        match self {
            Self::Closed => None,
            Self::Open {
                server_started_unix_ms,
            } => Some(*server_started_unix_ms),
        }
    }
}

impl RecordGuard<'_> {
    /// Whether the report of the outage should wait. It waits for `SETTLE_MS` after a reboot, because
    /// `review_shared_reboot` may still withdraw the outage.
    pub(super) fn awaits_shared_reboot(&self) -> bool {
        let is_settling = |it: Reboot| unix_ms().abs_diff(it.booted_unix_ms) < SETTLE_MS;
        self.outage.is_some() && self.last_reboot().is_some_and(is_settling)
    }

    /// Checks whether a reboot kept every peer down for as long as this node's database. If so, withdraws
    /// the outage once the database listens again. If not, remembers that the outage must be reported.
    pub(super) async fn review_shared_reboot(&mut self) {
        let Some((_plan, outage)) = self.outage else {
            return;
        };
        let Some((reboot, own_port)) = self.shared_reboot().await else {
            return;
        };
        // `was_peer_alone` means that a peer may have served while this database was down. Once set, it
        // stays set. Otherwise, if the plan later restarted that peer, its new start time would wrongly
        // suggest that it was down for the whole outage.
        self.cache.was_peer_alone |= !outage.is_shared_with_peers(reboot);
        if matches!(own_port, Port::Closed) || self.cache.was_peer_alone {
            return;
        }
        tracing::info!("every peer was down during the outage too");
        self.withdraw_outage();
    }

    /// Returns `None` unless the host has booted since the previous daemon process's last sample.
    fn last_reboot(&self) -> Option<Reboot> {
        let reboot = Reboot {
            sampled_unix_ms: self.cache.earlier_sample_unix_ms?,
            booted_unix_ms: booted_unix_ms()?,
        };
        (reboot.sampled_unix_ms < reboot.booted_unix_ms).then_some(reboot)
    }

    /// Returns the times of the last reboot and of the databases' starts, and the state of this node's
    /// port. Returns `None` if there was no reboot, if a peer is on another host, or if a time is unknown.
    async fn shared_reboot(&self) -> Option<(SharedReboot, Port)> {
        let reboot = self.last_reboot()?;
        let listener = &self.coverage.as_ref()?.listener;
        let peers = self.site.link.peers();
        if peers.is_empty() || !listener.peers.iter().copied().all(is_local_address) {
            return None;
        }
        let own_port = Port::inspect(listener.database.port()).await?;
        let mut peer_starts = Vec::new();
        for peer in peers {
            let address = resolve_one(&peer.address).await.ok()?;
            let port = Port::inspect(address.port()).await?;
            // A peer that is still down adds no time.
            peer_starts.extend(port.server_started_unix_ms());
        }
        let times = SharedReboot {
            sampled_unix_ms: reboot.sampled_unix_ms,
            booted_unix_ms: reboot.booted_unix_ms,
            // A database that is still down cannot start earlier than now.
            database_started_unix_ms: own_port.server_started_unix_ms().unwrap_or_else(unix_ms),
            first_peer_started_unix_ms: peer_starts.into_iter().min(),
        };
        Some((times, own_port))
    }
}

//! Avoids a false report of lost writes after the reboot of a host that runs every database node.
//!
//! During a plan, the daemon takes regular *samples* of whether its node receives the writes that peers
//! replicate. An *outage* is a period in which the node did not, and is reported as a possible loss. If
//! the peers run on the same host, a reboot stops them too, so no write was missed. The daemon then
//! *withdraws* the outage: it removes the possible loss before it is reported.
//!
//! This file gathers the times of the boot and of each database's start. `Outage::is_shared_with_peers` in
//! the `node` crate judges them. `RecordGuard` is the lock on the daemon's record of the outage and of the
//! losses that it has not reported yet.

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

/// Returns when the process that listens on `port` started. Returns `Some(None)` if the port is closed,
/// and `None` if the time cannot be determined.
async fn server_started_unix_ms(port: u16) -> Option<Option<u64>> {
    let listening = run_blocking(move || proc::listening(port)).await.ok()?;
    match listening.sockets {
        0 => Some(None),
        _ => started_unix_ms(listening.pid?).map(Some),
    }
}

impl RecordGuard<'_> {
    /// Whether the report of the outage should wait. It waits for `SETTLE_MS` after a reboot, because
    /// `review_shared_reboot` may still withdraw the outage.
    pub(super) fn awaits_shared_reboot(&self) -> bool {
        let is_settling = |(_, booted)| unix_ms().abs_diff(booted) < SETTLE_MS;
        self.outage.is_some() && self.last_reboot().is_some_and(is_settling)
    }

    /// Checks whether a reboot kept every peer down for as long as this node's database. If so, withdraws
    /// the outage once the database listens again. If not, remembers that the outage must be reported.
    pub(super) async fn review_shared_reboot(&mut self) {
        let Some((_, outage)) = self.outage else {
            return;
        };
        let Some((reboot, is_over)) = self.shared_reboot().await else {
            return;
        };
        // `was_peer_alone` means that a peer may have served while this database was down. Once set, it
        // stays set. Otherwise, if the plan later restarted that peer, its new start time would wrongly
        // suggest that it was down for the whole outage.
        self.cache.was_peer_alone |= !outage.is_shared_with_peers(reboot);
        if !is_over || self.cache.was_peer_alone {
            return;
        }
        tracing::info!("every peer was down during the outage too");
        self.withdraw_outage();
    }

    /// If the host has rebooted since the last sample that the previous daemon process took, returns the
    /// time of that sample and the time of the boot.
    fn last_reboot(&self) -> Option<(u64, u64)> {
        let times = self.cache.earlier_sample_unix_ms.zip(booted_unix_ms());
        times.filter(|(sampled, booted)| sampled < booted)
    }

    /// Returns the times of the last reboot and of the databases' starts, and whether this node's
    /// database listens again, which ends the outage. Returns `None` if there was no reboot, if a peer
    /// is on another host, or if a time is unknown.
    async fn shared_reboot(&self) -> Option<(SharedReboot, bool)> {
        let (sampled_unix_ms, booted_unix_ms) = self.last_reboot()?;
        // The listener is the process that stores the peers' writes while the database is down. Its
        // settings have the addresses of this node's database and of the peers.
        let listener = &self.coverage.as_ref()?.listener;
        let peers = self.site.link.peers();
        if peers.is_empty() || !listener.peers.iter().copied().all(is_local_address) {
            return None;
        }
        let started = server_started_unix_ms(listener.database.port()).await?;
        let mut starts = Vec::new();
        for peer in peers {
            let port = resolve_one(&peer.address).await.ok()?.port();
            starts.extend(server_started_unix_ms(port).await?);
        }
        let reboot = SharedReboot {
            sampled_unix_ms,
            booted_unix_ms,
            // A database that is still down cannot start earlier than now.
            database_started_unix_ms: started.unwrap_or_else(unix_ms),
            first_peer_started_unix_ms: starts.into_iter().min(),
        };
        Some((reboot, started.is_some()))
    }
}

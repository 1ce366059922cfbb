//! Withdraws the possible loss of an outage in which every peer was down too.
//! `data::outage` in the `node` crate decides.

use aegis_updates_host_os::{ProcessIdentity, is_local_address, proc, run_blocking, unix_ms};
use aegis_updates_node::data::outage::SharedReboot;

use super::record::RecordGuard;
use crate::protection::peers::resolve_one;
use crate::protection::runs::run_of;

/// How long after a reboot the report waits for the database and the cluster's state.
const SETTLE_MS: u64 = 15_000;

fn started_unix_ms(pid: u32) -> Option<u64> {
    Some(run_of(ProcessIdentity::from_pid(pid)?)?.started_unix_ms)
}

/// A container keeps the kernel's boot time, so this takes the start of the init process.
fn booted_unix_ms() -> Option<u64> {
    started_unix_ms(1)
}

/// Returns when the process on a port has started. The outer `None` is unknown, and the inner one
/// a closed port.
async fn server_started_unix_ms(port: u16) -> Option<Option<u64>> {
    let listening = run_blocking(move || proc::listening(port)).await.ok()?;
    match listening.sockets {
        0 => Some(None),
        _ => started_unix_ms(listening.pid?).map(Some),
    }
}

impl RecordGuard<'_> {
    /// Whether the outage may yet be withdrawn, so that its report should wait.
    pub(super) fn awaits_shared_reboot(&self) -> bool {
        let is_settling = |(_, booted)| unix_ms().abs_diff(booted) < SETTLE_MS;
        self.outage.is_some() && self.last_reboot().is_some_and(is_settling)
    }

    /// Withdraws the outage once it has ended, if every peer was down during it.
    pub(super) async fn review_shared_reboot(&mut self) {
        let Some((_, outage)) = self.outage else {
            return;
        };
        let Some((reboot, is_over)) = self.shared_reboot().await else {
            return;
        };
        // The plan may restart the peers later, which must not change the verdict.
        self.cache.was_peer_alone |= !outage.is_shared_with_peers(reboot);
        if !is_over || self.cache.was_peer_alone {
            return;
        }
        tracing::info!("every peer was down during the outage too");
        self.withdraw_outage();
    }

    /// Returns the times of an earlier daemon's last sample, and of a boot since then.
    fn last_reboot(&self) -> Option<(u64, u64)> {
        let times = self.cache.earlier_sample_unix_ms.zip(booted_unix_ms());
        times.filter(|(sampled, booted)| sampled < booted)
    }

    /// Returns `None` unless every peer is on this host. Also returns whether the database listens.
    async fn shared_reboot(&self) -> Option<(SharedReboot, bool)> {
        let (sampled_unix_ms, booted_unix_ms) = self.last_reboot()?;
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
            database_started_unix_ms: started.unwrap_or_else(unix_ms),
            first_peer_started_unix_ms: starts.into_iter().min(),
        };
        Some((reboot, started.is_some()))
    }
}

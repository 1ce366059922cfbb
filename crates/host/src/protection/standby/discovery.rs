//! Finds the peers that replicate to this node, and derives the listener's settings from them.
//!
//! The listener tells peers from clients by the *source* address from which they connect. That can differ
//! from the address that a peer listens on, so the settings list both. `sources` measures the former.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use aegis_updates_host_os::MutexExt as _;
use aegis_updates_model::data::error::DataError;
use futures_util::future::join_all;

use super::Standby;
use super::sources::{self, resolve};
use crate::helper::listener::ListenerSettings;
use crate::protection::peers::{local_settings, replicates, replication_targets};
use crate::protection::state_file::StateGuard;

/// How often to measure the peers' source addresses.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::protection) enum Measurement {
    OncePerPlan,
    Fresh,
}

impl Standby {
    /// Returns the addresses from which peers are known to connect.
    pub(crate) fn peer_sources(&self) -> BTreeSet<IpAddr> {
        self.sources.locked().addresses.clone()
    }

    /// Returns the peers that may be running, and whose source address is unknown.
    pub(in crate::protection) fn unmeasured_peers(&self) -> Vec<String> {
        self.sources.locked().unmeasured.clone()
    }

    /// Stores whether peers replicate to the node, and finds their addresses. The peers are those in the
    /// database's `--peers` argument and the other cluster members. Returns the listener's settings, or
    /// `None` if a listener would neither shut clients out nor store writes.
    pub(in crate::protection) async fn discover_peers(
        &self,
        state: &mut StateGuard<'_>,
        measurement: Measurement,
    ) -> Result<Option<ListenerSettings>, DataError> {
        let site = &self.site;
        if !site.adapter.can_refuse_clients() {
            return Ok(None);
        }
        state.replicates = replicates(site, state.replicates).await;
        // From here on the plan detects missed writes, so the check between plans must not report them too.
        state.records.leave_outages_to_plan();
        state.persist().await?;

        let mut settings = local_settings(&site.address, state.last_launch()).await?;
        let members = site.link.peers().into_iter().map(|peer| peer.address);
        let mut names = BTreeSet::from_iter(members.chain(replication_targets(state)));
        // A node that accepts no replicated writes has no peers to tell from clients.
        names.retain(|name| state.replicates && !name.is_empty());
        settings.peers = peer_addresses(&names).await?;
        let has_peers = !settings.peers.is_empty();
        let plan = site.link.active_plan().map(|plan| plan.id);
        let is_fresh = measurement == Measurement::Fresh;
        if has_peers && (plan.is_some() || is_fresh) {
            let earlier = self.sources.locked().clone();
            if is_fresh || earlier.plan != plan {
                let measured = sources::measure(site, earlier, &settings, &names).await;
                *self.sources.locked() = measured;
            }
            settings.peers.extend(self.peer_sources());
        }
        settings.clients_wait = site.clients_wait;
        // The listener refuses these load balancers at once, because a wait would delay their health checks.
        settings.balancers = site.readiness.agent_check_clients();
        let is_listener_useful = settings.refuses_clients || has_peers;
        Ok(is_listener_useful.then_some(settings))
    }
}

/// Resolves the peers' `host:port` names. Fails only if there are names and none of them resolves.
async fn peer_addresses(names: &BTreeSet<String>) -> Result<BTreeSet<IpAddr>, DataError> {
    let resolved = join_all(names.iter().map(|name| resolve(name))).await;
    let mut addresses: BTreeSet<_> = resolved.iter().flatten().map(SocketAddr::ip).collect();
    if addresses.is_empty() && !names.is_empty() {
        return Err(DataError::failed("no peer address resolves"));
    }
    // A peer that listens on any loopback address connects from 127.0.0.1 or ::1.
    if addresses.iter().any(IpAddr::is_loopback) {
        addresses.insert(Ipv4Addr::LOCALHOST.into());
        addresses.insert(Ipv6Addr::LOCALHOST.into());
    }
    Ok(addresses)
}

//! Finds out whether a drain separates clients from their data.

use aegis_updates_host_database::adapter::Adapter;

use crate::availability::readiness::ReadinessSwitch;

/// Whether a drain moves this node's clients to a node that does not share their data (R20).
pub async fn strands_writes(adapter: &Adapter, readiness: &ReadinessSwitch) -> bool {
    match adapter.as_aegis() {
        Ok(aegis) => readiness.is_followed() && aegis.has_unreplicated_data().await,
        Err(_) => false,
    }
}

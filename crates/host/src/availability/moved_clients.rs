//! Finds out whether draining this node would separate clients from their writes, so that the
//! operator can be warned.
//!
//! A load balancer that follows the node's readiness moves the node's clients to another node during a
//! drain. Aegis replicates only some kinds of data, so their writes may stay on that other node. When the
//! clients return, they no longer see those writes, which are then *stranded*.

use std::time::Duration;

use aegis_updates_host_database::Adapter;
use tokio::time::timeout;

use crate::availability::readiness::ReadinessSwitch;

/// A plan's preview waits 3 seconds for each host. This shorter timeout leaves the host time to respond.
const PREVIEW_TIMEOUT: Duration = Duration::from_secs(2);

/// Whether a load balancer moves this node's clients during a drain, and the node has data that
/// Aegis does not replicate. Returns false for any other database.
pub(crate) async fn strands_writes(adapter: &Adapter, readiness: &ReadinessSwitch) -> bool {
    match adapter.as_aegis() {
        Ok(aegis) => readiness.is_followed() && aegis.has_unreplicated_data().await,
        Err(_) => false,
    }
}

/// Like `strands_writes`, with a timeout for a plan's preview. Returns true at the timeout, because a
/// database that responds too slowly may have unreplicated data.
pub async fn may_strand_writes(adapter: &Adapter, readiness: &ReadinessSwitch) -> bool {
    let counted = timeout(PREVIEW_TIMEOUT, strands_writes(adapter, readiness));
    counted.await.unwrap_or(true)
}

#[cfg(test)]
mod tests {
    use aegis_updates_host_database::RejoinEvidence;
    use aegis_updates_host_database::aegis::{Aegis, AegisSettings};

    use super::*;
    use crate::availability::readiness::State;

    #[tokio::test(start_paused = true)]
    async fn database_that_does_not_respond_gets_the_warning_if_a_balancer_follows() {
        let socket = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let settings = AegisSettings {
            address: socket.local_addr().unwrap().to_string(),
            node_id: "n1".to_owned(),
            advertised: None,
            timeout: Duration::from_secs(30),
            ca_file: None,
            tls_name: None,
            rejoin_evidence: RejoinEvidence::Peers,
        };
        let adapter = Adapter::Aegis(Aegis::new(settings, None).unwrap());
        let readiness = ReadinessSwitch::new(State::Ready, "");
        assert!(!may_strand_writes(&adapter, &readiness).await);
        readiness.record_drain_hooks();
        assert!(may_strand_writes(&adapter, &readiness).await);
    }
}

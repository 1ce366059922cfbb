//! Actions that concern the database's traffic: draining, waiting for connections to close,
//! flushing, and asking peers whether the node has rejoined.

use std::collections::BTreeMap;
use std::time::Duration;

use aegis_updates_core::base::duration::Millis;
use aegis_updates_core::base::ids::NodeName;
use aegis_updates_core::host_machine::{Failure, Gave};
use futures_util::future::join_all;
use tokio::time::{Instant, sleep, timeout};

use super::Executor;
use super::failures::{of_adapter, of_process, timed_out};
use super::local::When;
use crate::adapter::{Peer, RejoinEvidence};
use crate::process::connections;

/// Connections are polled, because the kernel sends no notification when one closes.
const CONNECTIONS_LOOK: Duration = Duration::from_millis(100);

impl Executor {
    /// Drains the database, and then runs the `after_drain` hook and the plan's `before` hooks.
    pub(super) async fn drain(&self, hooks: &[NodeName], within: Millis) -> Result<Gave, Failure> {
        let peers = self.link.peers();
        timeout(within.as_duration(), self.adapter.drain(&peers))
            .await
            .map_err(|_| timed_out("draining", within))?
            .map_err(of_adapter)?;
        self.local.tell_drained(within).await?;
        self.local.run_named(hooks, When::Before).await?;
        Ok(Gave::Nothing)
    }

    pub(super) async fn undrain(&self) -> Result<Gave, Failure> {
        self.adapter.undrain().await.map_err(of_adapter)?;
        self.local.tell_undrained().await;
        Ok(Gave::Nothing)
    }

    /// Waits until the database has no client connections. A stopped database has none.
    pub(super) async fn wait_drained(&self, within: Millis) -> Result<Gave, Failure> {
        let end = Instant::now() + within.as_duration();
        loop {
            let connected = connections(self.places.port).await.map_err(of_process)?;
            if connected == 0 {
                return Ok(Gave::Nothing);
            }
            if Instant::now() + CONNECTIONS_LOOK >= end {
                let doing = format!("waiting for {connected} connections to close");
                return Err(timed_out(&doing, within));
            }
            sleep(CONNECTIONS_LOOK).await;
        }
    }

    pub(super) async fn flush(&self, within: Millis, delegates: bool) -> Result<Gave, Failure> {
        let flushed = async {
            if delegates {
                self.adapter.delegate().await?;
            }
            self.adapter.flush().await
        };
        timeout(within.as_duration(), flushed)
            .await
            .map_err(|_| timed_out("flushing", within))?
            .map_err(of_adapter)?;
        Ok(Gave::Nothing)
    }

    /// Asks each healthy peer database when it last saw this node. A peer that does not respond
    /// counts as unhealthy and is omitted.
    pub(super) async fn ask_peers(&self, within: Millis) -> Result<Gave, Failure> {
        if self.adapter.rejoin_evidence() == RejoinEvidence::Itself {
            return Ok(Gave::Peers(BTreeMap::new()));
        }
        let peers = self.link.peers();
        let asked = join_all(peers.iter().map(|peer| self.ask_peer(peer)));
        let answers = timeout(within.as_duration(), asked)
            .await
            .map_err(|_| timed_out("querying the peer databases", within))?;
        Ok(Gave::Peers(answers.into_iter().flatten().collect()))
    }

    async fn ask_peer(&self, peer: &Peer) -> Option<(String, Option<u64>)> {
        if !self.adapter.health_of(peer).await?.healthy {
            return None;
        }
        let seen = self.adapter.peer_view(peer).await.ok()?;
        Some((peer.name.clone(), seen.map(|seen| seen.last_seen_ms)))
    }
}

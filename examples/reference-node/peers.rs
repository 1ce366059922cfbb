//! The peer list of the reference node, and the joins and heartbeats that keep it current.
//!
//! It reproduces two quirks of the real `aegis-server`. A node reports its own version for every
//! peer. Draining a peer only marks it `Offline`, and the peer's next heartbeat clears that mark.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::logging::log;
use crate::{client, unix_ms};

const JOIN_TIMEOUT: Duration = Duration::from_secs(5);
const HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Status {
    Online,
    Offline,
}

/// One node as `/cluster/info` and `/cluster/peers` show it.
#[derive(Debug, Clone, Serialize)]
pub struct Peer {
    pub id: String,
    pub name: Option<String>,
    pub address: String,
    pub status: Status,
    pub role: &'static str,
    /// Unix milliseconds, on the responding node's clock.
    pub last_seen: u64,
    pub version: String,
    pub uptime_seconds: u64,
    pub metrics: Option<Value>,
}

/// The body of a join or heartbeat request, which describes the sender.
#[derive(Debug, Deserialize)]
pub struct PeerAnnouncement {
    pub node_id: String,
    pub node_name: Option<String>,
    pub address: String,
    #[serde(default)]
    pub uptime_seconds: u64,
    #[serde(default)]
    pub metrics: Option<Value>,
}

/// This node's identity and start time.
#[derive(Debug, Clone)]
pub struct LocalNode {
    pub id: String,
    pub name: Option<String>,
    pub address: String,
    pub version: String,
    pub started: Instant,
}

/// The delay before the first join, and the heartbeat interval.
#[derive(Debug, Clone, Copy)]
pub struct HeartbeatTiming {
    pub join_after: Duration,
    pub heartbeat_interval: Duration,
}

pub struct Peers {
    pub local: LocalNode,
    /// Addresses to join: the configured ones and those of nodes that joined here.
    addresses: Mutex<Vec<String>>,
    known: Mutex<Vec<Peer>>,
}

impl Peers {
    pub fn new(local: LocalNode, addresses: Vec<String>) -> Self {
        let addresses = addresses
            .into_iter()
            .filter(|address| *address != local.address)
            .collect();
        Self {
            local,
            addresses: Mutex::new(addresses),
            known: Mutex::default(),
        }
    }

    pub fn list(&self) -> Vec<Peer> {
        self.known().clone()
    }

    /// Describes this node as a `Peer`. Like the real database, it always claims to be the leader.
    pub fn local_info(&self, metrics: Value) -> Peer {
        Peer {
            id: self.local.id.clone(),
            name: self.local.name.clone(),
            address: self.local.address.clone(),
            status: Status::Online,
            role: "Leader",
            last_seen: unix_ms(),
            version: self.local.version.clone(),
            uptime_seconds: self.local.started.elapsed().as_secs(),
            metrics: Some(metrics),
        }
    }

    /// Adds or refreshes a peer after a join or heartbeat.
    pub fn record_peer(&self, announcement: PeerAnnouncement) {
        let peer = Peer {
            id: announcement.node_id,
            name: announcement.node_name,
            address: announcement.address,
            status: Status::Online,
            role: "Follower",
            last_seen: unix_ms(),
            version: self.local.version.clone(),
            uptime_seconds: announcement.uptime_seconds,
            metrics: announcement.metrics,
        };
        {
            let mut addresses = self
                .addresses
                .lock()
                .unwrap_or_else(PoisonError::into_inner);
            if peer.address != self.local.address && !addresses.contains(&peer.address) {
                addresses.push(peer.address.clone());
            }
        }
        let mut known = self.known();
        match known
            .iter_mut()
            .find(|old| old.id == peer.id || old.address == peer.address)
        {
            Some(old) => *old = peer,
            None => known.push(peer),
        }
    }

    /// Marks a peer, given by ID or name, as offline until its next heartbeat. Both a drain request
    /// and a failed heartbeat call this. Returns false if the peer is unknown.
    pub fn mark_offline(&self, node: &str) -> bool {
        let mut known = self.known();
        let matching_peer = known
            .iter_mut()
            .find(|peer| peer.id == node || peer.name.as_deref() == Some(node));
        matching_peer
            .map(|peer| peer.status = Status::Offline)
            .is_some()
    }

    fn known(&self) -> MutexGuard<'_, Vec<Peer>> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the `PeerAnnouncement` that describes this node, as JSON.
    fn announcement(&self) -> Value {
        json!({
            "node_id": self.local.id,
            "node_name": self.local.name,
            "address": self.local.address,
            "uptime_seconds": self.local.started.elapsed().as_secs(),
        })
    }

    /// Joins the node at `address` and learns the nodes that it knows.
    async fn join(&self, address: &str) {
        let response = match client::post(
            address,
            "/api/v1/cluster/join",
            &self.announcement(),
            JOIN_TIMEOUT,
        )
        .await
        {
            Ok(response) => response,
            Err(error) => return log(&format!("cannot join the peer at {address}: {error}")),
        };
        let Some(peers) = response.get("peers").and_then(Value::as_array) else {
            return log(&format!(
                "the join response from {address} has no list of peers"
            ));
        };
        for peer in peers {
            let text = |field: &str| peer.get(field).and_then(Value::as_str).map(str::to_owned);
            if let (Some(node_id), Some(address)) = (text("id"), text("address"))
                && address != self.local.address
            {
                let announcement = PeerAnnouncement {
                    node_id,
                    node_name: text("name"),
                    address,
                    uptime_seconds: 0,
                    metrics: None,
                };
                self.record_peer(announcement);
            }
        }
    }

    /// Sends a heartbeat to every known peer, then retries the addresses that are not joined yet.
    async fn send_heartbeats(self: &Arc<Self>) {
        let mut tasks = tokio::task::JoinSet::new();
        for peer in self.list() {
            let peers = Arc::clone(self);
            // Send concurrently, so that a hung peer does not delay the other heartbeats.
            tasks.spawn(async move {
                let announcement = peers.announcement();
                if let Err(error) = client::post(
                    &peer.address,
                    "/api/v1/cluster/heartbeat",
                    &announcement,
                    HEARTBEAT_TIMEOUT,
                )
                .await
                    && peers.mark_offline(&peer.id)
                {
                    log(&format!(
                        "heartbeat to {} at {} failed: {error}",
                        peer.id, peer.address
                    ));
                }
            });
        }
        tasks.join_all().await;
        let addresses = self
            .addresses
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .clone();
        for address in addresses {
            if !self.known().iter().any(|peer| peer.address == address) {
                self.join(&address).await;
            }
        }
    }
}

/// Joins the configured peers, then sends heartbeats until the process exits.
pub async fn run(peers: Arc<Peers>, timing: HeartbeatTiming) {
    tokio::time::sleep(timing.join_after).await;
    let addresses = peers
        .addresses
        .lock()
        .unwrap_or_else(PoisonError::into_inner)
        .clone();
    for address in addresses {
        peers.join(&address).await;
    }
    let mut ticks = tokio::time::interval(timing.heartbeat_interval);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        peers.send_heartbeats().await;
    }
}

//! Adapters for the API of the database on this host: health and version, draining, backups, data
//! inventory, and how its peers see it.
//!
//! There is one adapter for each kind of database: `aegis` for the Aegis server, and `http` for any
//! database whose endpoints are given in the configuration. `Adapter` dispatches to the configured
//! one.
//!
//! Adapters only send requests and interpret responses. The executor and the agent's state machine
//! handle deadlines and retries, and decide what to do with a result.

pub(crate) mod aegis;
mod ca_file;
mod data;
mod error;
pub(crate) mod http;
pub(crate) mod inventory;
mod json_stream;
mod own_log;
mod reloaded;
mod request;

pub use aegis::Aegis;
use aegis_updates_model::base::duration::Millis;
use aegis_updates_model::fleet::view::Replication;
use aegis_updates_model::forecast::DELEGATION;
use aegis_updates_model::plans::version;
pub(crate) use data::REPLICATED_MODEL;
pub use data::{FENCE_SOURCE, FENCE_SOURCE_V6, fence_source};
pub use error::Error;
pub use http::Http;
use serde::{Deserialize, Serialize};

pub(crate) use self::request::client;

/// The result of one health check.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HealthSample {
    pub healthy: bool,
    /// The running binary's version, as the database reports it.
    pub version: Option<String>,
    /// The reason that the database is unhealthy, or its reported status.
    pub detail: String,
}

impl HealthSample {
    pub fn unhealthy(detail: impl Into<String>) -> Self {
        Self {
            healthy: false,
            version: None,
            detail: detail.into(),
        }
    }
}

/// The result of the periodic probe.
#[derive(Debug)]
pub struct Probe {
    pub health: HealthSample,
    /// The database responded, if only with an error.
    pub has_response: bool,
    /// The daemon's login or trust settings kept it from reading the database's health. The health's
    /// detail names the file.
    pub is_access_refused: bool,
    /// Why the health check could not be run. If set, `health` implies nothing about the database.
    pub unknown_reason: Option<String>,
    /// The database's role and progress in its own replication group, if the adapter can read them.
    pub replication: Option<Replication>,
}

impl Probe {
    const fn from_health(health: HealthSample, has_response: bool) -> Self {
        Self {
            health,
            has_response,
            is_access_refused: false,
            unknown_reason: None,
            replication: None,
        }
    }
}

/// Another node's database, with the address at which this host reaches it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Peer {
    pub name: String,
    /// `host:port`
    pub address: String,
}

/// This node's entry in a peer database's list of members.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PeerView {
    pub online: bool,
    /// Unix milliseconds on that peer's clock. Comparable only with other values from the same
    /// peer.
    pub last_seen_ms: u64,
}

/// What confirms that a restarted database has rejoined its cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RejoinEvidence {
    /// The peer databases have seen it again.
    Peers,
    /// The database's own health check, which is weaker evidence.
    #[serde(rename = "self")]
    LocalHealth,
}

/// How buffered writes reach the disk before the binary is replaced.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Flush {
    /// The database has flushed on request.
    Done,
    /// The database flushes when it stops, so no request was sent.
    OnStop,
}

/// The client for this host's database.
#[derive(Debug)]
#[expect(
    clippy::large_enum_variant,
    reason = "one adapter lives per daemon; a box would only hide it"
)]
pub enum Adapter {
    Aegis(Aegis),
    Http(Box<Http>),
}

impl Adapter {
    /// Checks the database's health. A failed request or an invalid response counts as unhealthy.
    pub async fn health(&self) -> HealthSample {
        let mut sample = match self {
            Self::Aegis(aegis) => aegis.health().await,
            Self::Http(http) => http.health().await,
        };
        sample.version = sample
            .version
            .map(|text| version::find_in(&text).to_owned());
        sample
    }

    /// Checks the health of another node's database. Returns `None` if this adapter cannot do so
    /// from an address alone, or does not trust its certificate.
    pub async fn health_of(&self, peer: &Peer) -> Option<HealthSample> {
        match self {
            Self::Aegis(aegis) => aegis.health_of(peer).await,
            Self::Http(_) => None,
        }
    }

    /// Returns the arguments for the test run of a new binary.
    pub fn probe_arguments(&self) -> &[String] {
        match self {
            Self::Aegis(aegis) => aegis.probe_arguments(),
            Self::Http(http) => http.probe_arguments(),
        }
    }

    /// Asks whether the database can be stopped now. `Err` contains the reason that it cannot.
    pub async fn safe_to_stop(&self) -> anyhow::Result<()> {
        match self {
            // Aegis has no such check.
            Self::Aegis(_) => Ok(()),
            Self::Http(http) => http.safe_to_stop().await,
        }
    }

    /// Probes the database's health and replication, and returns within `time_limit`.
    pub async fn probe(&self, peers: &[Peer], time_limit: Millis) -> Probe {
        let mut probe = match self {
            // Every Aegis node reports itself as leader, and none catches up after a restart.
            Self::Aegis(aegis) => {
                let probe = tokio::time::timeout(time_limit.as_duration(), aegis.probe()).await;
                probe.unwrap_or_else(|_| {
                    let detail = format!("no response within {time_limit}");
                    Probe::from_health(HealthSample::unhealthy(detail), false)
                })
            }
            Self::Http(http) => Box::pin(http.probe(peers, time_limit.as_duration())).await,
        };
        let reported = probe.health.version.take();
        probe.health.version = reported.map(|text| version::find_in(&text).to_owned());
        probe
    }

    /// If the database leads its replication group, moves that role to one of `peers`.
    pub async fn transfer_leadership(&self, peers: &[Peer]) -> Result<(), Error> {
        match self {
            Self::Aegis(_) => Ok(()),
            Self::Http(http) => http.transfer_leadership(peers).await,
        }
    }

    /// Returns why only the database's health is checked after a restart, if that is so.
    pub fn rejoin_limitation(&self) -> Option<&'static str> {
        match self {
            Self::Aegis(aegis) => (aegis.rejoin_evidence() == RejoinEvidence::LocalHealth)
                .then_some("`database.rejoin_evidence` is `self`"),
            Self::Http(http) => {
                (!http.checks_rejoin()).then_some("`database.http.caught_up` is not configured")
            }
        }
    }

    /// Asks for traffic to be sent elsewhere. Call it repeatedly while the node must stay drained,
    /// because some databases clear the drain mark automatically.
    pub async fn drain(&self, peers: &[Peer]) -> Result<(), Error> {
        match self {
            Self::Aegis(aegis) => aegis.drain(peers).await,
            Self::Http(http) => http.drain().await,
        }
    }

    /// Returns the database to rotation after `drain`.
    pub async fn undrain(&self) -> Result<(), Error> {
        match self {
            // The node's next heartbeat clears the drain mark on each peer.
            Self::Aegis(_) => Ok(()),
            Self::Http(http) => http.undrain().await,
        }
    }

    /// Asks the database to write buffered data to disk, unless it does so when it stops.
    pub async fn flush(&self) -> Result<Flush, Error> {
        match self {
            Self::Aegis(_) => Ok(Flush::OnStop),
            Self::Http(http) => http.flush().await,
        }
    }

    /// Creates a database backup while the database keeps serving, and returns the backup's name.
    pub async fn back_up(&self) -> Result<String, Error> {
        match self {
            Self::Aegis(aegis) => aegis.back_up().await,
            Self::Http(http) => http.back_up().await,
        }
    }

    /// Asks the database to hand over in-flight client work to the process that replaces it.
    pub async fn delegate(&self) -> Result<(), Error> {
        self.can_delegate()?;
        match self {
            Self::Aegis(_) => Ok(()),
            Self::Http(http) => http.delegate().await,
        }
    }

    /// Returns an error unless the database supports `delegate`.
    pub fn can_delegate(&self) -> Result<(), Error> {
        match self {
            Self::Http(http) if http.can_delegate() => Ok(()),
            _ => Err(Error::Unsupported { what: DELEGATION }),
        }
    }

    pub fn rejoin_evidence(&self) -> RejoinEvidence {
        match self {
            Self::Aegis(aegis) => aegis.rejoin_evidence(),
            Self::Http(_) => RejoinEvidence::LocalHealth,
        }
    }

    /// Whether the database can serve clients even while its peers do not see it.
    pub const fn serves_without_peers(&self) -> bool {
        matches!(self, Self::Aegis(_))
    }

    /// Returns the peer's name and when it last saw this node (`None` if it does not list the node
    /// yet). Returns `None` if the peer is unhealthy, cannot be queried or will never list the node.
    pub async fn ask_peer(&self, peer: &Peer) -> Option<(String, Option<u64>)> {
        if !self.health_of(peer).await?.healthy {
            return None;
        }
        // An Aegis with users rejects this request. It also rejects this node's heartbeats, so its
        // list would prove nothing.
        let entry = self.peer_view(peer).await.ok()?;
        Some((peer.name.clone(), entry.map(|entry| entry.last_seen_ms)))
    }

    /// Returns this node's entry in the member list of `peer`, or `None` if it is not listed.
    pub async fn peer_view(&self, peer: &Peer) -> Result<Option<PeerView>, Error> {
        match self {
            Self::Aegis(aegis) => aegis.peer_view(peer).await,
            Self::Http(_) => Ok(None),
        }
    }
}

//! The library's face in the second seed's names: snapshots of the cluster's records, cached values, how far updates
//! are. It talks to this host's daemon over its control socket; the members take a snapshot by themselves.

mod ota;

use std::error::Error as StdError;
use std::fmt;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use aegis_updates_api::WriteOutcome;
use aegis_updates_api::cache::{CachedValue, Invalidate, PutCacheValue, path};
use aegis_updates_api::client::Client;
use aegis_updates_api::cluster::Cluster;
use aegis_updates_api::plans::PlanResponse;
use aegis_updates_api::snapshots::{
    ProposeSnapshot, Snapshot, SnapshotStatus, Snapshots, StateSnapshotResponse,
};
/// Of all records, as every member finds it for itself.
pub use aegis_updates_core::base::digest::Digest as Hash32;
use aegis_updates_core::base::ids::SnapshotId;
use futures_util::future::BoxFuture;
pub use ota::{
    ActivationCandidate, ActivationPolicy, ActivationScope, Decision,
    InFlightIncompatibilityAction, OTAConfig, OtaManager, OtaPolicyEvaluator, Reason,
    SessionCompatibilityPlan, Window,
};
use tokio::time::{Instant, sleep};

pub use crate::orchestrator::Error;
use crate::orchestrator::{connect, control_socket};

/// Between two looks. The members need a few milliseconds.
const PAUSE: Duration = Duration::from_millis(50);

/// Ends with a snapshot. They grow.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Epoch(u64);

/// On whose behalf something is done; the journal says it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AuthorityId(String);

#[derive(Debug, Clone)]
pub struct MaintenanceServiceConfig {
    pub snapshot: SnapshotConfig,
    /// For [`MaintenanceService::ota`].
    pub ota: OTAConfig,
    pub cache: CacheConfig,
}

#[derive(Clone, Default)]
pub struct CacheConfig {
    /// Where a value is got that nobody keeps any more.
    pub source: Option<Source>,
}

/// Gets the value of a key from whoever owns it, the database for example.
pub type Source = Arc<dyn Fn(String) -> BoxFuture<'static, Result<Vec<u8>, Error>> + Send + Sync>;

#[derive(Debug, Clone, Copy)]
pub struct SnapshotConfig {
    /// How long a proposal may wait until the cluster is quiet.
    pub proposal_timeout: Duration,
    /// How long the members may take from then on.
    pub approval_timeout: Duration,
    /// With so many waiting, none is added from here.
    pub max_proposals: usize,
}

/// Proposes snapshots, and waits for them.
#[derive(Debug)]
pub struct MaintenanceService {
    socket: PathBuf,
    config: MaintenanceServiceConfig,
    /// By this service.
    proposed: Mutex<Option<SnapshotId>>,
}

/// The records as they are now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CurrentState {
    digest: Hash32,
}

/// A snapshot that waits, or is being taken.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SnapshotProposal {
    pub proposal_id: String,
    pub target_epoch: Epoch,
    /// What the records are now, unless the proposer said what they must be.
    pub state_digest: Hash32,
}

/// What a majority of the members found.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CapturedSnapshot {
    pub epoch: Epoch,
    pub state_digest: Hash32,
    /// The journal's last hash: with it every record before is proven.
    pub journal: Hash32,
    pub members: Vec<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MaintenanceStatus {
    pub last_snapshot_epoch: Epoch,
    pub pending_proposals: usize,
    /// Nobody changes a record at this moment.
    pub fence_active: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UpgradeStatus {
    pub active_upgrades: Vec<ActiveUpgrade>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ActiveUpgrade {
    pub version: String,
    /// Nodes that have the binary ready, or run it.
    pub ready_count: usize,
    pub total_devices: usize,
    /// So many must be ready before the first is touched.
    pub threshold: usize,
}

impl MaintenanceService {
    pub fn new(config: MaintenanceServiceConfig) -> Result<Self, Error> {
        let timeouts = [
            config.snapshot.proposal_timeout,
            config.snapshot.approval_timeout,
        ];
        if timeouts.contains(&Duration::ZERO) {
            let detail =
                "proposal_timeout and approval_timeout must be greater than zero".to_owned();
            return Err(Error::new("malformed_duration", detail));
        }
        Ok(Self {
            socket: control_socket(),
            config,
            proposed: Mutex::new(None),
        })
    }

    /// Brings this release to one scope after the other, as configured here.
    pub fn ota(&self, version: impl Into<String>) -> OtaManager {
        OtaManager::new(version, self.config.ota)
    }

    /// From then on the members look at the records, and nobody changes one until they have.
    pub async fn propose_snapshot(
        &self,
        authority: AuthorityId,
        target_epoch: Epoch,
        state_digest: Hash32,
    ) -> Result<(), Error> {
        let body = ProposeSnapshot {
            epoch: Some(target_epoch.0),
            digest: Some(state_digest),
            databases: false,
        };
        let pending = self.snapshots().await?.pending;
        if pending >= self.config.snapshot.max_proposals {
            let detail =
                format!("too many state snapshots are pending ({pending}); wait for one to finish");
            return Err(Error::new("too_many_snapshots", detail));
        }
        let client = self.client()?.with_reason(format!("for {authority}"));
        let proposed: StateSnapshotResponse = client.post("/snapshots", &body).await?;
        *self.proposed.lock().unwrap_or_else(PoisonError::into_inner) = Some(proposed.snapshot.id);
        Ok(())
    }

    /// Members say by themselves what they hold. Waits until a majority found the same records there.
    pub async fn approve_snapshot(&self, proposal_id: &str) -> Result<(), Error> {
        let id = proposal_id.parse();
        let id = id.map_err(|_| {
            Error::new(
                "unknown_snapshot",
                format!("invalid state snapshot ID `{proposal_id}`"),
            )
        })?;
        self.taken(Some(id)).await.map(drop)
    }

    /// Waits until a majority found the same records.
    pub async fn commit_snapshot(&self) -> Result<(), Error> {
        self.capture_snapshot().await.map(drop)
    }

    /// The snapshot that this service proposed, else the newest.
    pub async fn capture_snapshot(&self) -> Result<CapturedSnapshot, Error> {
        let proposed = *self.proposed.lock().unwrap_or_else(PoisonError::into_inner);
        self.taken(proposed).await
    }

    /// An error where it was given up. `None`: the newest.
    async fn taken(&self, id: Option<SnapshotId>) -> Result<CapturedSnapshot, Error> {
        let taken = self.ended(id).await?;
        let (Some(state_digest), Some(journal)) = (taken.digest, taken.chain) else {
            let why = taken
                .detail
                .unwrap_or_else(|| "the state snapshot was aborted".to_owned());
            return Err(Error::new(
                "snapshot_aborted",
                format!("{}: {why}", taken.id),
            ));
        };
        Ok(CapturedSnapshot {
            epoch: Epoch(taken.epoch),
            state_digest,
            journal,
            members: taken.members.iter().map(ToString::to_string).collect(),
        })
    }

    pub async fn pending_snapshots(&self) -> Result<Vec<SnapshotProposal>, Error> {
        let known = self.snapshots().await?;
        let state_digest = digest(&known)?;
        let open = known.snapshots.iter().filter(|one| one.status.is_open());
        let proposal = |snapshot: &Snapshot| SnapshotProposal {
            proposal_id: snapshot.id.to_string(),
            target_epoch: Epoch(snapshot.epoch),
            state_digest: snapshot.digest.unwrap_or(state_digest),
        };
        Ok(open.map(proposal).collect())
    }

    pub async fn get_current_state(&self) -> Result<CurrentState, Error> {
        let digest = digest(&self.snapshots().await?)?;
        Ok(CurrentState { digest })
    }

    pub async fn snapshot_status(&self) -> Result<MaintenanceStatus, Error> {
        let known = self.snapshots().await?;
        Ok(MaintenanceStatus {
            last_snapshot_epoch: Epoch(known.last_epoch),
            pending_proposals: known.pending,
            fence_active: known.fenced,
        })
    }

    /// No member serves a value of these keys any more that is from before that epoch.
    pub async fn invalidate_cache_keys(
        &self,
        keys: Vec<String>,
        epoch_floor: Epoch,
    ) -> Result<(), Error> {
        let body = Invalidate {
            keys,
            epoch: epoch_floor.0,
        };
        let client = self.client()?;
        client
            .post::<WriteOutcome>("/cache/invalidations", &body)
            .await?;
        Ok(())
    }

    /// Whether a value that was true in that epoch may be served.
    pub async fn is_cache_valid(&self, key: &str, epoch: Epoch) -> Result<bool, Error> {
        Ok(epoch.0 >= self.cached(key).await?.floor)
    }

    /// What this host's member keeps, if it may be served.
    pub async fn get_cached(&self, key: &str) -> Result<Option<Vec<u8>>, Box<dyn StdError>> {
        let value = self.cached(key).await?.value;
        Ok(value.map(|value| value.as_bytes().to_vec()))
    }

    pub async fn cache_set(&self, key: &str, value: Vec<u8>, epoch: Epoch) -> Result<(), Error> {
        let body = PutCacheValue {
            value: value.into(),
            epoch: epoch.0,
        };
        self.client()?
            .put::<WriteOutcome>(&path(key), &body)
            .await?;
        Ok(())
    }

    /// From the source in the configuration.
    pub async fn fetch_fresh(&self, key: &str) -> Result<Vec<u8>, Error> {
        let source = self.config.cache.source.as_ref().ok_or_else(|| {
            let detail = "failed to fetch the value: cache.source is not configured".to_owned();
            Error::new("no_source", detail)
        })?;
        source(key.to_owned()).await
    }

    async fn cached(&self, key: &str) -> Result<CachedValue, Error> {
        Ok(self.client()?.get_linearizable(&path(key)).await?)
    }

    pub async fn upgrade_status(&self) -> Result<UpgradeStatus, Error> {
        let client = self.client()?;
        let cluster: Cluster = client.get("/cluster").await?;
        let mut active_upgrades = Vec::new();
        for live in cluster.live_plans {
            let PlanResponse { plan, .. } = client.get(&format!("/plans/{live}")).await?;
            let (ready_count, total_devices) = (plan.ready_count(), plan.nodes.len());
            active_upgrades.push(ActiveUpgrade {
                version: plan.version.unwrap_or_default(),
                ready_count,
                total_devices,
                threshold: total_devices,
            });
        }
        Ok(UpgradeStatus { active_upgrades })
    }

    fn client(&self) -> Result<Client, Error> {
        connect(&self.socket)
    }

    async fn snapshots(&self) -> Result<Snapshots, Error> {
        Ok(self.client()?.get("/snapshots").await?)
    }

    /// `None`: the newest.
    async fn ended(&self, id: Option<SnapshotId>) -> Result<Snapshot, Error> {
        let SnapshotConfig {
            proposal_timeout,
            approval_timeout,
            ..
        } = self.config.snapshot;
        let mut end = Instant::now() + proposal_timeout;
        let mut is_fenced = false;
        loop {
            let known = self.snapshots().await?;
            let mut snapshots = known.snapshots.into_iter();
            let found = snapshots.find(|snapshot| id.is_none_or(|id| snapshot.id == id));
            let unknown = || Error::new("unknown_snapshot", "state snapshot not found".to_owned());
            let found = found.ok_or_else(unknown)?;
            if !found.status.is_open() {
                return Ok(found);
            }
            if found.status == SnapshotStatus::Fenced && !is_fenced {
                (is_fenced, end) = (true, Instant::now() + approval_timeout);
            }
            if Instant::now() >= end {
                let detail = format!("timed out waiting for state snapshot {}", found.id);
                return Err(Error::new("timeout", detail));
            }
            sleep(PAUSE).await;
        }
    }
}

impl fmt::Debug for CacheConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CacheConfig").finish_non_exhaustive()
    }
}

fn digest(known: &Snapshots) -> Result<Hash32, Error> {
    let unread = || {
        Error::new(
            "internal",
            "the member failed to read the cluster state".to_owned(),
        )
    };
    known.records.ok_or_else(unread)
}

impl Epoch {
    pub const fn new(number: u64) -> Self {
        Self(number)
    }
}

impl fmt::Display for Epoch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

impl AuthorityId {
    pub fn new(name: impl Into<String>) -> Self {
        Self(name.into())
    }
}

impl fmt::Display for AuthorityId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl CurrentState {
    pub const fn compute_digest(&self) -> Hash32 {
        self.digest
    }
}

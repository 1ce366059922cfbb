//! The library API for state snapshots, the daemon's key-value cache, the progress of updates, and
//! rolling a release out to a group of nodes.
//!
//! [`MaintenanceService`] and [`OtaManager`] (over-the-air updates) are clients of the local
//! daemon's control socket, or of any member after [`MaintenanceService::with_connection`].
//!
//! ```
//! use aegis_updates::maintenance::{AuthorityId, Epoch, Error, MaintenanceService};
//!
//! async fn take_snapshot(service: &MaintenanceService) -> Result<(), Error> {
//!     let last = service.snapshot_status().await?.last_snapshot_epoch;
//!     let next = Epoch::new(last.get() + 1);
//!     let digest = service.get_current_state().await?.compute_digest();
//!     service.propose_snapshot(AuthorityId::new("nightly"), next, digest).await?;
//!     println!("approved by {:?}", service.capture_snapshot().await?.members);
//!     Ok(())
//! }
//! ```

mod evaluator;
mod ota;
mod rollout;

use std::error::Error as StdError;
use std::fmt;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use aegis_updates_api::cache::{CachedValue, Invalidate, PutCacheValue};
use aegis_updates_api::client::Client;
use aegis_updates_api::snapshots::{
    ProposeSnapshot, Snapshot, SnapshotStatus, Snapshots, StateSnapshotResponse,
};
pub use aegis_updates_api::upgrades::UpgradeProgress;
use aegis_updates_cluster::snapshots::SnapshotLimits;
/// A SHA-256 digest, such as that of the cluster state.
pub use aegis_updates_model::base::digest::Digest as Hash32;
use aegis_updates_model::base::ids::SnapshotId;
pub use evaluator::{
    ActivationCandidate, ActivationDecision, ActivationPolicy, ActivationReason, ActivationReport,
    Decision, OtaPolicyEvaluator, Reason, Window,
};
use futures_util::future::BoxFuture;
pub use ota::{
    ActivationScope, InFlightIncompatibilityAction, OTAConfig, OtaManager, SessionCompatibilityPlan,
};
pub use rollout::{
    CompatibilityClass, FailureClass, Residency, RollbackPreference, ScopeStatus, Transition,
};
use tokio::time::{Instant, sleep};

use crate::connection::{Connection, Selector};
pub use crate::orchestrator::Error;

/// How often to poll a state snapshot. The members usually finish one within milliseconds.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A sequence number: either a snapshot epoch, which orders state snapshots, or a cache epoch,
/// which versions a cached value. The two are independent, and both only increase.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Epoch(u64);

/// The name on whose behalf a state snapshot is proposed. It is recorded in the journal as the
/// reason, and is not authenticated.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AuthorityId(String);

/// The configuration of a [`MaintenanceService`].
#[derive(Debug, Clone)]
pub struct MaintenanceServiceConfig {
    /// Timeouts and limits for state snapshots.
    pub snapshot: SnapshotConfig,
    /// The configuration of the managers that [`MaintenanceService::ota`] creates.
    pub ota: OTAConfig,
    /// The source of uncached values.
    pub cache: CacheConfig,
}

/// The cache settings of a [`MaintenanceService`].
#[derive(Clone, Default)]
pub struct CacheConfig {
    /// The function that [`MaintenanceService::fetch_fresh`] calls.
    pub source: Option<Source>,
}

/// Fetches the current value of a key from its owner, such as the database.
pub type Source = Arc<dyn Fn(String) -> BoxFuture<'static, Result<Vec<u8>, Error>> + Send + Sync>;

/// Timeouts and limits for the state snapshots that a service proposes.
///
/// The cluster aborts a proposal that exceeds a timeout, even if the caller has exited. Its own
/// limits apply if they are lower: 5 minutes to start, 10 seconds for the approvals, and 10 pending
/// snapshots.
#[derive(Debug, Clone, Copy)]
pub struct SnapshotConfig {
    /// How long to wait for a proposed snapshot to activate the writer fence.
    pub proposal_timeout: Duration,
    /// How long to wait for the members' approvals once the writer fence is active.
    pub approval_timeout: Duration,
    /// The number of pending snapshots at which this service stops proposing new ones.
    pub max_proposals: usize,
}

/// Takes state snapshots, uses the cache and reports the progress of updates.
///
/// Every method that contacts the daemon can also fail as described in [`Error`].
#[derive(Debug)]
pub struct MaintenanceService {
    connection: Connection,
    config: MaintenanceServiceConfig,
    /// The snapshot that this service proposed most recently.
    proposed: Mutex<Option<SnapshotId>>,
}

/// The cluster state at the time of [`MaintenanceService::get_current_state`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CurrentState {
    digest: Hash32,
}

/// A state snapshot that has been proposed but not yet committed or aborted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SnapshotProposal {
    /// The snapshot's ID, such as `s-3`.
    pub proposal_id: String,
    /// The snapshot epoch that it will have.
    pub target_epoch: Epoch,
    /// The digest that the proposer requires, or else the digest of the current cluster state.
    pub state_digest: Hash32,
}

/// A committed state snapshot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CapturedSnapshot {
    /// The snapshot epoch.
    pub epoch: Epoch,
    /// The digest of the cluster state, which a majority of the members computed independently.
    pub state_digest: Hash32,
    /// The hash of the last journal record. The journal is hash-chained, so it covers all earlier
    /// records.
    pub journal: Hash32,
    /// The members that approved the snapshot.
    pub members: Vec<String>,
}

/// A summary of the cluster's state snapshots.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MaintenanceStatus {
    /// The epoch of the last committed snapshot.
    pub last_snapshot_epoch: Epoch,
    /// The number of snapshots that are neither committed nor aborted.
    pub pending_proposals: usize,
    /// Whether the writer fence currently blocks changes to the cluster state.
    pub fence_active: bool,
}

/// The progress of the cluster's active plans.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UpgradeStatus {
    /// One entry for each plan that is active or needs approvals to start, oldest first.
    pub active_upgrades: Vec<ActiveUpgrade>,
}

/// The staging progress of one active plan.
pub type ActiveUpgrade = UpgradeProgress;

impl MaintenanceService {
    /// Creates a client of the local daemon, without connecting to it.
    ///
    /// # Errors
    ///
    /// Returns `malformed_duration` if a snapshot timeout is zero.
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
            connection: Connection::local(Selector::default()),
            config,
            proposed: Mutex::new(None),
        })
    }

    /// Uses this member instead of the local daemon, also for cached values and in [`Self::ota`].
    #[must_use]
    pub fn with_connection(mut self, connection: Connection) -> Self {
        self.connection = connection;
        self
    }

    /// Creates a manager that rolls `version` with this service's [`OTAConfig`].
    pub fn ota(&self, version: impl Into<String>) -> OtaManager {
        OtaManager {
            connection: self.connection.clone(),
            ..OtaManager::new(version, self.config.ota)
        }
    }

    /// Proposes a state snapshot, and returns without waiting for it.
    ///
    /// The cluster activates the writer fence, and each member computes the digest of its state. If
    /// that differs from `state_digest`, the snapshot is aborted.
    ///
    /// # Errors
    ///
    /// Returns `too_many_snapshots` if [`SnapshotConfig::max_proposals`] snapshots are pending,
    /// `snapshot_voters_unreachable` if fewer voters are reachable than must approve, or
    /// the daemon's error if `target_epoch` is not greater than all earlier snapshot epochs.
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
            limits: Some(self.config.snapshot.limits()),
        };
        let pending = self.snapshots().await?.pending;
        if pending >= self.config.snapshot.max_proposals {
            let detail =
                format!("too many state snapshots are pending ({pending}); wait for one to finish");
            return Err(Error::new("too_many_snapshots", detail));
        }
        let client = self.client()?.with_reason(format!("for {authority}"));
        let proposed: StateSnapshotResponse = client.propose_snapshot(&body).await?;
        *self.proposed.lock().unwrap_or_else(PoisonError::into_inner) = Some(proposed.snapshot.id);
        Ok(())
    }

    /// Waits until the required number of voters have approved a state snapshot.
    ///
    /// This method casts no vote. Each member approves automatically by reporting its own digest,
    /// so the snapshot commits whether or not this is called.
    ///
    /// # Errors
    ///
    /// Returns `unknown_snapshot` if the snapshot does not exist, `snapshot_aborted` if it was
    /// aborted, and `timeout` if a timeout in [`SnapshotConfig`] expires.
    pub async fn approve_snapshot(&self, proposal_id: &str) -> Result<(), Error> {
        let id = proposal_id.parse();
        let id = id.map_err(|_| {
            Error::new(
                "unknown_snapshot",
                format!("invalid state snapshot ID `{proposal_id}`"),
            )
        })?;
        self.wait_for_commit(Some(id)).await.map(drop)
    }

    /// Like [`Self::capture_snapshot`], but discards the result. The cluster commits a snapshot
    /// automatically, so this only waits.
    ///
    /// # Errors
    ///
    /// Returns the same errors as [`Self::approve_snapshot`].
    pub async fn commit_snapshot(&self) -> Result<(), Error> {
        self.capture_snapshot().await.map(drop)
    }

    /// Waits until the snapshot that this service last proposed is committed, and returns it. If
    /// the service has proposed none, uses the cluster's newest snapshot.
    ///
    /// # Errors
    ///
    /// Returns the same errors as [`Self::approve_snapshot`].
    pub async fn capture_snapshot(&self) -> Result<CapturedSnapshot, Error> {
        let proposed = *self.proposed.lock().unwrap_or_else(PoisonError::into_inner);
        self.wait_for_commit(proposed).await
    }

    /// Like `wait_for_end`, but fails if the snapshot was aborted.
    async fn wait_for_commit(&self, id: Option<SnapshotId>) -> Result<CapturedSnapshot, Error> {
        let snapshot = self.wait_for_end(id).await?;
        let (Some(state_digest), Some(journal)) = (snapshot.digest, snapshot.chain) else {
            let reason = snapshot
                .detail
                .unwrap_or_else(|| "the state snapshot was aborted".to_owned());
            return Err(Error::new(
                "snapshot_aborted",
                format!("{}: {reason}", snapshot.id),
            ));
        };
        Ok(CapturedSnapshot {
            epoch: Epoch(snapshot.epoch),
            state_digest,
            journal,
            members: snapshot.members.iter().map(ToString::to_string).collect(),
        })
    }

    /// Returns the state snapshots that are neither committed nor aborted.
    ///
    /// # Errors
    ///
    /// Returns an error if the daemon cannot read the cluster state.
    pub async fn pending_snapshots(&self) -> Result<Vec<SnapshotProposal>, Error> {
        let response = self.snapshots().await?;
        let state_digest = current_digest(&response)?;
        let pending = response
            .snapshots
            .iter()
            .filter(|snapshot| snapshot.status.is_open());
        let to_proposal = |snapshot: &Snapshot| SnapshotProposal {
            proposal_id: snapshot.id.to_string(),
            target_epoch: Epoch(snapshot.epoch),
            state_digest: snapshot.proposed_digest.unwrap_or(state_digest),
        };
        Ok(pending.map(to_proposal).collect())
    }

    /// Returns the current cluster state, whose digest [`Self::propose_snapshot`] takes.
    ///
    /// # Errors
    ///
    /// Returns an error if the daemon cannot read the cluster state.
    pub async fn get_current_state(&self) -> Result<CurrentState, Error> {
        let digest = current_digest(&self.snapshots().await?)?;
        Ok(CurrentState { digest })
    }

    /// Returns a summary of the cluster's state snapshots.
    ///
    /// # Errors
    ///
    /// Returns an error if the daemon cannot read the cluster state.
    pub async fn snapshot_status(&self) -> Result<MaintenanceStatus, Error> {
        let response = self.snapshots().await?;
        Ok(MaintenanceStatus {
            last_snapshot_epoch: Epoch(response.last_epoch),
            pending_proposals: response.pending,
            fence_active: response.fenced,
        })
    }

    /// Invalidates, on every member, the values of `keys` whose cache epoch is less than
    /// `epoch_floor`. This cannot be undone.
    ///
    /// # Errors
    ///
    /// Returns an error if the daemon rejects a key or cannot commit the invalidation.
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
        client.invalidate_cache(&body).await?;
        Ok(())
    }

    /// Returns whether a value of `key` from `epoch` may still be served. This does not check that
    /// a value is stored.
    ///
    /// # Errors
    ///
    /// Returns an error if the daemon rejects the key or cannot reach a quorum.
    pub async fn is_cache_valid(&self, key: &str, epoch: Epoch) -> Result<bool, Error> {
        Ok(epoch.0 >= self.read_cache_entry(key).await?.floor)
    }

    /// Returns the local daemon's value of `key`, or `None` if it has none or the value was
    /// invalidated.
    ///
    /// # Errors
    ///
    /// Returns a boxed [`Error`] if the daemon rejects the key or cannot reach a quorum.
    pub async fn get_cached(&self, key: &str) -> Result<Option<Vec<u8>>, Box<dyn StdError>> {
        let value = self.read_cache_entry(key).await?.value;
        Ok(value.map(|value| value.as_bytes().to_vec()))
    }

    /// Stores a value in the local daemon. Values are not replicated to other members.
    ///
    /// # Errors
    ///
    /// Returns an error if the daemon rejects the key or the value.
    pub async fn cache_set(&self, key: &str, value: Vec<u8>, epoch: Epoch) -> Result<(), Error> {
        let body = PutCacheValue {
            value: value.into(),
            epoch: epoch.0,
        };
        self.client()?.put_cached_value(key, &body).await?;
        Ok(())
    }

    /// Fetches the value of `key` from [`CacheConfig::source`], without caching it.
    ///
    /// # Errors
    ///
    /// Returns `no_source` if no source is configured, or the source's own error.
    pub async fn fetch_fresh(&self, key: &str) -> Result<Vec<u8>, Error> {
        let source = self.config.cache.source.as_ref().ok_or_else(|| {
            let detail = "failed to fetch the value: cache.source is not configured".to_owned();
            Error::new("no_source", detail)
        })?;
        source(key.to_owned()).await
    }

    async fn read_cache_entry(&self, key: &str) -> Result<CachedValue, Error> {
        Ok(self.client()?.cached_value(key).await?)
    }

    /// Returns the result of [`Self::upgrade_progress`] as an [`UpgradeStatus`].
    ///
    /// # Errors
    ///
    /// Returns an error if the daemon cannot read the cluster state.
    pub async fn upgrade_status(&self) -> Result<UpgradeStatus, Error> {
        let active_upgrades = self.upgrade_progress().await?;
        Ok(UpgradeStatus { active_upgrades })
    }

    fn client(&self) -> Result<Client, Error> {
        self.connection.client()
    }

    async fn snapshots(&self) -> Result<Snapshots, Error> {
        Ok(self.client()?.snapshots().await?)
    }

    /// Polls a snapshot until it is committed or aborted. An `id` of `None` selects the newest.
    async fn wait_for_end(&self, id: Option<SnapshotId>) -> Result<Snapshot, Error> {
        let SnapshotConfig {
            proposal_timeout,
            approval_timeout,
            ..
        } = self.config.snapshot;
        let mut deadline = Instant::now() + proposal_timeout;
        let mut is_fenced = false;
        loop {
            let response = self.snapshots().await?;
            let mut snapshots = response.snapshots.into_iter();
            let current = snapshots.find(|snapshot| id.is_none_or(|id| snapshot.id == id));
            let not_found =
                || Error::new("unknown_snapshot", "state snapshot not found".to_owned());
            let current = current.ok_or_else(not_found)?;
            if !current.status.is_open() {
                return Ok(current);
            }
            // When the writer fence becomes active, the approval timeout replaces the proposal
            // timeout.
            if current.status == SnapshotStatus::Fenced && !is_fenced {
                (is_fenced, deadline) = (true, Instant::now() + approval_timeout);
            }
            if Instant::now() >= deadline {
                let detail = format!("timed out waiting for state snapshot {}", current.id);
                return Err(Error::new("timeout", detail));
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}

impl SnapshotConfig {
    fn limits(self) -> SnapshotLimits {
        let millis = |timeout: Duration| u64::try_from(timeout.as_millis().max(1)).ok();
        SnapshotLimits {
            proposal_timeout_ms: millis(self.proposal_timeout),
            approval_timeout_ms: millis(self.approval_timeout),
            max_proposals: Some(self.max_proposals),
        }
    }
}

impl fmt::Debug for CacheConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CacheConfig").finish_non_exhaustive()
    }
}

/// Returns the digest of the current cluster state, which the API calls `records`.
fn current_digest(response: &Snapshots) -> Result<Hash32, Error> {
    let unreadable = || {
        Error::new(
            "internal",
            "the member failed to read the cluster state".to_owned(),
        )
    };
    response.records.ok_or_else(unreadable)
}

impl Epoch {
    /// Creates an epoch from its number.
    pub const fn new(number: u64) -> Self {
        Self(number)
    }

    /// Returns the epoch's number.
    pub const fn get(self) -> u64 {
        self.0
    }
}

impl fmt::Display for Epoch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

impl AuthorityId {
    /// Creates an ID from any name.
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
    /// Returns the digest of the cluster state, as the daemon computed it.
    pub const fn compute_digest(&self) -> Hash32 {
        self.digest
    }
}

//! The state and limits that all HTTP handlers share.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use aegis_updates_cluster::cache::local::Cache;
use aegis_updates_host_os::MutexExt as _;
use aegis_updates_model::access::principal::Principal;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;

use super::digest_cache::DigestCache;
use super::error::Problem;
use super::error_kind::Kind;
use super::middleware::allowed_hosts::AllowedHosts;
use super::middleware::freshness::Confirmation;
use super::middleware::limiter::Limiter;
use super::response_cache::ResponseCache;
use super::routes::session::Sessions;
use crate::control::service::Service;

/// The maximum size of a JSON request body. Real requests are far smaller, and uploads are streamed
/// instead.
pub(crate) const BODY_MAX: usize = 1 << 20;
/// The timeout for reading a JSON request body, so that a slow client cannot tie up a connection.
pub(crate) const BODY_TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum number of open event streams. Each holds a connection and reads the audit journal on
/// every state change.
pub(crate) const WATCHERS_MAX: usize = 256;
/// The maximum number of open event streams per principal, so that one cannot lock out the others.
pub const WATCHERS_PER_PRINCIPAL_MAX: usize = WATCHERS_MAX / 2;
/// A simulation occupies a core for a few seconds.
const SIMULATIONS_MAX: usize = 2;
/// The maximum for the `?wait` query parameter, with which a request blocks until its operation
/// ends. It is this long because one step of a rolling update can take half an hour.
pub(crate) const WAIT_MAX: Duration = Duration::from_secs(6 * 3_600);

/// The state shared by all requests to one daemon.
pub struct ApiState {
    /// The interface for reading the cluster state and submitting commands.
    pub core: Arc<dyn Service>,
    /// This daemon's part of the key-value cache that clients use.
    pub cache: Cache,
    /// One permit per open event stream.
    pub watchers: Arc<Semaphore>,
    /// The share of `watchers` that each principal with an open stream has left.
    watchers_by_principal: Mutex<BTreeMap<Principal, Arc<Semaphore>>>,
    /// One permit per running simulation.
    pub simulations: Arc<Semaphore>,
    pub(super) response_cache: ResponseCache,
    pub(super) digest_cache: DigestCache,
    pub(super) allowed_hosts: AllowedHosts,
    pub(super) sessions: Sessions,
    pub(super) confirmation: Confirmation,
    limiter: Mutex<Limiter>,
    started: Instant,
}

impl ApiState {
    pub fn new(core: Arc<dyn Service>, allowed_hosts: AllowedHosts) -> Arc<Self> {
        Self::from_parts(core, allowed_hosts, Limiter::default())
    }

    #[cfg(any(test, feature = "testing"))]
    pub fn with_limiter(core: Arc<dyn Service>, limiter: Limiter) -> Arc<Self> {
        Self::from_parts(core, AllowedHosts::Listed(Vec::new()), limiter)
    }

    fn from_parts(
        core: Arc<dyn Service>,
        allowed_hosts: AllowedHosts,
        limiter: Limiter,
    ) -> Arc<Self> {
        Arc::new(Self {
            core,
            cache: Cache::default(),
            watchers: Arc::new(Semaphore::new(WATCHERS_MAX)),
            watchers_by_principal: Mutex::default(),
            simulations: Arc::new(Semaphore::new(SIMULATIONS_MAX)),
            response_cache: ResponseCache::default(),
            digest_cache: DigestCache::default(),
            allowed_hosts,
            sessions: Sessions::default(),
            confirmation: Confirmation::default(),
            limiter: Mutex::new(limiter),
            started: Instant::now(),
        })
    }

    /// Counts a new event stream against the member's and the principal's limits. Returns `None`
    /// if either is reached.
    pub(crate) fn acquire_watcher(
        &self,
        principal: &Principal,
    ) -> Option<[OwnedSemaphorePermit; 2]> {
        let mut shares = self.watchers_by_principal.locked();
        shares.retain(|_, share| share.available_permits() < WATCHERS_PER_PRINCIPAL_MAX);
        let share = shares
            .entry(principal.clone())
            .or_insert_with(|| Arc::new(Semaphore::new(WATCHERS_PER_PRINCIPAL_MAX)));
        let acquire = |semaphore: &Arc<Semaphore>| Arc::clone(semaphore).try_acquire_owned().ok();
        Some([acquire(share)?, acquire(&self.watchers)?])
    }

    /// Counts one request against the caller's rate limit. Unauthenticated callers (`None`) share
    /// one bucket.
    pub(crate) fn check_rate_limit(&self, caller: Option<&Principal>) -> Result<(), Problem> {
        let bucket = caller.map_or_else(|| "nobody".to_owned(), Principal::to_string);
        let now_ms = u64::try_from(self.started.elapsed().as_millis()).unwrap_or(u64::MAX);
        let mut limiter = self.limiter.locked();
        limiter.take(&bucket, now_ms).map_err(|wait_ms| {
            Kind::RateLimited
                .problem("rate limit exceeded for this caller")
                .retry_after(wait_ms.div_ceil(1_000).max(1))
        })
    }
}

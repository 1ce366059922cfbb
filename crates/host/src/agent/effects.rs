//! The interface through which the driver, the host's event loop, performs local I/O.
//!
//! The host state machine decides which *effect*, an operation on this host, runs and when. `Executor` is
//! the only production implementation. In-process tests implement the trait with simulated databases.

use aegis_updates_host_database::AdapterError;
use aegis_updates_host_managers::ManagerError;
use aegis_updates_host_os::files;
use aegis_updates_model::base::duration::Millis;
use aegis_updates_model::data::error::DataError;
use aegis_updates_model::fleet::view::Sample;
use aegis_updates_model::plans::balancer_waits::BalancerWait;
use aegis_updates_model::statements::{Counters, Unread};
use aegis_updates_node::host_machine::{Effect, EffectOutput, Failure, HealthProbe, Ledger};
use futures_util::future::BoxFuture;
use tokio_util::sync::CancellationToken;

use crate::availability::readiness::ReadinessSwitch;
use crate::protection::Protector;

/// All the local I/O that the driver needs.
pub trait HostEffects: Send + Sync + 'static {
    /// Persists the ledger, the host's record of its progress. It is durable when this returns.
    fn persist_ledger(&self, ledger: &Ledger) -> BoxFuture<'_, Result<(), files::Error>>;

    /// Runs one effect, such as staging a binary or stopping the database.
    ///
    /// `cancel` signals that the result is no longer needed. An effect that must not stop halfway may
    /// still abandon a part that only waits, such as a download.
    fn run<'a>(
        &'a self,
        effect: &'a Effect,
        cancel: &'a CancellationToken,
    ) -> BoxFuture<'a, Result<EffectOutput, Failure>>;

    /// Checks the database's process, the installed file and the database's health. `drained`,
    /// which is whether the node is out of rotation, is copied into the result.
    fn probe(&self, drained: bool, timeout: Millis) -> BoxFuture<'_, HealthProbe>;

    /// Discards the cached status that the process manager last reported for the database. Called when
    /// the leader gives this node a new desired state.
    fn invalidate_cache(&self) {}

    /// Builds the health sample for the leader from the latest `probe`. `switch` holds the readiness that
    /// this node reports to the load balancer.
    fn sample<'a>(
        &'a self,
        ledger: &'a Ledger,
        probe: &'a HealthProbe,
        switch: &'a ReadinessSwitch,
    ) -> BoxFuture<'a, Sample>;

    /// Reads how many SQL statements the database has run and how many have failed, which shows whether a
    /// new release fails more of them. The read may need a login, and Aegis blocks an address after failed
    /// logins. A daemon without a login session therefore logs in only if `may_log_in` is set.
    fn statements(&self, _may_log_in: bool) -> BoxFuture<'_, Result<Counters, Unread>> {
        Box::pin(async { Err(Unread::Unsupported) })
    }

    /// Repeats the request that tells the database to send its traffic elsewhere. Called while the node is
    /// drained, because some databases forget that request after a while.
    fn renew_drain(&self) -> BoxFuture<'_, Result<(), AdapterError>>;

    /// Restarts the process manager if it has died, and returns a description of the repair, or
    /// `None` if none was needed. Called every second, so `Executor` also runs its periodic
    /// housekeeping here. The default does nothing.
    fn ensure_manager_running(&self) -> BoxFuture<'_, Result<Option<String>, ManagerError>> {
        Box::pin(async { Ok(None) })
    }

    /// Prepares for a restart while the node still serves. It readies the database's entry in the process
    /// manager, and the *listener*, the process that makes clients wait while the database is down. The
    /// drain repeats this preparation, so an error here is not reported unless it recurs in the drain.
    fn before_drain(&self) -> BoxFuture<'_, Result<(), Failure>> {
        Box::pin(async { Ok(()) })
    }

    /// Returns the waits that this host can skip. An update normally waits for load balancers and clients
    /// to react to a drain, so that no request fails. Some of those waits are needless if `before_drain`
    /// has found that the listener will make clients wait through the restart.
    fn needless_waits(&self) -> &'static [BalancerWait] {
        &[]
    }

    /// Runs after this node's update or rollback. If a shared binary is now due to be replaced, waits until
    /// that is done or has failed. A *shared binary* is one file from which several nodes on this machine
    /// were started. It should hold the highest version that any of them runs.
    fn after_update(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {})
    }

    /// Replaces a shared binary if that is due, and removes what a finished plan has added to the process
    /// manager's configuration. Called every second.
    fn maintain_service(&self) -> BoxFuture<'_, Result<(), DataError>> {
        Box::pin(async { Ok(()) })
    }

    /// Returns the component that checks the database's data across planned and unplanned restarts,
    /// if this host has one.
    fn protector(&self) -> Option<&Protector> {
        None
    }
}

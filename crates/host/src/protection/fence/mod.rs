//! Controls the *fence*: the firewall rules that keep clients from the database during a planned
//! restart, so that nothing writes while the data is copied and checked.
//!
//! The rules belong to the *listener*, a separate process that also stores the writes that peers
//! replicate while the database is down. The daemon directs the listener through control files. `Site`
//! holds this node's configuration and gives access to those files. The fence's `Terms` state whom the
//! rules keep out, and can exempt a command of the process manager.
//!
//! | Module | Job |
//! |---|---|
//! | `restart` | Raises the fence before the stop, and lowers it after the checks |
//! | `commands` | Keeps the process manager's own commands from waiting behind the fence |
//! | `failed_restart` | Removes the fence if it would only prolong an outage |

mod commands;
mod failed_restart;
mod restart;

use std::sync::{Arc, Mutex};
use std::time::Duration;

use aegis_updates_model::data::error::DataError;
use aegis_updates_model::data::shut_out::FenceCause;
use aegis_updates_node::data::fence::Terms;
use tokio::time::{sleep, timeout};

pub(super) use self::restart::boot_time;
use super::listener_start::POLL_INTERVAL;
use super::peers::local_settings;
use super::site::Site;
use super::standby::Standby;
use super::state::State;
use super::state_file::StateFile;
use crate::helper::Job;
use crate::helper::listener::{Obstacle, try_source};

/// How long the listener may take to confirm new terms.
const TERMS_TIMEOUT: Duration = Duration::from_secs(3);

/// Returns the firewall problem that would lock the daemon itself out of the database at `address`
/// (`host:port`) during a fence. Returns `None` if there is no problem, or if the test is inconclusive.
///
/// The fence lets the daemon through by its special source address, which the host's own firewall may
/// block or translate. This function tests a connection from that address.
pub async fn find_obstacle(address: &str) -> Option<Obstacle> {
    let settings = local_settings(address, None).await.ok()?;
    // The rules would not keep clients from this database, so they cannot lock the daemon out either.
    if !settings.refuses_clients {
        return None;
    }
    try_source(settings.database).await?.err()
}

/// Directs the listener during a planned restart.
pub struct FenceControl {
    site: Arc<Site>,
    state_file: Arc<StateFile>,
    /// Manages the listener between restarts.
    standby: Arc<Standby>,
    /// Whether the host is still working on a restart, or has given up. `None` until the first report
    /// of either.
    is_progressing: Mutex<Option<bool>>,
    /// Why the fence is still up after the host has given up on a restart, and since when, in
    /// milliseconds after boot. `failed_restart` sets it.
    cause: Mutex<Option<(FenceCause, u64)>>,
}

impl FenceControl {
    pub(super) fn new(site: Arc<Site>, state_file: Arc<StateFile>, standby: Arc<Standby>) -> Self {
        Self {
            site,
            state_file,
            standby,
            is_progressing: Mutex::default(),
            cause: Mutex::default(),
        }
    }

    /// Fails if a fence would block the daemon's source address too. The daemon could then not check
    /// the data after the restart.
    pub(super) async fn check_source(&self) -> Result<(), DataError> {
        // An obstacle matters only if there will be a fence. `Job::ProbeListener` tests whether this
        // host can install the firewall rules at all.
        if self.site.adapter.can_refuse_clients()
            && let Some(obstacle) = find_obstacle(&self.site.address).await
            && self.site.helper.run::<()>(Job::ProbeListener).await.is_ok()
        {
            return Err(DataError::unavailable(obstacle.to_string()));
        }
        Ok(())
    }

    /// Whether the listener is keeping clients from the database right now.
    pub(crate) fn shuts_clients_out(&self) -> bool {
        self.site.control().shuts_clients_out()
    }

    /// Whether a restart is expected to omit the pauses that give a load balancer time to notice a
    /// drain. The pauses are omitted if clients will wait at the fence, and no balancer polls this node
    /// or is known to move its clients away.
    pub(crate) fn skips_balancer_waits(&self) -> bool {
        let readiness = &self.site.readiness;
        self.makes_clients_wait() && readiness.has_no_balancer() && !readiness.is_followed()
    }

    /// Whether a restart will have a fence at which clients wait. The fence protects the comparison of
    /// record counts, so a database whose records cannot be counted is restarted without a fence.
    pub(super) fn makes_clients_wait(&self) -> bool {
        let state = self.state_file.published();
        let is_uncountable = state.is_some_and(|it| it.records.is_uncountable());
        self.site.clients_wait && self.site.adapter.can_refuse_clients() && !is_uncountable
    }

    /// Whether the data check after the restart failed only because the database refused access to some
    /// data. That data may still exist: for example, a sealed vault returns no secrets until an
    /// operator enters its passphrase.
    pub(crate) async fn lacks_only_access(&self) -> bool {
        let state = State::load(&self.site.helper).await.ok();
        let restart = state.as_ref().and_then(|it| it.records.restart());
        restart.is_some_and(|it| !it.missing().is_empty() && it.lacks_only_access())
    }

    /// Sends new terms to the listener, and waits until the listener has changed its rules or has
    /// exited.
    async fn change_terms(&self, terms: Terms) -> Result<(), DataError> {
        let control = self.site.control();
        control.set_terms(&terms)?;
        let confirmed = async {
            while control.terms_in_effect() != terms && control.is_running() {
                sleep(POLL_INTERVAL).await;
            }
        };
        let confirmed = timeout(TERMS_TIMEOUT, confirmed).await;
        confirmed.map_err(|_| DataError::failed("the write listener has not changed its rules"))
    }
}

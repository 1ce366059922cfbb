//! Controls the *fence*: the firewall rules that keep clients from the database during a planned
//! restart, so that nothing writes while the data is copied and checked.
//!
//! The rules belong to the *listener*, a separate process that also stores the writes that peers replicate
//! while the database is down. The daemon directs the listener through control files. `Site` holds this
//! node's configuration and gives access to those files.
//!
//! The fence's `Terms` state whom the rules keep out. Normally that is all clients and peers, but the terms
//! can exempt a stop command that systemd runs and that must connect to the database.
//!
//! | Module | Job |
//! |---|---|
//! | `restart` | Raises the fence before the stop, and lowers it after the checks |
//! | `backup` | Raises the fence while a backup copies the files that clients keep rewriting |
//! | `commands` | Keeps the process manager's own commands from waiting behind the fence |
//! | `failed_restart` | Removes the fence if it would only prolong an outage |

mod backup;
mod commands;
mod failed_restart;
mod restart;

use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use aegis_updates_model::data::error::DataError;
use aegis_updates_model::data::shut_out::FenceCause;
use aegis_updates_node::data::fence::Terms;
use tokio::time::{sleep, timeout};

pub(super) use self::restart::begin_client_wait;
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
/// During a fence, the daemon connects from a reserved local address, which the fence lets through. The
/// host's own firewall may block or translate that address, so this function tests a connection from it.
pub async fn find_obstacle(address: &str) -> Option<Obstacle> {
    let settings = local_settings(address, None).await.ok()?;
    // For this database the listener installs no rules against clients, so the daemon cannot be locked out.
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
    /// `true` while the host is still working on a restart, and `false` once it has given up. In the latter
    /// case the listener refuses clients instead of making them wait. `None` until the host's event loop
    /// first calls `note_progress`.
    is_progressing: Mutex<Option<bool>>,
    /// The fence is up for a backup, so clients wait although no restart is progressing.
    is_held_for_backup: AtomicBool,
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
            is_held_for_backup: AtomicBool::new(false),
            cause: Mutex::default(),
        }
    }

    /// Fails if the daemon could not reach the database during a fence (see `find_obstacle`). The daemon
    /// could then not check the data after the restart.
    pub(super) async fn check_source(&self) -> Result<(), DataError> {
        // A host that cannot install firewall rules restarts without a fence, so an obstacle matters only
        // if `Job::ProbeListener`, which tests that ability, succeeds.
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

    /// Whether a restart is expected to omit the pauses that give a load balancer time to notice a drain.
    /// It omits them if all of these hold: clients will wait at the fence, no balancer polls this node's
    /// readiness, and no balancer is known to react to a drain in another way, such as through an
    /// operator's hook.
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
    /// data. That data may still exist: for example, Aegis returns no secrets while its secret store is
    /// locked with a passphrase. The caller may then repeat the check after the operator's `after_start`
    /// hook, which can unlock it.
    pub(crate) async fn lacks_only_access(&self) -> bool {
        let state = State::load(&self.site.helper).await.ok();
        let restart = state.as_ref().and_then(|it| it.records.restart());
        restart.is_some_and(|it| !it.missing().is_empty() && it.lacks_only_access())
    }

    /// Sends new terms to the listener, and waits until the listener has changed its rules or has exited.
    /// Fails after `TERMS_TIMEOUT`.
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

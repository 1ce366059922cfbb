//! The node's readiness, which tells load balancers whether to send clients to its database. The
//! host's event loop (`driver`) sets the value.
//!
//! A balancer polls it with an HTTP request for `/ready`, which the `server` crate serves, or with HAProxy's
//! *agent check*, which `agent_check` serves. Each poll is recorded in `Balancers`, so that a drain knows
//! when every balancer has seen (*acknowledged*) it. `balancer_file` keeps the list of balancers across a
//! restart of the daemon.

mod agent_check;
mod balancer_file;

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use aegis_updates_host_os::since_boot_ms;
use aegis_updates_model::base::duration::format_duration;
use aegis_updates_node::host_machine::Acknowledgement;
use tokio::sync::watch;

pub use self::agent_check::serve_agent_check;
use crate::availability::balancers::{Balancers, POLL_TIMEOUT};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum State {
    Ready,
    Drained,
}

/// The readiness state and its reason. The reason appears in the node's status, and is not sent to load
/// balancers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Readiness {
    pub state: State,
    pub reason: String,
}

/// A shared handle to the node's readiness.
#[derive(Debug, Clone)]
pub struct ReadinessSwitch {
    current: Arc<watch::Sender<Readiness>>,
    /// If set, the node is out of rotation for this reason, regardless of `current`. See `withhold`.
    withheld: Arc<watch::Sender<Option<&'static str>>>,
    /// The time of the last agent check on the boot-time clock, or 0 if there has been none.
    last_agent_check_ms: Arc<AtomicU64>,
    balancers: Arc<watch::Sender<Balancers>>,
}

impl ReadinessSwitch {
    /// Creates the switch. A restarted daemon passes the state that it had persisted, so that the
    /// restart does not affect traffic.
    pub fn new(state: State, reason: &str) -> Self {
        let (sender, _) = watch::channel(Readiness {
            state,
            reason: reason.to_owned(),
        });
        Self {
            current: Arc::new(sender),
            withheld: Arc::default(),
            last_agent_check_ms: Arc::default(),
            balancers: Arc::new(watch::Sender::new(Balancers::new(since_boot_ms()))),
        }
    }

    /// Returns a warning if a load balancer used to poll the agent-check port and has stopped. Such a
    /// balancer would miss a drain, and send clients to a database that is restarting.
    pub(crate) fn stale_poll_warning(&self) -> Option<String> {
        let last_agent_check_ms = self.last_agent_check_ms.load(Ordering::Relaxed);
        let ago_ms = since_boot_ms().saturating_sub(last_agent_check_ms);
        (last_agent_check_ms > 0 && ago_ms > POLL_TIMEOUT.0).then(|| {
            format!(
                "the load balancer has stopped polling the agent-check port (last poll {} ago); check for a firewall. \
                 If this is intended, restart the daemon",
                format_duration(ago_ms)
            )
        })
    }

    pub(crate) fn set(&self, state: State, reason: &str) {
        self.current.send_replace(Readiness {
            state,
            reason: reason.to_owned(),
        });
    }

    /// Keeps the node out of rotation for `reason`, until this is called with `None`. Returns whether the
    /// reason has changed.
    ///
    /// The daemon uses this while the node is removed from the cluster or marked as down. It also uses it
    /// after a reboot until it has caught up with the cluster, which may have replaced the database's
    /// release in the meantime.
    pub fn withhold(&self, reason: Option<&'static str>) -> bool {
        self.withheld.send_replace(reason) != reason
    }

    pub fn current(&self) -> Readiness {
        match *self.withheld.borrow() {
            Some(reason) => Readiness {
                state: State::Drained,
                reason: reason.to_owned(),
            },
            None => self.current.borrow().clone(),
        }
    }

    /// Returns the state (ready or drained) that every load balancer has received, and since when.
    /// Returns `None` if the balancers are not all known to have received the same state.
    pub(crate) fn acknowledgement(&self) -> Option<Acknowledgement> {
        self.balancers.borrow().acknowledgement(since_boot_ms())
    }

    /// Whether no load balancer has polled for so long that this host is assumed to have none.
    pub fn has_no_balancer(&self) -> bool {
        self.balancers.borrow().are_absent(since_boot_ms())
    }

    /// Records that the operator has configured a hook, a command that tells a load balancer about each
    /// drain. Such a balancer counts for `is_followed` even if it never polls.
    pub fn record_drain_hooks(&self) {
        self.balancers.send_modify(Balancers::record_hooks);
    }

    /// Whether a load balancer is known to move this node's clients away during a drain.
    pub(crate) fn is_followed(&self) -> bool {
        self.balancers.borrow().any_follows_drains(since_boot_ms())
    }

    /// Returns the addresses of the load balancers that use the agent check.
    pub(crate) fn agent_check_clients(&self) -> BTreeSet<IpAddr> {
        self.balancers
            .borrow()
            .agent_check_addresses(since_boot_ms())
    }

    /// Waits for the next poll by any load balancer.
    pub(crate) async fn polled(&self) {
        // This fails only if the sender is gone, and `self` holds it.
        let _ = self.balancers.subscribe().changed().await;
    }

    /// Returns the addresses that keep polling this host, by agent check or through `/ready`.
    pub(crate) fn balancer_addresses(&self) -> BTreeSet<IpAddr> {
        let pollers = self.balancers.borrow().ready_pollers(since_boot_ms());
        &pollers | &self.agent_check_clients()
    }

    /// Records that `client` has polled `/ready`.
    pub fn record_ready_request(&self, client: IpAddr) {
        self.balancers
            .send_modify(|it| it.record_ready_request(client, since_boot_ms()));
    }
}

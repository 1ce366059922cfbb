//! Tracks whether the node is in rotation, which means that load balancers may send it clients.
//!
//! Two things take a node out of rotation. The daemon can report "not ready" on the readiness endpoint
//! that load balancers poll, and it can tell the database itself to drain. Load balancers notice a
//! change of readiness only after a delay, so the steps of an update wait for them.

use std::collections::BTreeSet;

use aegis_updates_model::plans::balancer_waits::BalancerWait;
use serde::{Deserialize, Serialize};

use super::action::Action;
use super::context::StepContext;
use super::data_checks;
use super::input::Acknowledgement;
use super::ledger::Work;

/// The ledger's record of whether the node is in rotation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rotation {
    /// Whether the daemon allows client traffic to the database.
    pub ready: bool,
    /// When `ready` last became false.
    #[serde(rename = "unready_ms")]
    pub unready_since_ms: u64,
    /// The database was told to drain, and no undrain has succeeded since.
    pub drained: bool,
}

impl Default for Rotation {
    /// A new host leaves its database in rotation.
    fn default() -> Self {
        Self {
            ready: true,
            unready_since_ms: 0,
            drained: false,
        }
    }
}

impl Rotation {
    pub(super) const fn is_out(&self) -> bool {
        self.drained || !self.ready
    }
}

/// What the host's event loop last reported about the load balancers.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Balancers {
    /// The readiness that all load balancers have acknowledged, if they have.
    pub acknowledgement: Option<Acknowledgement>,
    /// The waits for load balancers that this host may skip. The set is empty unless the host's firewall
    /// makes clients wait during a restart. Without that, a request that still arrived would fail.
    pub skipped_waits: BTreeSet<BalancerWait>,
}

impl StepContext<'_> {
    /// Whether the load balancers can be assumed to have noticed the node's readiness, which has not
    /// changed since `since_ms`. `work` is the update or drain in progress, and `wait` names which of its
    /// deadlines applies. Returns true in any of these cases:
    ///
    /// - Every load balancer has received the current readiness.
    /// - The work skips `wait`.
    /// - The time that the plan allows for `wait` has passed.
    pub(crate) fn balancers_follow(&self, work: &Work, since_ms: u64, wait: BalancerWait) -> bool {
        let is_acknowledged =
            self.memory
                .balancers
                .acknowledgement
                .is_some_and(|acknowledgement| {
                    acknowledgement.ready == self.ledger.rotation.ready
                        && acknowledgement.since_ms >= since_ms
                });
        is_acknowledged
            || self.skips(work, wait)
            || self.elapsed(since_ms) >= wait.duration(&work.intent.deadlines).0
    }

    /// Whether `work` skips `wait`. If a wait is skipped, clients may still arrive while the database is
    /// down. That is safe only in an update or a rollback, where the firewall makes them wait. An
    /// operator's drain, which has no target binary, makes no client wait, so it skips nothing.
    pub(crate) fn skips(&self, work: &Work, wait: BalancerWait) -> bool {
        work.intent.goal.target_binary().is_some()
            && self.memory.balancers.skipped_waits.contains(&wait)
    }

    /// Sets the readiness that load balancers poll. After a restart, the node stays "not ready" until its
    /// data has passed the checks, even if `ready` is true, so that clients never read an incomplete
    /// database.
    pub(crate) fn set_ready(&mut self, ready: bool) {
        let ready = ready && !data_checks::is_comparison_due(self);
        if self.ledger.rotation.ready != ready {
            self.ledger.rotation.ready = ready;
            if !ready {
                self.ledger.rotation.unready_since_ms = self.now.ms;
            }
            self.actions.push(Action::SetReady(ready));
        }
    }
}

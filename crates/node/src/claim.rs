//! Decides whether a plan needs the node, in which case a backup must give way.
//!
//! A backup never delays a plan, which may be repairing the node. It waits for the plan instead.

use aegis_updates_model::plans::plan::{Plan, Status};
use aegis_updates_model::plans::progress;
use aegis_updates_model::plans::spec::Kind;

use crate::host_machine::{Ledger, Phase};

/// What needs the node, from the least to the most urgent.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Claim {
    #[default]
    None,
    /// A backup that is still copying the node starts again afterwards.
    Restart,
    /// A running backup is cancelled.
    Rollback,
}

impl Claim {
    /// Returns the claim of the node's active plan. It also applies while the plan restarts another
    /// node, because a backup may make this node's clients wait too. A plan that works on no node claims
    /// none, because it may wait for days, as for its window.
    pub fn of_plan(plan: &Plan) -> Self {
        use progress::Status::{RollingBack, Staging, Updating};
        let mut nodes = plan.nodes.values();
        let is_working =
            nodes.any(|it| matches!(it.status, Staging | Updating { .. } | RollingBack { .. }));
        match (&plan.status, plan.kind) {
            _ if !is_working => Self::None,
            (_, Kind::Drain) => Self::None,
            (Status::RollingBack, _) | (Status::InProgress, Kind::Rollback) => Self::Rollback,
            (Status::InProgress, _) => Self::Restart,
            _ => Self::None,
        }
    }

    /// Returns the claim of the host's own work, which continues if its plan pauses.
    pub fn of_ledger(ledger: &Ledger) -> Self {
        let work = ledger.work.as_ref();
        let work =
            work.filter(|it| !it.is_answered() && !it.is_drained() && it.phase != Phase::Accepted);
        match work {
            Some(work) if work.is_rollback() => Self::Rollback,
            Some(_) => Self::Restart,
            // The host recovers the database without a plan.
            None if ledger.in_flight.is_some() => Self::Restart,
            None => Self::None,
        }
    }
}

//! The waits that give a load balancer time to move clients. A host without a balancer skips those
//! that the operator has not set, if its clients wait for the restart instead.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::ToSchema;

use super::deadlines::{Deadlines, InFlight};
use super::plan::Plan;
use super::strategy::Strategy;
use crate::base::duration::Millis;

/// A field of a plan's deadlines that concerns load balancers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum BalancerWait {
    DrainGrace,
    Drain,
    ReadySettle,
}

impl BalancerWait {
    pub const ALL: [Self; 3] = [Self::DrainGrace, Self::Drain, Self::ReadySettle];

    pub const fn field(self) -> &'static str {
        match self {
            Self::DrainGrace => "drain_grace",
            Self::Drain => "drain",
            Self::ReadySettle => "ready_settle",
        }
    }

    pub const fn duration(self, deadlines: &Deadlines) -> Millis {
        match self {
            Self::DrainGrace => deadlines.drain_grace,
            Self::Drain => deadlines.drain,
            Self::ReadySettle => deadlines.ready_settle,
        }
    }

    pub fn is_default(self, deadlines: &Deadlines) -> bool {
        self.duration(deadlines) == self.duration(&Deadlines::default())
    }
}

/// Returns the waits that a request sets to their default value. The plan must record them, because
/// the resulting `deadlines` do not show that.
pub fn kept(request: &Value, deadlines: &Deadlines) -> BTreeSet<BalancerWait> {
    let is_kept =
        |wait: &BalancerWait| request.get(wait.field()).is_some() && wait.is_default(deadlines);
    BalancerWait::ALL.into_iter().filter(is_kept).collect()
}

/// Returns the waits that a host without a balancer may skip. A plan's hook may drive a balancer,
/// but is no reason to wait for a pool's connections.
pub fn optional(plan: &Plan) -> BTreeSet<BalancerWait> {
    optional_under(&plan.strategy, &plan.kept_waits)
}

/// Returns the `optional` waits of a plan that does not exist yet.
pub fn optional_under(
    strategy: &Strategy,
    kept: &BTreeSet<BalancerWait>,
) -> BTreeSet<BalancerWait> {
    let deadlines = &strategy.deadlines;
    let is_optional = |wait: &BalancerWait| {
        (strategy.hooks.is_empty() || *wait == BalancerWait::Drain)
            && wait.is_default(deadlines)
            && !kept.contains(wait)
            && (*wait != BalancerWait::Drain || deadlines.in_flight == InFlight::Drain)
    };
    BalancerWait::ALL.into_iter().filter(is_optional).collect()
}

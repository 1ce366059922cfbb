//! Computes the status of a scope: whether its nodes run the latest release (`Residency`), and
//! which operation is in progress (`Transition`).
//!
//! Both values come from the same state, so a response never combines a new value of one with an
//! old value of the other.
//!
//! The variant names come from the API: "legacy" is the old release, and "cutover" is the update.
//! In the transition tables, `turn` is the event that starts the rollback of an active plan.

use std::collections::BTreeSet;

use aegis_updates_model::base::ids::NodeName;
use aegis_updates_model::plans::plan::{Plan, Status};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::state::State;

/// Whether none, some or all of the nodes run the release of the latest update.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum Residency {
    LegacyOnly,
    Coexisting,
    TargetOnly,
}

/// Whether an update or rollback of the nodes is pending or in progress.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum Transition {
    Idle,
    AwaitingCutover,
    CuttingOver,
    RollingBack,
}

/// Every change of `Transition`, as (from, event, to). The documentation diagram and the coverage
/// test use this table.
#[cfg(any(test, feature = "testing"))]
pub const EDGES: &[(&str, &str, &str)] = &[
    ("Idle", "create", "AwaitingCutover"),
    ("Idle", "roll_newest", "CuttingOver"),
    ("Idle", "roll_back", "RollingBack"),
    ("AwaitingCutover", "cancelled", "Idle"),
    ("AwaitingCutover", "execute", "CuttingOver"),
    ("AwaitingCutover", "roll_back", "RollingBack"),
    ("CuttingOver", "turn", "RollingBack"),
    ("CuttingOver", "end", "Idle"),
    ("CuttingOver", "end", "AwaitingCutover"),
    ("RollingBack", "end", "Idle"),
    ("RollingBack", "end", "AwaitingCutover"),
    ("RollingBack", "end", "CuttingOver"),
];

/// Every change of the pair (`Residency`, `Transition`) during one update, as (from, event, to).
///
/// A host's binary can be changed externally, so a report can change the residency in any state. A
/// new update compares the scope with a different release, and starts over.
///
/// Each state is named `Residency_Transition`; the table is the product of the two state machines.
#[cfg(any(test, feature = "testing"))]
#[rustfmt::skip]
pub const PRODUCT: &[(&str, &str, &str)] = &[
    ("LegacyOnly_AwaitingCutover", "execute", "LegacyOnly_CuttingOver"),
    ("Coexisting_AwaitingCutover", "execute", "Coexisting_CuttingOver"),
    ("TargetOnly_AwaitingCutover", "execute", "TargetOnly_CuttingOver"),
    ("LegacyOnly_AwaitingCutover", "cancelled", "LegacyOnly_Idle"),
    ("Coexisting_AwaitingCutover", "cancelled", "Coexisting_Idle"),
    ("TargetOnly_AwaitingCutover", "cancelled", "TargetOnly_Idle"),
    ("LegacyOnly_CuttingOver", "turn", "LegacyOnly_RollingBack"),
    ("Coexisting_CuttingOver", "turn", "Coexisting_RollingBack"),
    ("TargetOnly_CuttingOver", "turn", "TargetOnly_RollingBack"),
    ("LegacyOnly_CuttingOver", "end", "LegacyOnly_Idle"),
    ("Coexisting_CuttingOver", "end", "Coexisting_Idle"),
    ("TargetOnly_CuttingOver", "end", "TargetOnly_Idle"),
    ("LegacyOnly_RollingBack", "end", "LegacyOnly_Idle"),
    ("Coexisting_RollingBack", "end", "Coexisting_Idle"),
    ("TargetOnly_RollingBack", "end", "TargetOnly_Idle"),
    ("LegacyOnly_Idle", "roll_back", "LegacyOnly_RollingBack"),
    ("Coexisting_Idle", "roll_back", "Coexisting_RollingBack"),
    ("TargetOnly_Idle", "roll_back", "TargetOnly_RollingBack"),
    ("LegacyOnly_Idle", "report", "Coexisting_Idle"),
    ("LegacyOnly_Idle", "report", "TargetOnly_Idle"),
    ("Coexisting_Idle", "report", "LegacyOnly_Idle"),
    ("Coexisting_Idle", "report", "TargetOnly_Idle"),
    ("TargetOnly_Idle", "report", "LegacyOnly_Idle"),
    ("TargetOnly_Idle", "report", "Coexisting_Idle"),
    ("LegacyOnly_AwaitingCutover", "report", "Coexisting_AwaitingCutover"),
    ("LegacyOnly_AwaitingCutover", "report", "TargetOnly_AwaitingCutover"),
    ("Coexisting_AwaitingCutover", "report", "LegacyOnly_AwaitingCutover"),
    ("Coexisting_AwaitingCutover", "report", "TargetOnly_AwaitingCutover"),
    ("TargetOnly_AwaitingCutover", "report", "LegacyOnly_AwaitingCutover"),
    ("TargetOnly_AwaitingCutover", "report", "Coexisting_AwaitingCutover"),
    ("LegacyOnly_CuttingOver", "report", "Coexisting_CuttingOver"),
    ("LegacyOnly_CuttingOver", "report", "TargetOnly_CuttingOver"),
    ("Coexisting_CuttingOver", "report", "LegacyOnly_CuttingOver"),
    ("Coexisting_CuttingOver", "report", "TargetOnly_CuttingOver"),
    ("TargetOnly_CuttingOver", "report", "LegacyOnly_CuttingOver"),
    ("TargetOnly_CuttingOver", "report", "Coexisting_CuttingOver"),
    ("LegacyOnly_RollingBack", "report", "Coexisting_RollingBack"),
    ("LegacyOnly_RollingBack", "report", "TargetOnly_RollingBack"),
    ("Coexisting_RollingBack", "report", "LegacyOnly_RollingBack"),
    ("Coexisting_RollingBack", "report", "TargetOnly_RollingBack"),
    ("TargetOnly_RollingBack", "report", "LegacyOnly_RollingBack"),
    ("TargetOnly_RollingBack", "report", "Coexisting_RollingBack"),
];

/// The status of a group of nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ScopeStatus {
    pub residency: Residency,
    pub transition: Transition,
}

/// Returns the plan that determines the nodes' `Transition`, and the update whose release
/// determines their `Residency`.
///
/// A rollback takes precedence, then an active update, then a pending plan, then a plan that has
/// ended.
pub fn relevant_plans<'a>(
    state: &'a State,
    nodes: &BTreeSet<NodeName>,
) -> (Option<&'a Plan>, Option<&'a Plan>) {
    let includes_any_node = |plan: &&Plan| {
        let names = plan.requested_nodes.as_ref();
        names.is_none_or(|names| !names.is_disjoint(nodes))
    };
    let precedence = |plan: &&Plan| match Transition::from_plan(plan) {
        Transition::Idle => 0,
        Transition::AwaitingCutover => 1,
        Transition::CuttingOver => 2,
        Transition::RollingBack => 3,
    };
    let plans = || state.plans.values().filter(includes_any_node);
    let changes_release = |plan: &&Plan| plan.is_update() || plan.is_rollback_plan();
    let deciding_plan = plans()
        .filter(changes_release)
        .max_by_key(|plan| (precedence(plan), plan.id));
    let deciding_update = deciding_plan.filter(|plan| plan.is_update());
    let newest_started_update =
        || plans().rfind(|plan| plan.is_update() && plan.status != Status::Pending);
    (
        deciding_plan,
        deciding_update.or_else(newest_started_update),
    )
}

impl ScopeStatus {
    /// Returns the name of this status in `PRODUCT`.
    #[cfg(any(test, feature = "testing"))]
    pub fn name(self) -> String {
        format!("{:?}_{:?}", self.residency, self.transition)
    }

    pub fn compute(state: &State, nodes: &BTreeSet<NodeName>) -> Self {
        let (deciding_plan, update) = relevant_plans(state, nodes);
        let known_nodes = nodes.iter().filter_map(|name| state.nodes.get(name));
        let running = known_nodes.filter_map(|node| Some((&node.name, node.running_digest()?)));
        let (on_target, off_target): (Vec<_>, Vec<_>) = running.partition(|(name, running)| {
            let target = update.and_then(|plan| plan.target_of(name));
            target.is_some_and(|target| target.digest == *running)
        });
        Self {
            residency: match (on_target.is_empty(), off_target.is_empty()) {
                (true, _) => Residency::LegacyOnly,
                (false, true) => Residency::TargetOnly,
                (false, false) => Residency::Coexisting,
            },
            transition: deciding_plan.map_or(Transition::Idle, Transition::from_plan),
        }
    }
}

impl Transition {
    fn from_plan(plan: &Plan) -> Self {
        match plan.status {
            Status::Pending => Self::AwaitingCutover,
            _ if plan.status.is_final() => Self::Idle,
            _ if plan.status.is_rolling_back() || plan.is_rollback_plan() => Self::RollingBack,
            _ => Self::CuttingOver,
        }
    }
}

impl std::fmt::Display for Transition {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Idle => "-",
            Self::AwaitingCutover => "plan pending",
            Self::CuttingOver => "updating",
            Self::RollingBack => "rolling back",
        })
    }
}

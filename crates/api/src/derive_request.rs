//! Derives a new plan request from an existing plan.
//!
//! To continue a plan is to repeat an update that has ended, so that it reaches the remaining
//! nodes. To supersede a plan is to cancel it and install another release on its nodes.
//!
//! Both take the same steps: check that the old plan is eligible (`check_can_continue`,
//! `check_can_supersede`), derive the new request from it (`CreatePlan::continuing`,
//! `CreatePlan::superseding`), and check the new plan's preview (`find_obstacles`). These functions
//! do no I/O. The callers add prompts, and map the results to exit codes or error responses.

use std::collections::BTreeMap;

use aegis_updates_cluster::state_machine::refusal::Refusal;
use aegis_updates_model::base::ids::PlanId;
use aegis_updates_model::plans::balancer_waits::BalancerWait;
use aegis_updates_model::plans::gates::BlockedGate;
use aegis_updates_model::plans::spec::Kind;
use aegis_updates_model::plans::strategy::Strategy;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::member::PreviewNode;
use super::node_ref::NodeRef;
use super::plan::{Direction, Plan, PlanStatus};
use super::plans::CreatePlan;
use super::problem::Problem;

/// The error for a plan that cannot be continued.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("it is not an update that has ended")]
pub struct CannotContinue;

/// Why a plan cannot be superseded.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum CannotSupersede {
    #[error("it has already ended")]
    Ended,
    #[error("it is rolling back")]
    RollingBack,
    /// Cancelling a drain returns the node to service while an operator may be working on it.
    #[error("it drains a node for maintenance")]
    Drain,
}

/// Checks that `plan` is an update that has ended.
pub fn check_can_continue(plan: &Plan) -> Result<(), CannotContinue> {
    if plan.kind == Kind::Update && has_ended(plan) {
        Ok(())
    } else {
        Err(CannotContinue)
    }
}

/// Checks that `plan` may be cancelled in favour of another release.
pub fn check_can_supersede(plan: &Plan) -> Result<(), CannotSupersede> {
    if has_ended(plan) {
        Err(CannotSupersede::Ended)
    } else if plan.status == PlanStatus::RollingBack
        || plan.paused_from == Some(Direction::Rollback)
    {
        Err(CannotSupersede::RollingBack)
    } else if plan.kind == Kind::Drain {
        Err(CannotSupersede::Drain)
    } else {
        Ok(())
    }
}

fn has_ended(plan: &Plan) -> bool {
    match plan.status {
        PlanStatus::Pending
        | PlanStatus::InProgress
        | PlanStatus::Paused
        | PlanStatus::RollingBack => false,
        PlanStatus::Completed
        | PlanStatus::Failed
        | PlanStatus::RolledBack
        | PlanStatus::Cancelled => true,
    }
}

/// The rejection in a preview: a `Refusal` in the daemon, or the `Problem` that a client receives.
pub trait Rejection {
    /// Returns the active plan that the previewed plan conflicts with, if that is the reason.
    fn conflicting_plan(&self) -> Option<PlanId>;
}

impl Rejection for Refusal {
    fn conflicting_plan(&self) -> Option<PlanId> {
        match self {
            Self::PlanLive { plan } => Some(*plan),
            _ => None,
        }
    }
}

impl Rejection for Problem {
    fn conflicting_plan(&self) -> Option<PlanId> {
        let plan = self
            .details
            .get("plan")
            .filter(|_| self.code == "plan_live")?;
        PlanId::deserialize(plan).ok()
    }
}

/// A reason that a previewed plan cannot start now.
#[derive(Debug, PartialEq, Eq)]
pub enum Obstacle<'a, R> {
    /// The cluster would reject the plan.
    Rejected(&'a R),
    /// These nodes cannot fetch the release, all for the same reason.
    Unfetchable { nodes: Vec<&'a str>, why: &'a str },
    /// These safety checks would block the first node.
    Blocked(&'a [BlockedGate]),
}

/// Returns an active plan, other than the `superseded` one, that shares a node with the previewed
/// plan. A preview names only its first conflict, which may be the plan that is being replaced.
pub fn other_conflict(
    plans: &[Plan],
    waves: &[Vec<PreviewNode>],
    superseded: PlanId,
) -> Option<PlanId> {
    let is_selected = |name| waves.iter().flatten().any(|node| node.node == name);
    let mut active = plans.iter().filter(|plan| {
        plan.id != superseded && plan.status != PlanStatus::Pending && !has_ended(plan)
    });
    Some(
        active
            .find(|plan| plan.nodes.iter().any(|node| is_selected(node.node.clone())))?
            .id,
    )
}

/// Returns every reason that a previewed plan cannot start now, in the order of the variants.
///
/// A conflict with the `superseded` plan is ignored, because that plan is about to be cancelled. A
/// conflict with any other plan is reported, so that a working plan is not cancelled for one that
/// cannot start.
pub fn find_obstacles<'a, R: Rejection>(
    rejection: Option<&'a R>,
    waves: &'a [Vec<PreviewNode>],
    blocked: &'a [BlockedGate],
    superseded: Option<PlanId>,
) -> Vec<Obstacle<'a, R>> {
    let is_expected =
        |rejection: &R| superseded.is_some() && rejection.conflicting_plan() == superseded;
    // The safety checks do not run for a rejected plan, so there is nothing else to report.
    if let Some(rejection) = rejection.filter(|rejection| !is_expected(rejection)) {
        return vec![Obstacle::Rejected(rejection)];
    }
    let mut by_error: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for node in waves.iter().flatten() {
        if let Some(error) = &node.artifact_error {
            by_error.entry(error).or_default().push(node.node.as_str());
        }
    }
    let unfetchable = by_error
        .into_iter()
        .map(|(why, nodes)| Obstacle::Unfetchable { nodes, why });
    let blocked = (!blocked.is_empty()).then_some(Obstacle::Blocked(blocked));
    unfetchable.chain(blocked).collect()
}

impl CreatePlan {
    /// Builds a request that repeats the update in `plan`. The new plan leaves alone any node that
    /// already runs the release.
    pub fn continuing(plan: Plan) -> Self {
        let policy = plan.data_policy.clone().unwrap_or_default();
        Self {
            nodes: requested_nodes(&plan),
            version: plan.version,
            // The API redacts query strings, so such a URL is unusable. Omit it, and the cluster
            // looks up the full URL by version.
            binary_url: plan.binary_url.filter(|url| !url.contains('?')),
            sha256: plan.sha256.map(|sha256| sha256.to_string()),
            back_up_data: plan.back_up_data,
            accept_loss: policy.accept_loss.into_iter().collect(),
            skip_rehearsal: policy.skip_rehearsal,
            rehearse_only: policy.rehearse_only,
            irreversible: plan.point_of_no_return.is_some(),
            strategy: Some(as_requested(&plan.strategy, &plan.kept_waits)),
            ..Self::new(Kind::Update)
        }
    }

    /// Fills in the node selection and strategy from `plan`, which this request supersedes. Values
    /// that are set in the request take precedence.
    pub fn superseding(mut self, plan: &Plan) -> Self {
        if plan.kind != Kind::Update {
            return self;
        }
        if self.nodes.is_none() && self.scope.is_none() && self.labels.is_empty() {
            self.nodes = requested_nodes(plan);
        }
        let mut old_strategy = plan.strategy.clone();
        // `strategy.snapshot` requests database backups, and `plan.snapshot` is set once the old
        // plan has started them. Do not repeat them: a node that the old plan broke could not take
        // one.
        old_strategy.snapshot &= plan.snapshot.is_none();
        let overrides = self.strategy.unwrap_or_else(|| serde_json::json!({}));
        self.strategy = Some(inherit_strategy(&old_strategy, &plan.kept_waits, overrides));
        self
    }
}

fn requested_nodes(plan: &Plan) -> Option<Vec<NodeRef>> {
    plan.asked_nodes.as_ref().map(NodeRef::names)
}

/// Converts strategy flags to the request's `strategy` object, omitting those that are not set.
pub fn strategy_json(flags: &impl Serialize) -> Value {
    // Flags are plain data with string keys, so serialization cannot fail.
    remove_unset(serde_json::to_value(flags).unwrap_or_default())
}

/// Applies the operator's overrides to the strategy of an earlier plan.
///
/// `allow_downgrade` and `allow_drift` (proceed despite changes made outside aegis-updates) are not
/// inherited, because they were granted for one release. From a hard fork, which stops all nodes at
/// once, only the deadlines are inherited, because its other settings do not suit an ordinary
/// update.
#[cfg_attr(feature = "testing", visibility::make(pub))]
pub(crate) fn inherit_strategy(
    old_strategy: &Strategy,
    kept_waits: &[BalancerWait],
    overrides: Value,
) -> Value {
    let base = if old_strategy.hard_fork {
        Strategy {
            deadlines: old_strategy.deadlines.clone(),
            ..Strategy::default()
        }
    } else {
        Strategy {
            allow_downgrade: false,
            allow_drift: false,
            ..old_strategy.clone()
        }
    };
    let mut merged = as_requested(&base, kept_waits);
    merge_json(&mut merged, overrides);
    merged
}

/// Converts a plan's strategy to a request. A wait that a request names is never skipped, so this
/// omits those that the operator did not set.
fn as_requested(strategy: &Strategy, kept_waits: &[BalancerWait]) -> Value {
    let mut request = strategy_json(strategy);
    for wait in BalancerWait::ALL {
        if wait.is_default(&strategy.deadlines)
            && !kept_waits.contains(&wait)
            && let Some(deadlines) = request["deadlines"].as_object_mut()
        {
            deadlines.remove(wait.field());
        }
    }
    request
}

/// Merges `overrides` into `merged`, recursing into objects.
fn merge_json(merged: &mut Value, overrides: Value) {
    match (merged, overrides) {
        (Value::Object(merged), Value::Object(overrides)) => {
            for (name, value) in overrides {
                merge_json(merged.entry(name).or_insert(Value::Null), value);
            }
        }
        (merged, overrides) => *merged = overrides,
    }
}

/// Recursively removes fields that are null, false or an empty array, which is how unset flags
/// serialize.
fn remove_unset(value: Value) -> Value {
    let Value::Object(fields) = value else {
        return value;
    };
    let fields = fields
        .into_iter()
        .map(|(name, value)| (name, remove_unset(value)));
    let is_unset = |value: &Value| match value {
        Value::Array(items) => items.is_empty(),
        value => matches!(value, Value::Null | Value::Bool(false)),
    };
    Value::Object(fields.filter(|(_, value)| !is_unset(value)).collect())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_conflict_with_superseded_plan_is_ignored() {
        let [active, other]: [PlanId; 2] = ["p-1", "p-2"].map(|id| id.parse().unwrap());
        let refusal = Refusal::PlanLive { plan: active };
        let problem = Problem {
            success: false,
            error: refusal.to_string(),
            code: refusal.code().to_owned(),
            details: json!({ "plan": active }),
            remedy: String::new(),
        };
        // Each case is the superseded plan and the expected number of obstacles.
        for (superseded, expected) in [(Some(active), 0), (Some(other), 1), (None, 1)] {
            let in_daemon = find_obstacles(Some(&refusal), &[], &[], superseded);
            let in_client = find_obstacles(Some(&problem), &[], &[], superseded);
            assert_eq!((in_daemon.len(), in_client.len()), (expected, expected));
        }
    }
}

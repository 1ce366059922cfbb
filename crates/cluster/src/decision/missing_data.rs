//! Lets a plan end without a node that an earlier plan left with missing data.
//!
//! A plan takes over such a node's slot, and normally ends only once its slots are free. If it is
//! rolled back or cancelled before it has restarted the node, nothing frees that one. A skipped node
//! keeps its slot, so it still counts as unavailable.

use aegis_updates_model::fleet::view::ClusterView;
use aegis_updates_model::plans::plan::{Plan, Status};
use aegis_updates_model::plans::progress;

use crate::state_machine::commands::{Command, SkipNode};
use crate::state_machine::state::State;

pub(super) const SKIP_REASON: &str =
    "its data is missing, and the plan stopped before it could restart the node";

pub(super) fn skip_stranded(state: &State, view: &ClusterView, plan: &Plan) -> Option<Command> {
    let is_ending = plan.status == Status::RollingBack || plan.cancelling;
    if !is_ending || !plan.may_skip_nodes() {
        return None;
    }
    let (name, ..) = plan
        .nodes
        .join(&state.nodes)
        .find(|(name, progress, node)| {
            matches!(
                progress.status,
                progress::Status::Pending | progress::Status::Staging | progress::Status::Staged
            ) && node.slot.as_ref().is_some_and(|slot| slot.plan == plan.id)
                && view
                    .fresh_sample(name)
                    .is_some_and(|it| !it.remarks.data.missing.is_empty())
        })?;
    let (plan, node) = (plan.id, name.clone());
    Some(SkipNode { plan, node }.into())
}

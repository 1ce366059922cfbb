//! Records how clients' statements fare on a release, and pauses the roll if they fail more often.
//!
//! Clients cause errors too, so this never fails a node, rolls it back or quarantines the release.

use aegis_updates_model::base::ids::{NodeName, PlanId};
use aegis_updates_model::plans::plan::Plan;
use aegis_updates_model::plans::progress::Status;
use aegis_updates_model::plans::statement_watch::Watch;
use aegis_updates_model::statements::{Judgement, Verdict};

use super::refusal::Refusal;
use super::state::State;

pub(crate) fn record(
    state: &mut State,
    id: PlanId,
    node: &NodeName,
    judgement: Judgement,
) -> Result<(), Refusal> {
    if Watch::of(state.plans.get(&id)) != Watch::Off
        && let Some(progress) = state.plan_mut(id)?.nodes.get_mut(node)
    {
        progress.statements = Some(judgement);
    }
    Ok(())
}

/// Returns the updated nodes whose statements fail more often, unless the plan has paused for them.
pub(crate) fn unreviewed(plan: &Plan) -> impl Iterator<Item = (&NodeName, Judgement)> {
    plan.nodes.iter().filter_map(|(name, node)| {
        let judgement = node.statements.filter(|it| it.verdict == Verdict::Rose)?;
        (node.status == Status::Updated && !node.paused_for_statements).then_some((name, judgement))
    })
}

/// Returns the reason to pause for those nodes, once. The caller must pause the plan.
pub(crate) fn take_pause(state: &mut State, plan: &Plan) -> Result<Option<String>, Refusal> {
    let mut rises = Vec::new();
    for (name, Judgement { before, after, .. }) in unreviewed(plan) {
        if let Some(progress) = state.plan_mut(plan.id)?.nodes.get_mut(name) {
            progress.paused_for_statements = true;
        }
        let (before, after) = (before.failed_percent(), after.failed_percent());
        rises.push(format!("from {before}% to {after}% on {name}"));
    }
    Ok((!rises.is_empty())
        .then(|| format!("the share of failing statements rose {}", rises.join(", "))))
}

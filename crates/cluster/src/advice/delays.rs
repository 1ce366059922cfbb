//! Describes the delays that `decide` returns.

use aegis_updates_model::fleet::view::ClusterView;
use aegis_updates_model::plans::plan::Plan;

use super::hosts::{host_working_wait, unreachable_wait};
use super::remedy::Remedy;
use super::wait::Wait;
use super::{handover, paused, wait_reasons};
use crate::decision::decide::{Decision, Delay, leads_open_term};
use crate::decision::rollout::is_reachable;
use crate::state_machine::commands::Command;
use crate::state_machine::refusal::Refusal;
use crate::state_machine::state::State;

/// Returns the waits of a decision that was made from the same `state` and `view`.
#[cfg_attr(feature = "testing", visibility::make(pub))]
pub(crate) fn waits(state: &State, view: &ClusterView, decision: &Decision) -> Vec<Wait> {
    if !leads_open_term(state, view) {
        return vec![wait_reasons::not_leading()];
    }
    // A grant comes with the delays of its own plan only.
    let is_grant = matches!(decision.proposal, Some(Command::Grant(_)));
    let names_plans = !is_grant && state.active_plans().count() > 1;
    let mut waits = Vec::new();
    for (id, delay) in &decision.delays {
        let plan = state.plans.get(id);
        let described = plan.and_then(|plan| describe(state, view, plan, delay));
        for wait in described.unwrap_or_default() {
            waits.push(if names_plans {
                wait.for_plan(*id)
            } else {
                wait
            });
        }
    }
    waits
}

/// Returns `None` if the delay names an unknown node.
fn describe(state: &State, view: &ClusterView, plan: &Plan, delay: &Delay) -> Option<Vec<Wait>> {
    let wait = match delay {
        Delay::Staging(name) => match view.fresh_sample(name) {
            Some(sample) => {
                let since_ms = plan.nodes.get(name)?.since_run_ms;
                let for_ms = state.run_ms().saturating_sub(since_ms);
                wait_reasons::staging(plan, name, sample.remarks.rehearsing, for_ms)
            }
            None => unreachable_wait(state, view, plan, name),
        },
        Delay::HostWorking(name) => host_working_wait(state, view, plan, state.nodes.get(name)?),
        Delay::Blocked(name, blocked) => {
            let unreachable_holders = state
                .other_slot_holders(name)
                .filter(|node| !is_reachable(view, &node.name))
                .map(|node| wait_reasons::slot_holder_unreachable(&node.name));
            let gates = wait_reasons::gates(plan.id, name, blocked);
            return Some(gates.chain(unreachable_holders).collect());
        }
        Delay::BreakingChange(refusal) => breaking_change(plan, refusal)?,
        Delay::NeedsOperator(name, why) => wait_reasons::needs_operator(name, why),
        Delay::HandBack(name) => handover::hand_back_wait(name),
        Delay::Stopping => match plan.rollback_notice_until_run_ms {
            Some(until) => {
                wait_reasons::rollback_notice(plan).within(until.saturating_sub(state.run_ms()))
            }
            None => wait_reasons::cancelling(plan),
        },
        Delay::Paused => paused::wait(state, view, plan),
    };
    Some(vec![wait])
}

fn breaking_change(plan: &Plan, refusal: &Refusal) -> Option<Wait> {
    let Refusal::BreakingChange { node, flags, .. } = refusal else {
        return None;
    };
    let wait = Wait::needs_operator(refusal.code(), node, refusal.to_string())
        .then(format!(
            "no further node is updated. To install the release, roll back and then repeat the roll with {flags}"
        ))
        .suggest("to end the plan", Remedy::Rollback(Some(plan.id)));
    Some(wait)
}

//! Prints one plan and its nodes.

use aegis_updates_api::plan::{NodeStatus, Plan, PlanNode};
use aegis_updates_api::plans::{PlanRef, PlanResponse, PlanWriteResponse};
use aegis_updates_model::base::duration::format_duration;
use aegis_updates_model::base::ids::PlanId;
use aegis_updates_model::plans::data_policy::DataPolicy;
use serde::Serialize;

use crate::globals::Format;
use crate::options::data_policy;
use crate::output;
use crate::output::{Column, columns};
use crate::session::Session;

/// For a plan with more nodes than this, the table omits healthy nodes that are pending, staged or
/// updated.
const MAX_LISTED_NODES: usize = 30;
const PLAN: &[Column<Plan>] = columns![Plan:
    "plan" id, "kind" kind, "version" version, "status" status, "failure" failure, "detail" detail,
    "paused from" paused_from, "rollback in" rollback_in_ms as format_remaining,
    "rollback of" takes_back, "url" binary_url, "sha256" sha256,
    "hard fork" strategy.hard_fork as format_hard_fork, "data copy" back_up_data as format_data_copy,
    "data checks" data_policy as format_data_checks, "rollback checks" rollback_data_policy as format_data_checks,
    "revision" revision, "created" created_at, "by" creator, "approved by" approved_by,
    "ended" ended_at, "mixed versions" mixed, "point of no return" point_of_no_return, "snapshot" snapshot,
    "next" next,
];
const PLAN_NODES: &[Column<PlanNode>] = columns![PlanNode:
    "NODE" node, "STATUS" status, "STEP" step, "VERSION" version, "HEALTHY" healthy,
    "IN PROGRESS" in_hand, "FAILURE" class, "DETAIL" detail,
];

fn format_remaining(ms: &Option<u64>) -> String {
    output::cell(&ms.map(format_duration))
}

fn format_hard_fork(is_hard_fork: &bool) -> String {
    output::cell(&is_hard_fork.then_some("all nodes stop at once, which causes downtime"))
}

fn format_data_copy(backs_up_data: &bool) -> String {
    let text = "each node's data directory is copied before the release starts";
    output::cell(&backs_up_data.then_some(text))
}

/// Formats the flags that relax the data checks, as an approver sees them.
fn format_data_checks(policy: &Option<DataPolicy>) -> String {
    let mut lines = Vec::from_iter(policy.iter().flat_map(DataPolicy::statement_lines));
    let nodes = policy.as_ref().and_then(|it| it.accept_loss_on.as_ref());
    lines.extend(nodes.map(|nodes| format!("accept-loss-on {}", output::cell(nodes))));
    output::cell(&(!lines.is_empty()).then(|| lines.join(", ")))
}

/// Prints a plan and its nodes as tables, or `response` as JSON or YAML.
pub(crate) fn print(session: &Session, response: &impl Serialize, plan: &Plan) {
    let format = session.globals.output;
    let in_words = Plan {
        detail: plan.reason().map(str::to_owned),
        ..plan.clone()
    };
    output::print_fields(format, response, &in_words, PLAN);
    if format == Format::Table && !plan.nodes.is_empty() {
        output::line("");
        let is_omitted = |node: &PlanNode| {
            let is_idle = matches!(
                node.status,
                NodeStatus::Pending | NodeStatus::Staged | NodeStatus::Updated
            );
            plan.nodes.len() > MAX_LISTED_NODES && is_idle && node.healthy == Some(true)
        };
        let (omitted, listed): (Vec<_>, Vec<_>) = plan.nodes.iter().cloned().partition(is_omitted);
        output::print_rows(format, response, &listed, PLAN_NODES);
        let was_staging = |node: &PlanNode| node.status == NodeStatus::Staging;
        if plan.ended_at.is_some() && plan.nodes.iter().any(was_staging) {
            output::line(" The plan has ended. Nodes that were still staging were not changed.");
        }
        data_policy::notes(plan)
            .iter()
            .for_each(|line| output::line(line));
        if !omitted.is_empty() {
            let updated_count = omitted
                .iter()
                .filter(|node| node.status == NodeStatus::Updated)
                .count();
            output::line(&format!(
                " The other nodes are healthy: {updated_count} updated, {} not updated. Use `-o json` to list them all.",
                omitted.len() - updated_count
            ));
        }
    }
}

pub(crate) fn print_response(session: &Session, response: &PlanResponse) {
    print(session, response, &response.plan);
    output::warn_if_stale(response.stale_ms);
}

/// Prints the response to a write, which contains either the whole plan or only its ID.
pub(crate) fn print_write_response(session: &Session, response: &PlanWriteResponse) {
    const ID: &[Column<PlanId>] = &[("plan", |id| output::cell(id))];
    match &response.plan {
        PlanRef::Whole(plan) => print(session, response, plan),
        PlanRef::Named(plan) => {
            output::print_fields(session.globals.output, response, &plan.id, ID)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn data_checks_are_shown_only_if_relaxed() {
        assert_eq!(format_data_checks(&None), "-");
        assert_eq!(format_data_checks(&Some(DataPolicy::recovery())), "-");
        let mut policy = DataPolicy::new(&["vault".to_owned()], true).unwrap();
        policy.accept_loss_on = Some(vec!["n2".parse().unwrap()]);
        assert_eq!(
            format_data_checks(&Some(policy)),
            "accept-loss vault, skip-rehearsal, accept-loss-on n2"
        );
    }
}

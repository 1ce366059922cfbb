//! Read-only routes for plans: list, show, explain what a plan is waiting for, preview and dry run.

use std::sync::Arc;

use aegis_updates_api::member::{HostView, StateRead};
use aegis_updates_api::nodes::Hosts;
use aegis_updates_api::plan::{Plan, PlanStatus};
use aegis_updates_api::plans::{
    CreatePlan, DryRunOutcome, DryRunResponse, Explanation, PlanNodes, PlanResponse, Plans, Preview,
};
use aegis_updates_api::split;
use aegis_updates_cluster::advice::daemon_unit::name_shared_instances;
use aegis_updates_cluster::advice::wait_reasons::Wait;
use aegis_updates_cluster::advice::{attention, quorum, wait_reasons};
use aegis_updates_cluster::state_machine::rollback_preference;
use aegis_updates_dry_run as dry_run;
use aegis_updates_dry_run::Fault;
use aegis_updates_host_os::run_blocking;
use aegis_updates_model::base::ids::{NodeName, PlanId};
use aegis_updates_model::plans::plan;
use aegis_updates_model::plans::plan::Status;
use tokio::time::timeout;

use super::plan_request;
use super::plan_request::ValidatedPlan;
use crate::control::service::Unavailable;
use crate::http::call::{Call, truncate_input};
use crate::http::error::{Problem, unavailable_code};
use crate::http::error_kind::Kind;
use crate::http::parameters::PLANS;
use crate::http::route::{WithEtag, routes};

routes! {
    POST "/plans/preview" Viewer "Preview a plan and report what would block it" preview;
    POST "/plans/simulate" Operator "Simulate a plan against the current cluster state, with one failure per run" simulate;
    GET "/plans" Viewer "List plans, newest first" list, query(PLANS);
    GET "/plans/{id}" Viewer "Get a plan" show;
    GET "/plans/{id}/explain" Viewer "Explain what a plan is waiting for" explain;
    GET "/plans/{id}/nodes" Viewer "List a plan's nodes" nodes;
}

async fn preview(call: Call, body: CreatePlan) -> Result<Preview, Problem> {
    let ValidatedPlan {
        spec, selected_by, ..
    } = plan_request::validate(&call, body).await?;
    let release = spec.release.clone();
    let mut preview = call.api.core.preview(spec).await?;
    // If the plan would be rejected, report that in the API's usual error format.
    let refused = preview.refused.take();
    let refused = refused.map(|refusal| *Problem::from(refusal).body);
    let preview = Preview::new(preview, release.as_ref(), refused);
    Ok(Preview {
        release_reused: selected_by.as_ref().map(|it| it.is_reused),
        selected_by: selected_by.map(|it| it.text),
        ..preview
    })
}

/// Simulates the plan once per failure scenario. This takes a few seconds of one core, and runs on
/// this member whether or not it is the leader.
async fn simulate(call: Call, body: CreatePlan) -> Result<DryRunResponse, Problem> {
    let ValidatedPlan { spec, .. } = plan_request::validate(&call, body).await?;
    let state = call.read().await?.state;
    if state.nodes.len() > dry_run::NODES_MAX {
        let message = format!(
            "simulation supports clusters of at most {} nodes",
            dry_run::NODES_MAX
        );
        return Err(Kind::MalformedBody
            .problem(message)
            .help("run `aegis-updates plan preview VERSION` without `--simulate`"));
    }
    let hosts = call.api.core.hosts().await;
    let health = |(name, host): (NodeName, HostView)| Some((name, host.sample?.healthy));
    let healthy = hosts.into_iter().filter_map(health).collect();
    let permit = Arc::clone(&call.api.simulations).try_acquire_owned();
    let permit = permit.map_err(|_| {
        Kind::RateLimited
            .problem("this member is busy with other simulations")
            .retry_after(2)
    })?;
    let caution = rollback_preference::override_warning(&state, &spec);
    let outcomes = run_blocking(move || {
        let _permit = permit;
        let run_scenario =
            |scenario| dry_run::simulate(&state, &healthy, &spec, scenario).map(describe_outcome);
        Fault::ALL
            .into_iter()
            .map(run_scenario)
            .collect::<Result<Vec<_>, _>>()
    });
    let outcomes = outcomes.await?;
    Ok(DryRunResponse {
        played: outcomes,
        caution,
    })
}

/// Lists plans, newest first. `cursor` is the last ID on the previous page.
pub(crate) async fn list(call: Call) -> Result<Plans, Problem> {
    let limit = call.query.limit()?;
    let cursor: Option<PlanId> = call.query.parsed("cursor", Kind::MalformedPlanId)?;
    let status = call.query.text("status").map(status).transpose()?;
    let (state_read, hosts) = add_hosts(&call, call.read().await?).await?;
    let is_selected = |plan: &&plan::Plan| {
        cursor.is_none_or(|cursor| plan.id < cursor)
            && status.is_none_or(|status| status == PlanStatus::from(&plan.status))
    };
    let mut plans = state_read.state.plans.values().rev().filter(is_selected);
    let page: Vec<_> = plans
        .by_ref()
        .take(limit)
        .map(|plan| Plan::with_hosts(plan, &state_read.state, &hosts))
        .collect();
    let has_more = plans.next().is_some();
    Ok(Plans {
        next_cursor: page.last().filter(|_| has_more).map(|plan| plan.id),
        plans: page,
        stale_ms: state_read.stale_ms,
    })
}

/// Adds the hosts' health samples to a linearizable read, and repeats the read as `Plan::with_hosts`
/// requires. A local read does not contact the leader.
async fn add_hosts(call: &Call, state_read: StateRead) -> Result<(StateRead, Hosts), Problem> {
    if state_read.stale_ms.is_some() {
        return Ok((state_read, Hosts::new()));
    }
    let read_both = async {
        let hosts = call.api.core.hosts().await;
        Ok((call.read().await?, hosts))
    };
    // Each of the two has its own timeout, and a lost quorum must not cost both.
    let both = timeout(call.api.core.response_timeout(), read_both).await;
    both.map_err(|_| Unavailable::QuorumLost)?
}

fn status(text: &str) -> Result<PlanStatus, Problem> {
    serde_json::from_value(text.into()).map_err(|error| {
        Kind::MalformedParameter
            .problem(format!("unknown plan status `{}`", truncate_input(text)))
            .help(error.to_string())
    })
}

pub(crate) async fn show(call: Call) -> Result<WithEtag<PlanResponse>, Problem> {
    let id = call.plan()?;
    let state_read = call.read().await?;
    // Clients poll an active plan, whose outcome does not depend on the hosts.
    let has_ended = state_read.state.plan(id)?.status.is_final();
    let (state_read, hosts) = match has_ended {
        true => add_hosts(&call, state_read).await?,
        false => (state_read, Hosts::new()),
    };
    let plan = state_read.state.plan(id)?;
    let body = PlanResponse {
        plan: Plan::with_hosts(plan, &state_read.state, &hosts),
        stale_ms: state_read.stale_ms,
    };
    let revision = plan.revision;
    Ok(WithEtag { revision, body })
}

async fn nodes(call: Call) -> Result<PlanNodes, Problem> {
    let PlanResponse { plan, stale_ms } = show(call).await?.body;
    let nodes = plan.nodes;
    Ok(PlanNodes { nodes, stale_ms })
}

async fn explain(call: Call) -> Result<Explanation, Problem> {
    let id = call.plan()?;
    let state_read = call.read().await?;
    let plan = state_read.state.plan(id)?;
    let waits = match &plan.status {
        Status::Pending => vec![attention::pending_plan_wait(&state_read.state, plan)],
        status if status.is_final() => Vec::new(),
        _ => {
            let mut waits = current_waits(&call, &state_read, plan).await?;
            waits.retain(|wait| wait.plan.is_none_or(|plan| plan == id));
            name_shared_instances(&state_read.state, &mut waits);
            waits
        }
    };
    Ok(Explanation {
        plan: id,
        status: PlanStatus::from(&plan.status),
        detail: wait_reasons::plan_detail(plan),
        waits,
        stale_ms: state_read.stale_ms,
    })
}

/// Asks the leader what the cluster is waiting for.
async fn current_waits(
    call: &Call,
    state_read: &StateRead,
    plan: &plan::Plan,
) -> Result<Vec<Wait>, Problem> {
    if let Some(halted) = call.api.core.consensus().halted {
        return Ok(vec![halted]);
    }
    let core = &call.api.core;
    let (response, hosts) = tokio::join!(call.before_deadline(core.explain()), core.hosts());
    let state = &state_read.state;
    let mut waits = match response.unwrap_or(Err(Unavailable::QuorumLost)) {
        Ok(waits) => waits,
        Err(unavailable) if state_read.stale_ms.is_none() => return Err(unavailable.into()),
        Err(_) if split::explains_missing_quorum(state, &hosts) => Vec::new(),
        // A local read must work without a leader, so report the missing leader as what the plan is
        // waiting for.
        Err(unavailable) => {
            let (code, why) = (unavailable_code(unavailable), unavailable.to_string());
            vec![quorum::no_leader(state, plan, code, &why)]
        }
    };
    split::explain(&hosts, &mut waits);
    Ok(waits)
}

fn describe_outcome(outcome: dry_run::Outcome) -> DryRunOutcome {
    DryRunOutcome {
        when: outcome.fault.description().to_owned(),
        status: PlanStatus::from(&outcome.status),
        runs: outcome.nodes_by_version,
        away_most: outcome.max_out_of_rotation,
        took_ms: outcome.duration_ms,
        detail: outcome.detail,
    }
}

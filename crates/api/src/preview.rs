//! Builds a plan preview from the cluster state and the leader's health samples.
//!
//! The plan is created and executed on a copy of the state, and the leader's safety checks (gates)
//! are evaluated for its first node. The preview lists the nodes in waves, the groups that are
//! updated together, along with cautions, which are warnings that do not block the plan.

use std::collections::BTreeSet;
use std::sync::Arc;

use aegis_updates_cluster::advice::{attention, handover};
use aegis_updates_cluster::decision::{gates, handoff, order, window};
use aegis_updates_cluster::state_machine::apply::apply;
use aegis_updates_cluster::state_machine::commands::{Command, ExecutePlan};
use aegis_updates_cluster::state_machine::plan_start::check_no_conflict;
use aegis_updates_cluster::state_machine::refusal::Refusal;
use aegis_updates_cluster::state_machine::state::{Reply, State};
use aegis_updates_cluster::state_machine::submission::{Position, Submission};
use aegis_updates_cluster::state_machine::validation::check_request;
use aegis_updates_cluster::state_machine::{
    approvals, no_return, preconditions, rollback_preference,
};
use aegis_updates_model::access::principal::Principal;
use aegis_updates_model::base::ids::{NodeName, PlanId};
use aegis_updates_model::base::text::format_names;
use aegis_updates_model::fleet::node::Node;
use aegis_updates_model::fleet::view::{ClusterView, Liveness};
use aegis_updates_model::forecast::{DELEGATION, Forecast};
use aegis_updates_model::plans::balancer_waits::{BalancerWait, optional_under};
use aegis_updates_model::plans::deadlines::InFlight;
use aegis_updates_model::plans::estimate::{self, Pace};
use aegis_updates_model::plans::findings::NodeFinding;
use aegis_updates_model::plans::origins;
use aegis_updates_model::plans::spec::{Release, Spec};
use aegis_updates_model::plans::strategy::{Order, Strategy};

use crate::member::{Preview, PreviewNode};

/// Returns the warning for the nodes whose hosts have not sent their forecast, if there are any.
pub fn missing_forecast_warning(waves: &[Vec<PreviewNode>]) -> Option<String> {
    let missing = waves.iter().flatten().filter(|it| it.forecast_missing);
    let names = Vec::from_iter(missing.map(|it| it.node.as_str()));
    (!names.is_empty()).then(|| {
        let names = format_names(&names);
        format!("on {names}: the forecast did not arrive in time, so warnings may be missing")
    })
}

/// Returns one warning with everything that a restart forgets on any of the nodes.
pub fn forgotten_warning(waves: &[Vec<PreviewNode>]) -> Option<String> {
    let (mut names, mut kinds) = (Vec::new(), Vec::new());
    for node in waves.iter().flatten() {
        names.extend((!node.forecast.forgets.is_empty()).then_some(node.node.as_str()));
        for kind in &node.forecast.forgets {
            if !kinds.contains(kind) {
                kinds.push(kind.clone());
            }
        }
    }
    let text = NodeFinding::forgets(kinds).text;
    (!names.is_empty()).then(|| format!("on {}: {text}", format_names(&names)))
}

/// Computes the parts of a preview that follow from the state and the health samples. The caller
/// adds the results of the host checks.
pub fn predict(state: &State, view: &ClusterView, spec: &Spec) -> Preview {
    let (state, view) = &without_updates_in_progress(state, view);
    let mut copy = state.clone();
    let attempt = try_plan(&mut copy, view, spec);
    let names: Vec<&NodeName> = match &spec.nodes {
        Some(names) => names.iter().collect(),
        None => state.nodes.keys().collect(),
    };
    let strategy = &spec.strategy.clone().normalized();
    let mut cautions = cautions(state, view, spec.release.as_ref(), strategy);
    cautions.extend(rollback_preference::override_warning(state, spec));
    let nodes = order::update_order(state, view, strategy.order, &names);
    // A handoff transfers Raft leadership away from a node before that node is updated.
    let needs_handoff = nodes
        .iter()
        .any(|node| handoff::is_required(state, view, node));
    let plan = attempt.plan.and_then(|id| copy.plans.get(&id));
    let blocked = match (plan, nodes.first()) {
        (Some(plan), Some(first)) => gates::for_update(state, view, plan, first),
        _ => Vec::new(),
    };
    // A failing opt-in safety check is reported as a caution, and does not count as blocking the
    // plan.
    let (opt_in_failures, blocked): (Vec<_>, Vec<_>) = blocked
        .into_iter()
        .partition(|blocked| blocked.gate.is_opt_in());
    cautions.extend(opt_in_failures.into_iter().map(|blocked| blocked.detail));
    // While the window is open, those checks cover only the first node.
    let too_short = plan.and_then(|plan| window::check_length(view, plan).err());
    cautions.extend(
        too_short
            .map(|it| it.detail)
            .filter(|it| !cautions.contains(it)),
    );
    let target = plan
        .filter(|_| needs_handoff)
        .and_then(|plan| handoff::target(state, view, plan));
    let mut waves = waves(spec, strategy, view, &nodes);
    for node in waves.iter_mut().flatten().filter(|it| !it.already_there) {
        node.handover_warning = handover::announcement(state, view, &node.node, strategy.hard_fork);
        cautions.extend(node.handover_warning.clone());
    }
    let nodes_to_update = waves.iter().flatten().filter(|node| !node.already_there);
    let paces = Vec::from_iter(nodes_to_update.map(|it| {
        let sample = view.fresh_sample(&it.node);
        sample.map_or_else(Pace::default, |it| it.remarks.expected_pace())
    }));
    // `deduct_skipped_waits` accounts for these, once the hosts have been asked.
    let skipped = BTreeSet::new();
    let batches = paces
        .len()
        .div_ceil(strategy.max_unavailable.max(1) as usize);
    Preview {
        handoff_to: target
            .and_then(|member| state.node_of_member(member))
            .map(|node| node.name.clone()),
        min_available: strategy.min_available_of(state.nodes.len()),
        cautions,
        binary_path: None,
        takes_ms: estimate::duration(
            &paces,
            strategy.max_unavailable,
            &strategy.deadlines,
            &skipped,
        )
        .0,
        soak_ms: strategy.deadlines.soak.0.saturating_mul(batches as u64),
        waves,
        blocked,
        refused: attempt.refused,
        basis: preconditions::preview_digest(state, spec.nodes.as_ref()),
    }
}

/// Shortens the estimated duration by the waits that the hosts expect to skip.
pub fn deduct_skipped_waits(preview: &mut Preview, spec: &Spec) {
    let strategy = spec.strategy.clone().normalized();
    let mut waits = optional_under(&strategy, &spec.kept_waits);
    // This one is a timeout, which the estimate does not include.
    waits.remove(&BalancerWait::Drain);
    let deadlines = &strategy.deadlines;
    let skipped_ms: u64 = waits.iter().map(|it| it.duration(deadlines).0).sum();
    let nodes = preview.waves.iter().flatten();
    let nodes: Vec<_> = nodes.filter(|node| !node.already_there).collect();
    for batch in nodes.chunks(strategy.max_unavailable.max(1) as usize) {
        if batch.iter().all(|node| node.forecast.skips_balancer_waits) {
            preview.takes_ms = preview.takes_ms.saturating_sub(skipped_ms);
        }
    }
}

/// Marks the nodes on which the plan would fail because their database cannot delegate its sessions.
pub fn add_delegation_errors(preview: &mut Preview, spec: &Spec) {
    if spec.strategy.deadlines.in_flight != InFlight::Delegate {
        return;
    }
    let nodes = preview.waves.iter_mut().flatten();
    for node in nodes.filter(|node| node.forecast.cannot_delegate) {
        node.artifact_error = Some(format!("adapter_cannot: this database cannot {DELEGATION}"));
        node.origin_failed = Some(false);
    }
}

/// Returns the warnings about the cluster's state, the strategy and the release.
fn cautions(
    state: &State,
    view: &ClusterView,
    release: Option<&Release>,
    strategy: &Strategy,
) -> Vec<String> {
    let mut cautions = attention::start_warnings(state, view, strategy.allow_downgrade);
    if strategy.hard_fork {
        let caution = "all nodes stop before any node restarts, so the database is unavailable during that time";
        cautions.insert(0, caution.to_owned());
    }
    for active_plan in state.active_plans() {
        cautions.push(format!(
            "plan {} is also active; the plans will take turns",
            active_plan.id
        ));
    }
    if let Some(window) = &strategy.window {
        cautions.push(format!(
            "nodes are updated only within the window {}",
            window.describe()
        ));
    }
    let settings = state.head.cluster.as_ref().map(|cluster| &cluster.settings);
    let is_downloaded = release.is_some_and(|release| !release.url.starts_with("upload:"));
    if is_downloaded && state.repositories.is_empty() {
        cautions.extend(
            settings
                .and_then(|it| origins::unrestricted_warning(&it.url_allow))
                .map(str::to_owned),
        );
    }
    match strategy.canary {
        0 => {}
        1 => cautions
            .push("the plan waits for `aegis-updates plan resume` after the first node".to_owned()),
        count => cautions.push(format!(
            "the plan waits for `aegis-updates plan resume` after the first {count} nodes"
        )),
    }
    if release.is_some_and(Release::prevents_rollback) {
        let exception = if strategy.snapshot {
            " except by restoring the database backups"
        } else {
            ""
        };
        cautions.push(format!("this release changes the data irreversibly: once the first node restarts, it CANNOT BE ROLLED BACK{exception}, and a node that fails stays down"));
    }
    if strategy.snapshot {
        let caution = "`aegis-updates rollback --restore` requires `hooks.restore` on every host; database backups of Aegis 0.2 and 0.3 do not include SQL tables, time series, graphs or users";
        cautions.push(caution.to_owned());
    }
    if let Some(newer) =
        release.and_then(|release| no_return::newer_irreversible_release(state, release))
    {
        cautions.push(format!(
            "{} changed the data irreversibly: this release cannot read it unless you have restored an earlier backup",
            newer.version
        ));
    }
    cautions
}

/// Returns the state and view as if no active plan were updating a node. A new plan only waits for
/// such updates, so they must not appear to block it.
fn without_updates_in_progress(state: &State, view: &ClusterView) -> (State, ClusterView) {
    let (mut state, mut view) = (state.clone(), view.clone());
    // A node holds a slot, its share of the disruption budget, while it is being updated.
    let in_progress =
        |node: &&Node| node.slot.is_some() && state.active_plan_of(&node.name).is_some();
    let in_progress = state.nodes.values().filter(in_progress);
    let in_progress: Vec<NodeName> = in_progress.map(|node| node.name.clone()).collect();
    for name in in_progress {
        if let Some(node) = state.nodes.get_mut(&name) {
            node.slot = None;
        }
        if let Some(host) = view.hosts.get_mut(&name)
            && let Liveness::Recent { sample, .. } = &mut host.liveness
        {
            let sample = Arc::make_mut(sample);
            sample.healthy = true;
            (sample.ready, sample.drained) = (true, false);
        }
    }
    (state, view)
}

/// Creates and executes the plan on `state`, which must be a scratch copy.
fn try_plan(state: &mut State, view: &ClusterView, spec: &Spec) -> PlanAttempt {
    let mut attempt = PlanAttempt::default();
    // Report a conflict with an active plan first, because that plan may be the cause of other
    // rejections.
    let all_nodes = || state.nodes.keys().cloned().collect();
    let names = spec.nodes.clone().unwrap_or_else(all_nodes);
    if let Err(refusal) = check_no_conflict(state, spec.kind(), &spec.strategy, &names) {
        // An invalid request takes precedence, so that the operator does not cancel the active plan
        // for one that cannot run.
        let strategy = Strategy {
            allow_drift: true,
            ..spec.strategy.clone().normalized()
        };
        let request_error =
            check_request(state, spec.release.as_ref(), spec.nodes.as_ref(), &strategy).err();
        attempt.refused = request_error.or(Some(refusal));
        return attempt;
    }
    // Missing approvals are reported as a caution, not as a rejection.
    approvals::waive(state);
    match apply_to(state, view, Command::CreatePlan(spec.clone())) {
        Ok(Reply::Plan { id, .. }) => attempt.plan = Some(id),
        Ok(_) => {}
        Err(refusal) => attempt.refused = Some(refusal),
    }
    if let Some(plan) = attempt.plan {
        let execute = Command::ExecutePlan(ExecutePlan {
            plan,
            revision: None,
            preview_digest: None,
        });
        attempt.refused = apply_to(state, view, execute).err();
    }
    attempt
}

/// Applies `command` to `state` as if this member had committed it as the next entry.
fn apply_to(state: &mut State, view: &ClusterView, command: Command) -> Result<Reply, Refusal> {
    let member = view.local_member.ok_or(Refusal::NotTheLeader)?;
    let position = Position {
        index: state.head.applied + 1,
        term: state.head.term.number,
        leader: member,
    };
    let submission = Submission {
        elapsed_ms: 0,
        run_ms: None,
        wall_ms: state.head.clock.wall_ms,
        actor: Principal::Member { member },
        reason: None,
        request: None,
        command,
    };
    apply(state, position, &submission).result
}

/// The result of `try_plan`: the created plan, and the rejection if creating or executing it
/// failed.
#[derive(Default)]
struct PlanAttempt {
    plan: Option<PlanId>,
    refused: Option<Refusal>,
}

/// Groups the nodes into waves, by zone or in batches of `max_unavailable`. Canary nodes, after
/// which the plan pauses, get their own waves.
fn waves(
    spec: &Spec,
    strategy: &Strategy,
    view: &ClusterView,
    nodes: &[&Node],
) -> Vec<Vec<PreviewNode>> {
    let wave_size = usize::try_from(strategy.max_unavailable).unwrap_or(usize::MAX);
    let release_digest = spec.release.as_ref().map(|release| release.sha256);
    let to_preview_node = |node: &&Node| PreviewNode {
        node: node.name.clone(),
        leads: order::is_leader_node(view, node),
        running: node.database.version.clone(),
        already_there: release_digest.is_some() && node.database.digest == release_digest,
        disk_free_bytes: None,
        artifact_bytes: None,
        artifact_error: None,
        origin_failed: None,
        handover_warning: None,
        forecast: Forecast::default(),
        forecast_missing: false,
    };
    let (canaries, others) = nodes.split_at(nodes.len().min(strategy.canary as usize));
    let waves = [canaries, others].map(|nodes| match strategy.order {
        Order::Name => nodes.chunks(wave_size.max(1)).collect::<Vec<_>>(),
        Order::Zone => nodes.chunk_by(|a, b| a.zone == b.zone).collect(),
    });
    waves
        .into_iter()
        .flatten()
        .map(|wave| wave.iter().map(to_preview_node).collect())
        .collect()
}

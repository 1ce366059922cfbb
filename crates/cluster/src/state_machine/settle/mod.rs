//! Derives the consequences of the state after every accepted command.
//!
//! For example, a failed node rolls back or pauses its plan, and a plan with no work left ends. The
//! rules are level-triggered: they read the current state, not the command, so it does not matter
//! which command made them true.
//!
//! A grant lets a plan disrupt a node and gives it a slot, one unit of `max_unavailable`. A permit
//! is the host's lease for a disruptive step, and an intent is the node's desired state. The
//! identity epoch counts changes to members and administrators. A hard fork stops every database
//! before it starts any. Invariants such as I10 are defined in `docs/internals/invariants.md`.

mod completion;

pub(crate) use self::completion::needs_rollback;
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::failure::Class;
use aegis_updates_model::base::ids::{NodeName, PlanId};
use aegis_updates_model::base::text::format_names;
use aegis_updates_model::fleet::node::Node;
use aegis_updates_model::fleet::spread::Spread;
use aegis_updates_model::plans::plan::{Canary, Plan, RollbackCause, Scope, Status};
use aegis_updates_model::plans::progress::{self, Progress};
use aegis_updates_model::plans::strategy::OnNodeFailure;

use self::completion::{end_if_finished, node_in_progress};
use super::apply::Context;
use super::commands::access::replace_admin;
use super::refusal::Refusal;
use super::state::State;
use super::transitions::{
    begin_automatic_rollback, mark_failed, pause_for_alarm, pause_plan, transition_node,
    transition_plan,
};
use super::{
    data_checks, preconditions, quarantine, removed_nodes, reviews, rollback_preference, snapshots,
    statements,
};

/// Stored in the plan and the journal, so its wording cannot change.
const DRIFT_DETAIL: &str = "it started the release outside the plan";

/// One rule. It receives a copy of the plan that includes the changes of the earlier rules.
type Rule<'a> = &'a dyn Fn(&mut State, &mut Context<'_>, &Plan) -> Result<(), Refusal>;

/// Settles administrator replacements, active plans and state snapshots.
///
/// `host` is the node whose host proposed the entry, if any. Such an entry has no news about other
/// databases, so some rules skip them.
pub(crate) fn settle(state: &mut State, context: &mut Context<'_>, host: Option<&NodeName>) {
    replace_admin::settle(state, context);
    removed_nodes::settle(state, context);
    for id in state.active_plan_ids() {
        settle_plan(state, context, id, host);
    }
    snapshots::settle(state, context);
}

/// Runs the rules on one plan in order, and cleans up if the plan has ended.
fn settle_plan(state: &mut State, context: &mut Context<'_>, id: PlanId, host: Option<&NodeName>) {
    let rules: [Rule<'_>; _] = [
        &stop_if_quarantined,
        &fail_if_epoch_changed,
        &|state, context, plan| fail_diverged_nodes(state, context, plan, host),
        &|state, context, plan| handle_node_failures(state, context, plan, host),
        &roll_back_interrupted_hard_fork,
        // A rollback that began above can end in this entry, and must count the nodes that have rejoined.
        &|state, context, _| {
            removed_nodes::settle(state, context);
            Ok(())
        },
        &roll_back_drifted_nodes,
        &roll_back_retried_nodes,
        &mark_untouched_rolled_back,
        &data_checks::end_rehearsal,
        &reviews::pause_if_due,
        &pause_after_canaries,
        &pause_for_statements,
        &preconditions::take_snapshot,
        &|state, context, plan| end_if_finished(state, context, plan, host),
    ];
    for rule in rules {
        let plan = state.plans.get(&id).filter(|plan| plan.status.is_active());
        let Some(plan) = plan.cloned() else {
            break;
        };
        // Each rule checks the status before it changes it, and an invalid transition changes
        // nothing.
        let _ = rule(state, context, &plan);
    }
    if state
        .plans
        .get(&id)
        .is_some_and(|plan| plan.status.is_final())
    {
        quarantine::quarantine_if_failed(state, context, id);
        clear_staging_intents(state, id);
        removed_nodes::settle(state, context);
    }
}

/// Stops an update whose release was revoked or quarantined while it ran (I17).
///
/// The plan fails if it has not disrupted a node, pauses if a scope prefers manual rollbacks, and
/// rolls back otherwise.
fn stop_if_quarantined(
    state: &mut State,
    context: &mut Context<'_>,
    plan: &Plan,
) -> Result<(), Refusal> {
    let release = plan.release.as_ref().filter(|_| plan.is_update());
    let release = release.filter(|_| plan.status == Status::InProgress);
    let Some(release) = release else {
        return Ok(());
    };
    let Some(quarantine) = state.quarantine.get(&release.sha256) else {
        return Ok(());
    };
    let why = format!(
        "{} can no longer be rolled: {}",
        release.version,
        quarantine::stored_reason(quarantine)
    );
    let class = if quarantine.is_revoked() {
        Class::ReleaseRevoked
    } else {
        Class::ManualRollbackRequested
    };
    if is_untouched(state, plan) {
        return transition_plan(state, context, plan.id, |plan| plan.fail(why));
    }
    if rollback_preference::is_manual(state, plan) {
        return pause_plan(state, context, plan.id, why);
    }
    let cause = RollbackCause::all_nodes(class, state.run_ms());
    begin_automatic_rollback(state, context, plan.id, cause, why)
}

/// Fails a plan whose identity epoch has ended. A plan that has already disrupted a node continues,
/// because stopping it would leave mixed versions.
fn fail_if_epoch_changed(
    state: &mut State,
    context: &mut Context<'_>,
    plan: &Plan,
) -> Result<(), Refusal> {
    match preconditions::check_identity_epoch(state, plan) {
        Err(Refusal::EpochFenced { made, now, .. }) if is_untouched(state, plan) => {
            let why = format!(
                "plan {} can no longer start: the identity epoch advanced from {made} to {now}, either manually or because members, administrators or the trusted repository changed",
                plan.id
            );
            transition_plan(state, context, plan.id, |plan| plan.fail(why))
        }
        _ => Ok(()),
    }
}

/// Returns whether no node has had a permit or is in progress, so that there is nothing to roll
/// back.
fn is_untouched(state: &State, plan: &Plan) -> bool {
    plan.nodes.values().all(|node| !node.permitted) && node_in_progress(state, plan).is_none()
}

/// Fails an updated node that reports that it runs, or would next start, a different binary.
///
/// Its host rolled back while isolated, or the file was changed externally. Without this rule, the
/// plan could complete with a node on the wrong version (I10).
fn fail_diverged_nodes(
    state: &mut State,
    context: &mut Context<'_>,
    plan: &Plan,
    reporting_node: Option<&NodeName>,
) -> Result<(), Refusal> {
    let diverged = |(name, node_progress, node_state): (&NodeName, &Progress, &Node)| {
        if node_progress.status != progress::Status::Updated {
            return None;
        }
        let current_digest = node_state
            .database
            .digest
            .or(node_state.database.installed)?;
        let node_target = node_progress.target.as_ref().map(|target| target.digest);
        let has_diverged = current_digest
            != node_target.or(plan.release.as_ref().map(|release| release.sha256))?;
        let rollback_target = node_progress
            .rollback_target
            .as_ref()
            .map(|rollback_target| rollback_target.digest);
        // A node that is back on its previous binary is taken to have failed its health checks.
        let class = if rollback_target == Some(current_digest) {
            Class::HealthGateFailed
        } else {
            Class::VersionMismatch
        };
        has_diverged.then(|| (name.clone(), class, current_digest))
    };
    let diverged: Vec<_> = match reporting_node {
        Some(name) => {
            let rows = plan.nodes.get(name).zip(state.nodes.get(name));
            rows.and_then(|(node_progress, node_state)| diverged((name, node_progress, node_state)))
                .into_iter()
                .collect()
        }
        None => plan.nodes.join(&state.nodes).filter_map(diverged).collect(),
    };
    for (name, class, current_digest) in diverged {
        let detail = format!(
            "its binary changed to {} after the update",
            current_digest.short()
        );
        mark_failed(state, context, plan.id, &name, class, &detail)?;
    }
    Ok(())
}

/// Returns the digest of the node's running binary, or of its installed binary if the database is
/// down.
fn current_digest(state: &State, name: &NodeName) -> Option<Digest> {
    let database = &state.nodes.get(name)?.database;
    database.digest.or(database.installed)
}

/// Rolls back, pauses or fails the plan when a node has newly failed, according to
/// `on_node_failure`.
fn handle_node_failures(
    state: &mut State,
    context: &mut Context<'_>,
    plan: &Plan,
    host: Option<&NodeName>,
) -> Result<(), Refusal> {
    let has_failed = |node: &Progress| matches!(node.status, progress::Status::Failed { .. });
    // Only this host's node needs checking. An earlier failure of another node would already have
    // stopped the plan.
    if plan.is_advancing() && host.is_some_and(|name| !plan.nodes.get(name).is_some_and(has_failed))
    {
        return Ok(());
    }
    // A failure is new if no rollback covers the node yet.
    let new_failure = |name: &NodeName, node: &Progress| match &node.status {
        progress::Status::Failed { class, detail } if !plan.rolls_back(name) => {
            Some((*class, detail.clone()))
        }
        _ => None,
    };
    let failed: Vec<(NodeName, Class, String)> = plan
        .nodes
        .iter()
        .filter_map(|(name, node)| {
            new_failure(name, node).map(|(class, detail)| (name.clone(), class, detail))
        })
        .collect();
    let Some((name, class, detail)) = failed.first().cloned() else {
        return Ok(());
    };
    // Fail the plan if there is nothing to roll back, or no way to do it.
    if is_untouched(state, plan) || data_checks::is_only_staging(plan) || !plan.can_roll_back() {
        return transition_plan(state, context, plan.id, |plan| {
            plan.fail(format!("{name}: {detail}"))
        });
    }
    if plan.rollback_notice_until_run_ms.is_some() {
        // After a quorum loss, all nodes roll back when the notice period ends, unless an operator
        // intervenes. One node's failure must not reduce that to a partial rollback.
        return Ok(());
    }
    // Otherwise follow the plan's strategy.
    let why = format!("{name} failed: {detail}");
    let cause = |scope| RollbackCause {
        scope,
        class,
        since_run_ms: state.run_ms(),
    };
    // A node cannot rejoin a cluster that is unhealthy as a whole, and a rollback would not help.
    let is_cluster_wide = class == Class::RejoinFailed
        && !plan.strategy.hard_fork
        && Spread::around(&name, plan, state.nodes.values()) != Spread::Local;
    if is_cluster_wide && plan.status == Status::InProgress {
        return pause_plan(state, context, plan.id, why);
    }
    let cause = match plan.strategy.on_node_failure {
        OnNodeFailure::RollbackAll => cause(Scope::All),
        OnNodeFailure::RollbackNode => cause(Scope::Nodes(
            failed.into_iter().map(|(name, _, _)| name).collect(),
        )),
        OnNodeFailure::Pause if plan.status == Status::InProgress => {
            return pause_plan(state, context, plan.id, why);
        }
        // Replace the pause reason, which still says that the canaries are healthy.
        OnNodeFailure::Pause if plan.canary == Canary::AwaitingOperator => {
            state.plan_mut(plan.id)?.detail = Some(why);
            return Ok(());
        }
        OnNodeFailure::Pause => return Ok(()),
    };
    if !plan.acts_on_failures() {
        return Ok(());
    }
    // Extending the rollback would discard writes. Continue the current one; its result names the
    // nodes that remain.
    if plan.status == Status::RollingBack && !plan.nodes_losing_writes(&cause.scope).is_empty() {
        return Ok(());
    }
    begin_automatic_rollback(state, context, plan.id, cause, why)
}

/// Rolls back a hard fork that is paused or cancelled while nodes are mid-update.
///
/// Those nodes are stopped or drained, so waiting in that state would extend the outage.
fn roll_back_interrupted_hard_fork(
    state: &mut State,
    context: &mut Context<'_>,
    plan: &Plan,
) -> Result<(), Refusal> {
    let is_mid_update = || {
        plan.nodes.values().any(|node| {
            let is_in_progress = matches!(
                node.status,
                progress::Status::Updating { .. }
                    | progress::Status::RollingBack { .. }
                    | progress::Status::Failed { .. }
            );
            is_in_progress && node.permitted
        })
    };
    let is_stopped = matches!(plan.status, Status::Paused { .. }) || plan.cancelling;
    if !(plan.strategy.hard_fork && plan.is_update() && is_stopped && is_mid_update()) {
        return Ok(());
    }
    let cause = RollbackCause::all_nodes(Class::ManualRollbackRequested, state.run_ms());
    let why = plan
        .detail
        .clone()
        .unwrap_or_else(|| "an operator stopped the plan".to_owned());
    begin_automatic_rollback(state, context, plan.id, cause, why)
}

/// Includes in the rollback any node that started the release without a permit, as after a reboot.
///
/// If the release changes the data format, only an operator's rollback includes it, because the node
/// has no copy of its earlier data.
fn roll_back_drifted_nodes(
    state: &mut State,
    context: &mut Context<'_>,
    plan: &Plan,
) -> Result<(), Refusal> {
    let changes_format = plan.backs_up_data() || plan.is_irreversible();
    if plan.status != Status::RollingBack || (changes_format && !plan.is_manual_rollback) {
        return Ok(());
    }
    for (name, node) in plan.nodes.iter() {
        let is_skipped = matches!(node.status, progress::Status::Skipped { .. });
        if is_skipped || !plan.rolls_back(name) || !has_drifted(state, plan, name, node) {
            continue;
        }
        if let Some(node) = state.plan_mut(plan.id)?.nodes.get_mut(name) {
            (node.permitted, node.has_served) = (true, true);
        }
        if is_waiting(node) {
            transition_node(state, context, plan.id, name, |status| {
                status.fail(Class::ManualRollbackRequested, DRIFT_DETAIL.to_owned())
            })?;
        }
    }
    Ok(())
}

/// Returns whether the node has moved to the plan's binary without a permit.
fn has_drifted(state: &State, plan: &Plan, name: &NodeName, node: &Progress) -> bool {
    !node.permitted && node.rollback_target.is_some() && is_on_new_binary(state, plan, name, node)
}

/// Includes in the rollback any node that was waiting for a retry, but runs the new binary from its
/// first attempt.
///
/// The node is marked as failed, because the rollback ignores waiting nodes and would leave it on
/// the new release.
fn roll_back_retried_nodes(
    state: &mut State,
    context: &mut Context<'_>,
    plan: &Plan,
) -> Result<(), Refusal> {
    if plan.status != Status::RollingBack {
        return Ok(());
    }
    let affected: Vec<NodeName> = plan
        .nodes
        .iter()
        .filter(|(name, node)| {
            plan.rolls_back(name) && awaits_retry_on_new_binary(state, plan, name, node)
        })
        .map(|(name, _)| name.clone())
        .collect();
    for name in affected {
        let detail = "the rollback started before the node was retried".to_owned();
        transition_node(state, context, plan.id, &name, |status| {
            status.fail(Class::ManualRollbackRequested, detail)
        })?;
    }
    Ok(())
}

/// Returns whether the node is waiting for a retry and runs, or would next start, the plan's binary
/// from its first attempt.
fn awaits_retry_on_new_binary(
    state: &State,
    plan: &Plan,
    name: &NodeName,
    node: &Progress,
) -> bool {
    is_waiting(node) && node.permitted && is_on_new_binary(state, plan, name, node)
}

const fn is_waiting(node: &Progress) -> bool {
    matches!(
        node.status,
        progress::Status::Pending | progress::Status::Staging | progress::Status::Staged
    )
}

/// Returns whether the node runs, or would next start, the plan's binary instead of its previous one.
fn is_on_new_binary(state: &State, plan: &Plan, name: &NodeName, node: &Progress) -> bool {
    let current_digest = current_digest(state, name);
    let new_digest = plan.target_of(name).map(|target| target.digest);
    let old_digest = node.rollback_target.as_ref().map(|target| target.digest);
    current_digest == new_digest && new_digest != old_digest
}

/// Marks failed nodes that are still on their old binary as rolled back, which avoids an
/// unnecessary restart.
///
/// A node without a rollback target never got a grant, so it is unchanged whether or not it is
/// healthy. Any slot that it holds comes from an earlier plan.
fn mark_untouched_rolled_back(
    state: &mut State,
    context: &mut Context<'_>,
    plan: &Plan,
) -> Result<(), Refusal> {
    if plan.status != Status::RollingBack {
        return Ok(());
    }
    let untouched: Vec<NodeName> = plan
        .nodes
        .iter()
        .filter(|(name, node_progress)| {
            let old_digest = node_progress
                .rollback_target
                .as_ref()
                .map(|target| target.digest);
            let node_state = state.nodes.get(*name);
            let has_nothing_to_undo = node_state.is_some_and(|node_state| {
                // Check the installed binary too, because it runs after the next start.
                let digests = [node_state.database.digest, node_state.database.installed];
                let is_unchanged = !node_progress.permitted || digests == [old_digest; 2];
                old_digest.is_none() || (node_state.slot.is_none() && is_unchanged)
            });
            let failed = matches!(node_progress.status, progress::Status::Failed { .. });
            let healthy = node_state.is_some_and(|node_state| node_state.database.healthy);
            failed
                && has_nothing_to_undo
                && (healthy || old_digest.is_none())
                && plan.rolls_back(name)
        })
        .map(|(name, _)| name.clone())
        .collect();
    for name in untouched {
        transition_node(state, context, plan.id, &name, |status| {
            status.rolled_back()
        })?;
    }
    Ok(())
}

/// Pauses the plan once its canary nodes are updated, so that an operator can decide whether to
/// continue.
fn pause_after_canaries(
    state: &mut State,
    context: &mut Context<'_>,
    plan: &Plan,
) -> Result<(), Refusal> {
    if plan.strategy.canary == 0 || plan.canary != Canary::NotReached {
        return Ok(());
    }
    let is_updated = |node: &Progress| node.status == progress::Status::Updated;
    let canary_nodes = plan.nodes.iter();
    let canary_nodes = canary_nodes.filter(|(_, node)| node.permitted && is_updated(node));
    let canary_nodes: Vec<&str> = canary_nodes.map(|(name, _)| name.as_str()).collect();
    let has_enough_canaries = canary_nodes.len() >= plan.strategy.canary as usize;
    let all_updated = plan.nodes.values().all(is_updated);
    let is_due = plan.is_advancing() && has_enough_canaries && !all_updated;
    if !is_due || node_in_progress(state, plan).is_some() {
        return Ok(());
    }
    let detail = match canary_nodes.as_slice() {
        [node] => format!("canary {node} is healthy"),
        nodes => format!("canaries {} are healthy", format_names(nodes)),
    };
    let detail = statements::take_pause(state, plan)?.unwrap_or(detail);
    pause_plan(state, context, plan.id, detail)?;
    state.plan_mut(plan.id)?.canary = Canary::AwaitingOperator;
    Ok(())
}

/// Pauses the plan after a node on which clients' statements fail more often, even the last one.
fn pause_for_statements(
    state: &mut State,
    context: &mut Context<'_>,
    plan: &Plan,
) -> Result<(), Refusal> {
    // A pause in the middle of a hard fork would roll it back.
    if !plan.is_advancing() || (plan.strategy.hard_fork && node_in_progress(state, plan).is_some())
    {
        return Ok(());
    }
    match statements::take_pause(state, plan)? {
        Some(why) => pause_for_alarm(state, context, plan.id, why),
        None => Ok(()),
    }
}

/// Clears the unfinished staging intents of a plan that has ended, so that hosts stop staging.
/// Their generations are not reused.
fn clear_staging_intents(state: &mut State, id: PlanId) {
    let Some(plan) = state.plans.get(&id).cloned() else {
        return;
    };
    for name in plan.nodes.keys() {
        let is_waiting = |node: &Node| {
            node.has_pending_intent()
                && node.slot.is_none()
                && node
                    .intent
                    .as_ref()
                    .is_some_and(|intent| intent.plan == plan.id)
        };
        if state.nodes.get(name).is_some_and(is_waiting)
            && let Ok(node) = state.node_mut(name)
        {
            node.intent = None;
        }
    }
}

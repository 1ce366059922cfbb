//! The leader's failure detection and cleanup, which run regardless of a plan's next step. They
//! revert work that is no longer wanted, and detect a loss of database quorum, unhealthy nodes,
//! missed deadlines and unreachable hosts.
//!
//! `run_ms` is the replicated clock for deadlines, which nearly stops while the cluster has no
//! quorum.

use aegis_updates_model::base::duration::{Millis, format_duration};
use aegis_updates_model::base::failure::Class;
use aegis_updates_model::base::limits::{ISOLATED_AFTER, PERMIT_WAIT, RECONNECT_GRACE};
use aegis_updates_model::base::shared::sorted_lookup;
use aegis_updates_model::fleet::intent::{Goal, PermitKind};
use aegis_updates_model::fleet::node::Node;
use aegis_updates_model::fleet::view::{ClusterView, Host};
use aegis_updates_model::plans::plan::{Plan, Status};
use aegis_updates_model::plans::progress::{self, Progress, Step};
use aegis_updates_model::plans::spec::Kind;
use aegis_updates_model::plans::strategy::Strategy;

use crate::decision::{no_return, quorum, recovery};
use crate::state_machine::commands::{
    Command, FailNode, HandleUnreachable, RecordUnreachable, RevertNode,
};
use crate::state_machine::state::State;

/// Returns a revert for a node whose plan no longer wants its current work. A node can be reverted
/// only before its commit point, at which the leader permits its restart.
pub(crate) fn revert_unwanted(state: &State) -> Option<Command> {
    let has_unwanted_work = |node: &&Node| {
        let Some(intent) = node.intent.as_ref().filter(|_| node.result.is_none()) else {
            return false;
        };
        let plan = state.plans.get(&intent.plan);
        let is_wanted = match intent.goal {
            Goal::Update { .. } | Goal::Drain => plan.is_some_and(|plan| {
                plan.is_advancing() && is_in_progress(plan, node, &intent.goal)
            }),
            Goal::Rollback { .. } => plan.is_some_and(|plan| {
                plan.status.is_active() && is_in_progress(plan, node, &intent.goal)
            }),
            Goal::Stage { .. } | Goal::Revert => true,
        };
        !is_wanted && !node.is_past_commit_point()
    };
    let node = state.nodes.values().find(has_unwanted_work)?;
    Some(Command::RevertNode(RevertNode {
        node: node.name.clone(),
        expected_generation: node.generation,
    }))
}

/// Returns whether the node's status in the plan still matches `goal`. It does not if the node was
/// skipped or failed while the plan continues.
fn is_in_progress(plan: &Plan, node: &Node, goal: &Goal) -> bool {
    let matches_goal = |status: &progress::Status| match goal {
        // A dedicated rollback plan records its nodes as `Updating`. Only an update that is being
        // undone uses `RollingBack`.
        Goal::Rollback { .. } if !plan.is_running_rollback_plan() => {
            matches!(status, progress::Status::RollingBack { .. })
        }
        _ => matches!(status, progress::Status::Updating { .. }),
    };
    plan.nodes
        .get(&node.name)
        .is_some_and(|progress| matches_goal(&progress.status))
}

/// Returns the command for the first failure found in `plan`: a loss of quorum, or a node that is
/// unhealthy, overdue or unreachable.
pub(crate) fn failure_due(state: &State, view: &ClusterView, plan: &Plan) -> Option<Command> {
    // Declare a loss of quorum only once: not if it has already scheduled a rollback or paused the
    // plan.
    if plan.rollback_notice_until_run_ms.is_none()
        && let Some(quorum_loss) = quorum::declare_loss(state, view, plan)
        && matches!(
            plan.status,
            Status::InProgress
                | Status::Paused {
                    quorum_lost: false,
                    ..
                }
        )
    {
        return Some(quorum_loss);
    }
    let mut host = sorted_lookup(&view.hosts);
    plan.nodes
        .join(&state.nodes)
        .find_map(|(name, progress, node)| {
            let host = host(name)?;
            if progress.is_drained() {
                // A drained host may be off and its database down until the drain period ends.
                let drain_expired = plan
                    .drain_expiry
                    .is_some_and(|until| until.run_ms <= state.run_ms());
                return give_up_if_unreachable(plan, node, host, progress)
                    .filter(|_| drain_expired);
            }
            fail_if_unhealthy(state, view, plan, node, host, progress)
                .or_else(|| fail_if_process_not_found(state, plan, node, host, progress))
                .or_else(|| fail_if_past_no_return(view, plan, node))
                .or_else(|| fail_if_overdue(state, plan, node, host, progress))
                .or_else(|| give_up_if_unreachable(plan, node, host, progress))
        })
}

/// Fails an updated node that has been unhealthy for longer than `health_grace` while its plan is
/// active.
///
/// Samples do not travel through the log, so the newest one can be older than the host's result. It
/// then describes the outage that the plan has just ended, and is ignored.
fn fail_if_unhealthy(
    state: &State,
    view: &ClusterView,
    plan: &Plan,
    node: &Node,
    host: &Host,
    progress: &Progress,
) -> Option<Command> {
    let grace = plan.strategy.deadlines.health_grace;
    let unhealthy_duration = match host.fresh_sample() {
        None => None,
        Some(sample) if sample.generation < node.generation || sample.step.is_some() => None,
        // The host pauses the plan instead (R31).
        Some(sample) if sample.remarks.is_stopped_on_request => None,
        Some(sample) => host.unhealthy_for.filter(|_| !sample.is_health_unknown),
    };
    let unhealthy_duration = unhealthy_duration.filter(|duration| *duration > grace)?;
    let is_updated = progress.status == progress::Status::Updated && !plan.rolls_back(&node.name);
    // If too few databases are serving, the quorum-loss handling applies instead.
    if !is_updated || quorum::check_database_quorum(state, view, plan).is_err() {
        return None;
    }
    if recovery::has_cluster_wide_symptom(state, view, plan, node) {
        return None;
    }
    let detail = format!(
        "unhealthy for {} after it was updated",
        format_duration(unhealthy_duration.0)
    );
    Some(fail(plan, node, Class::HealthGateFailed, detail))
}

/// Fails a node that is waiting to stage a release if its database responds but its host cannot
/// find the process. Such a host does not act, so the plan would wait until the staging deadline.
fn fail_if_process_not_found(
    state: &State,
    plan: &Plan,
    node: &Node,
    host: &Host,
    progress: &Progress,
) -> Option<Command> {
    let sample = host
        .fresh_sample()
        .filter(|sample| sample.healthy && sample.digest.is_none())?;
    let problem = sample.remarks.problem.clone()?;
    let is_staging = matches!(
        progress.status,
        progress::Status::Pending | progress::Status::Staging
    );
    let is_lasting = state.run_ms().saturating_sub(progress.since_run_ms) > RECONNECT_GRACE.0;
    (plan.is_advancing() && is_staging && is_lasting)
        .then(|| fail(plan, node, Class::StagingFailed, problem))
}

/// Fails a rollback that can never get its permit.
fn fail_if_past_no_return(view: &ClusterView, plan: &Plan, node: &Node) -> Option<Command> {
    let intent = node.intent.as_ref().filter(|_| node.result.is_none())?;
    let blocked = no_return::check_rollback(view, node).err()?;
    let is_waiting =
        is_in_progress(plan, node, &intent.goal) && node.open_permit(PermitKind::Restart).is_none();
    is_waiting.then(|| fail(plan, node, Class::ApplyFailed, blocked.detail))
}

/// Fails a node whose host is reachable but has not finished a step well after the host's own
/// deadline for it.
///
/// A working host reports a bad release before then. The delay therefore shows trouble with the
/// daemon or the network, and its class never quarantines the release (R14).
fn fail_if_overdue(
    state: &State,
    plan: &Plan,
    node: &Node,
    host: &Host,
    progress: &Progress,
) -> Option<Command> {
    let sample = host.fresh_sample()?;
    // The host has just returned, and its reports may still be on their way. Recording its return
    // restarts the step's time.
    if progress.unreachable_since_run_ms.is_some() {
        return None;
    }
    // The step waits for an operator to start the database (R31).
    if sample.remarks.is_stopped_on_request && plan.is_advancing() {
        return None;
    }
    // The host's configured checks can keep a healthy node soaking for a long time. If the soak
    // never finishes, `progress_deadline` pauses the plan.
    let is_soaking = sample.healthy && sample.step == Some(Step::Soaking);
    if is_soaking
        && matches!(&progress.status, progress::Status::Updating { step } if *step == sample.step)
    {
        return None;
    }
    if !node.has_pending_intent() || matches!(plan.status, Status::Paused { .. }) {
        return None;
    }
    let (step, deadline, class) = match &progress.status {
        progress::Status::Pending => (
            "Staging",
            plan.strategy.deadlines.staging,
            Class::StagingFailed,
        ),
        progress::Status::Staging => (
            "Staging",
            plan.strategy.deadlines.staging,
            Class::StagingFailed,
        ),
        progress::Status::Updating { step } | progress::Status::RollingBack { step } => {
            let (name, deadline, class) = step_limits(&plan.strategy, *step);
            let deadlines = &plan.strategy.deadlines;
            let verifying_max = match plan.data {
                Some(_) => deadlines.checked_verifying_max(),
                None => deadlines.verify,
            };
            let extra_ms = match step {
                // An operator's drain ends with the export of the secrets.
                Some(Step::Draining) if plan.kind == Kind::Drain => deadlines.flush.0,
                Some(Step::Verifying) => verifying_max.0.saturating_sub(deadline.0),
                // In a hard fork, none can rejoin until the last one is verified.
                Some(Step::Rejoining) if plan.strategy.hard_fork => verifying_max.0,
                _ => data_transfer_ms(plan, node, *step),
            };
            (name, Millis(deadline.0.saturating_add(extra_ms)), class)
        }
        _ => return None,
    };
    let elapsed_ms = state.run_ms().saturating_sub(progress.since_run_ms);
    let allowed_ms = deadline.0.saturating_add(RECONNECT_GRACE.0);
    (elapsed_ms > allowed_ms).then(|| {
        let mut detail = format!("{step} took longer than {}", format_duration(allowed_ms));
        if let Some(reason) = &sample.remarks.unhealthy_reason {
            detail += &format!("; {reason}");
        }
        fail(plan, node, class, detail)
    })
}

/// Records that a host in an active plan became unreachable or reachable again. Each change is
/// recorded once.
pub(crate) fn record_reachability(state: &State, view: &ClusterView) -> Option<Command> {
    state.active_plans().find_map(|plan| {
        let mut host = sorted_lookup(&view.hosts);
        plan.nodes.iter().find_map(|(node, progress)| {
            let host = host(node)?;
            let is_reachable = host.fresh_sample().is_some();
            let is_lost = !is_reachable && host.unreachable_for > ISOLATED_AFTER;
            let is_recorded = progress.unreachable_since_run_ms.is_some();
            let has_changed = if is_recorded { is_reachable } else { is_lost };
            has_changed.then(|| {
                Command::RecordUnreachable(RecordUnreachable {
                    plan: plan.id,
                    node: node.clone(),
                    is_reachable,
                    unreachable_for_ms: (!is_reachable).then_some(host.unreachable_for.0),
                })
            })
        })
    })
}

/// Gives up on a node that the plan is waiting for, once its host has been unreachable for longer
/// than `unreachable_after`.
fn give_up_if_unreachable(
    plan: &Plan,
    node: &Node,
    host: &Host,
    progress: &Progress,
) -> Option<Command> {
    let is_unreachable =
        host.fresh_sample().is_none() && host.unreachable_for > plan.strategy.unreachable_after;
    let is_awaited = matches!(
        progress.status,
        progress::Status::Pending
            | progress::Status::Staging
            | progress::Status::Staged
            | progress::Status::Updating { .. }
    );
    let blocks_plan = is_awaited
        || (node.slot.is_some() && matches!(progress.status, progress::Status::Failed { .. }));
    let should_give_up = is_unreachable && blocks_plan && plan.status == Status::InProgress;
    should_give_up.then(|| {
        Command::HandleUnreachable(HandleUnreachable {
            plan: plan.id,
            node: node.name.clone(),
            expected_generation: node.generation,
        })
    })
}

fn fail(plan: &Plan, node: &Node, class: Class, detail: String) -> Command {
    Command::FailNode(FailNode {
        plan: plan.id,
        node: node.name.clone(),
        expected_generation: node.generation,
        class,
        detail,
        last_progress_run_ms: plan.nodes.get(&node.name).map(|node| node.since_run_ms),
    })
}

/// Returns the host's own timeout for `step`, if it is a step whose failure leads to a rollback.
pub(crate) fn step_timeout(plan: &Plan, node: &Node, step: Step) -> Option<Millis> {
    let triggers_rollback = matches!(step, Step::Restarting | Step::Verifying | Step::Rejoining);
    let (_, base_timeout, _) = step_limits(&plan.strategy, Some(step));
    triggers_rollback.then(|| {
        Millis(
            base_timeout
                .0
                .saturating_add(data_transfer_ms(plan, node, Some(step))),
        )
    })
}

/// Returns the extra time allowed for copying or restoring data, which happens between the stop and
/// the start.
fn data_transfer_ms(plan: &Plan, node: &Node, step: Option<Step>) -> u64 {
    let moves_data =
        plan.data.is_some() || plan.backs_up_data() || plan.backup_to_restore(&node.name).is_some();
    match step {
        Some(Step::Restarting) if moves_data => plan.strategy.deadlines.backup.0,
        _ => 0,
    }
}

/// Returns a step's name, the longest that a host may need for it, and its failure class. `None`
/// means that the node may be disrupted, but its host has not reported a step yet.
fn step_limits(strategy: &Strategy, step: Option<Step>) -> (&'static str, Millis, Class) {
    let deadlines = &strategy.deadlines;
    let Some(step) = step else {
        return ("Granted", Millis(2 * PERMIT_WAIT.0), Class::DrainFailed);
    };
    let (ms, class) = match step {
        Step::Staging => (deadlines.staging.0, Class::StagingFailed),
        Step::Draining => (
            deadlines.drain_grace.0.saturating_add(deadlines.drain.0),
            Class::DrainFailed,
        ),
        // An operator's drain has no step deadline.
        Step::Drained => (u64::MAX, Class::DrainFailed),
        Step::Flushing => (deadlines.flush.0, Class::FlushFailed),
        // The deadline applies once to backing up the current binary and once to placing the new
        // one.
        Step::BackingUp => (deadlines.backup.0.saturating_mul(2), Class::ApplyFailed),
        // This step includes the wait for the restart permit and, if the daemon restarted, another
        // wait for load balancers.
        Step::Swapping => (
            deadlines
                .backup
                .0
                .saturating_add(PERMIT_WAIT.0)
                .saturating_add(deadlines.drain_grace.0),
            Class::ApplyFailed,
        ),
        Step::Restarting => {
            let starts = 1 + u64::from(deadlines.restart_retries);
            (
                deadlines
                    .stop
                    .0
                    .saturating_add(deadlines.start.0.saturating_mul(starts)),
                Class::ApplyFailed,
            )
        }
        Step::Verifying => (deadlines.verify.0, Class::RejoinFailed),
        Step::Rejoining => (
            deadlines.rejoin.0.saturating_add(deadlines.ready_settle.0),
            Class::RejoinFailed,
        ),
        Step::Soaking => (deadlines.soaking_max().0, Class::RejoinFailed),
    };
    (step.name(), Millis(ms), class)
}

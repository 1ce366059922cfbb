//! What is due whatever the plan does next: reverts, nodes that fell ill, hosts that are late or gone.

use crate::base::duration::{Millis, told};
use crate::base::failure::Class;
use crate::base::limits::{ISOLATED_AFTER, PERMIT_WAIT, RECONNECT_GRACE};
use crate::base::shared::in_order;
use crate::decision::quorum;
use crate::fleet::intent::Goal;
use crate::fleet::node::Node;
use crate::fleet::view::{ClusterView, Host};
use crate::plans::plan::{Plan, Status};
use crate::plans::progress::{self, Progress, Step};
use crate::plans::strategy::Strategy;
use crate::state_machine::commands::{Command, FailNode, GiveUpNode, NoteCutOff, RevertNode};
use crate::state_machine::state::State;

/// A node before its boundary whose plan does not want it taken any more is put back.
pub fn revert(state: &State) -> Option<Command> {
    let unwanted = |node: &&Node| {
        let Some(intent) = node.intent.as_ref().filter(|_| node.answered.is_none()) else {
            return false;
        };
        let plan = state.plans.get(&intent.plan);
        let wanted = match intent.goal {
            Goal::Update { .. } | Goal::Drain => {
                plan.is_some_and(|plan| plan.goes_forward() && in_motion(plan, node, &intent.goal))
            }
            Goal::Rollback { .. } => plan
                .is_some_and(|plan| plan.status.is_live() && in_motion(plan, node, &intent.goal)),
            Goal::Stage { .. } | Goal::Revert => true,
        };
        !wanted && !node.past_boundary()
    };
    let node = state.nodes.values().find(unwanted)?;
    Some(Command::RevertNode(RevertNode {
        node: node.name.clone(),
        after: node.generation,
    }))
}

/// A skipped or failed node is no longer wanted by its plan, though the plan goes on.
fn in_motion(plan: &Plan, node: &Node, goal: &Goal) -> bool {
    let fits = |status: &progress::Status| match goal {
        Goal::Rollback { .. } if !plan.is_rollback() => {
            matches!(status, progress::Status::RollingBack { .. })
        }
        _ => matches!(status, progress::Status::Updating { .. }),
    };
    plan.nodes
        .get(&node.name)
        .is_some_and(|progress| fits(&progress.status))
}

pub fn due(state: &State, view: &ClusterView, plan: &Plan) -> Option<Command> {
    if plan.notice_until_run_ms.is_none()
        && let Some(lost) = quorum::lost_for_good(state, view, plan)
        && matches!(
            plan.status,
            Status::InProgress
                | Status::Paused {
                    quorum_lost: false,
                    ..
                }
        )
    {
        return Some(lost);
    }
    let mut host = in_order(&view.hosts);
    plan.nodes
        .join(&state.nodes)
        .find_map(|(name, progress, node)| {
            let host = host(name)?;
            if progress.is_drained() {
                // Its host may be off, and its database down: that is what it is for, until its time is over.
                let is_over = plan
                    .until
                    .is_some_and(|until| until.run_ms <= state.run_ms());
                return is_gone(plan, node, host, progress).filter(|_| is_over);
            }
            fell_ill(state, view, plan, node, host, progress)
                .or_else(|| is_late(state, plan, node, host, progress))
                .or_else(|| is_gone(plan, node, host, progress))
        })
}

/// Updated, and unhealthy for longer than the grace while the plan is live.
fn fell_ill(
    state: &State,
    view: &ClusterView,
    plan: &Plan,
    node: &Node,
    host: &Host,
    progress: &Progress,
) -> Option<Command> {
    let grace = plan.strategy.deadlines.health_grace;
    let ill = match host.fresh() {
        None => None,
        Some(_) => host.unhealthy_for,
    };
    let ill = ill.filter(|since| *since > grace)?;
    let counts = progress.status == progress::Status::Updated && !plan.takes_back(&node.name);
    // Too few databases is a loss of quorum, which has its own answer.
    if !counts || quorum::is_being_lost(state, view, plan).is_err() {
        return None;
    }
    let detail = format!("unhealthy for {} after it was updated", told(ill.0));
    Some(fail(plan, node, Class::HealthGateFailed, detail))
}

/// The host answers the leader but not this generation, long after its own deadline.
fn is_late(
    state: &State,
    plan: &Plan,
    node: &Node,
    host: &Host,
    progress: &Progress,
) -> Option<Command> {
    let sample = host.fresh()?;
    // Its own checks may have no answer for long. What does not get on pauses the plan in the end.
    let soaks = sample.healthy && sample.step == Some(Step::Soaking);
    if soaks
        && matches!(&progress.status, progress::Status::Updating { step } if *step == sample.step)
    {
        return None;
    }
    if !node.is_unanswered() || matches!(plan.status, Status::Paused { .. }) {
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
            let (name, deadline, class) = of_step(&plan.strategy, *step);
            let more = match step {
                // The last one may have to be checked until then.
                Some(Step::Rejoining) if plan.strategy.hard_fork => {
                    plan.strategy.deadlines.verify.0
                }
                _ => for_data_ms(plan, node, *step),
            };
            (name, Millis(deadline.0.saturating_add(more)), class)
        }
        _ => return None,
    };
    let spent = state.run_ms().saturating_sub(progress.since_run_ms);
    let allowed = deadline.0.saturating_add(RECONNECT_GRACE.0);
    (spent > allowed).then(|| {
        fail(
            plan,
            node,
            class,
            format!("{step} took longer than {}", told(allowed)),
        )
    })
}

/// It is told once when a host of a live plan is lost, and once when it is back.
pub fn cut_off(state: &State, view: &ClusterView) -> Option<Command> {
    state.live_plans().find_map(|plan| {
        let mut host = in_order(&view.hosts);
        plan.nodes.iter().find_map(|(node, progress)| {
            let host = host(node)?;
            let is_heard = host.fresh().is_some();
            let is_lost = !is_heard && host.silent_for > ISOLATED_AFTER;
            let is_noted = progress.cut_off_since_run_ms.is_some();
            let is_news = if is_noted { is_heard } else { is_lost };
            is_news.then(|| {
                Command::NoteCutOff(NoteCutOff {
                    plan: plan.id,
                    node: node.clone(),
                    is_heard,
                })
            })
        })
    })
}

/// The host is silent for longer than a reboot takes, and the plan has work for it.
fn is_gone(plan: &Plan, node: &Node, host: &Host, progress: &Progress) -> Option<Command> {
    let silent = host.fresh().is_none() && host.silent_for > plan.strategy.unreachable_after;
    let waited_for = matches!(
        progress.status,
        progress::Status::Pending
            | progress::Status::Staging
            | progress::Status::Staged
            | progress::Status::Updating { .. }
    );
    let blocks = waited_for
        || (node.slot.is_some() && matches!(progress.status, progress::Status::Failed { .. }));
    let due = silent && blocks && plan.status == Status::InProgress;
    due.then(|| {
        Command::GiveUpNode(GiveUpNode {
            plan: plan.id,
            node: node.name.clone(),
            after: node.generation,
        })
    })
}

fn fail(plan: &Plan, node: &Node, class: Class, detail: String) -> Command {
    Command::FailNode(FailNode {
        plan: plan.id,
        node: node.name.clone(),
        after: node.generation,
        class,
        detail,
        seen_run_ms: plan.nodes.get(&node.name).map(|node| node.since_run_ms),
    })
}

/// How long the host itself gives its node in a step after which it would go back.
pub fn patience(plan: &Plan, node: &Node, step: Step) -> Option<Millis> {
    let decides = matches!(step, Step::Restarting | Step::Verifying | Step::Rejoining);
    let (_, usual, _) = of_step(&plan.strategy, Some(step));
    decides.then(|| Millis(usual.0.saturating_add(for_data_ms(plan, node, Some(step)))))
}

/// Data are copied or restored between stop and start.
fn for_data_ms(plan: &Plan, node: &Node, step: Option<Step>) -> u64 {
    let moves_data = plan.backs_up_data() || plan.restores(&node.name).is_some();
    match step {
        Some(Step::Restarting) if moves_data => plan.strategy.deadlines.backup.0,
        _ => 0,
    }
}

/// A step's name, the most time its host may need for it, and the class of its failure.
fn of_step(strategy: &Strategy, step: Option<Step>) -> (&'static str, Millis, Class) {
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
        Step::Drained => (u64::MAX, Class::DrainFailed),
        Step::Flushing => (deadlines.flush.0, Class::FlushFailed),
        // What is kept and what is laid beside it have that time each.
        Step::BackingUp => (deadlines.backup.0.saturating_mul(2), Class::ApplyFailed),
        // The wait for the restart permit falls into this step, and for balancers where a daemon began anew.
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
                Class::LauncherActivationFailed,
            )
        }
        Step::Verifying => (deadlines.verify.0, Class::HealthGateFailed),
        Step::Rejoining => (
            deadlines.rejoin.0.saturating_add(deadlines.ready_settle.0),
            Class::RejoinFailed,
        ),
        Step::Soaking => (deadlines.soaking_max().0, Class::HealthGateFailed),
    };
    (step.name(), Millis(ms), class)
}

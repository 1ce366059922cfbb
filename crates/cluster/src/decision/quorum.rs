//! Detects that too few databases are serving. This is the quorum of the databases, not of Raft.
//!
//! The threshold is based on all configured nodes. A database counts as lost only if it is known
//! not to be serving.

use aegis_updates_model::base::duration::Millis;
use aegis_updates_model::base::ids::NodeName;
use aegis_updates_model::base::quorum_math::majority;
use aegis_updates_model::base::shared::sorted_lookup;
use aegis_updates_model::base::text::format_names;
use aegis_updates_model::fleet::view::{ClusterView, Host};
use aegis_updates_model::plans::gates::{BlockedGate, Gate};
use aegis_updates_model::plans::plan::Plan;

use super::recovery;
use crate::state_machine::commands::{Command, RecordQuorumLoss};
use crate::state_machine::state::State;

/// Returns a `RecordQuorumLoss` command once too many databases have been down for longer than the
/// grace period. Rollback and drain plans are exempt, because they cannot be rolled back.
pub(crate) fn declare_loss(state: &State, view: &ClusterView, plan: &Plan) -> Option<Command> {
    if !plan.can_roll_back() {
        return None;
    }
    let grace = state.head.cluster.as_ref()?.settings.quorum_loss_grace_ms;
    let down = down_databases(state, view);
    // The list is sorted by downtime, so this is the database whose loss crossed the threshold. The
    // quorum has been lost for as long as it has been down.
    let threshold_loss = down.get(losses_needed(state, plan).checked_sub(1)?)?;
    let downtime = threshold_loss.1;
    // A rollback cannot cure a symptom that the untouched nodes have too.
    let mut changed = plan
        .nodes
        .join(&state.nodes)
        .filter(|(_, progress, _)| progress.permitted);
    if changed.any(|(_, _, node)| recovery::has_cluster_wide_symptom(state, view, plan, node)) {
        return None;
    }
    let names = down.iter().map(|(name, _)| name.clone()).collect();
    (downtime.0 > grace).then_some(Command::RecordQuorumLoss(RecordQuorumLoss {
        plan: plan.id,
        down_nodes: names,
    }))
}

/// Blocks updates as soon as too many databases are down, without waiting for the grace period.
pub(crate) fn check_database_quorum(
    state: &State,
    view: &ClusterView,
    plan: &Plan,
) -> Result<(), BlockedGate> {
    let down = down_databases(state, view);
    if down.len() < losses_needed(state, plan) {
        return Ok(());
    }
    let names: Vec<&str> = down.iter().map(|(name, _)| name.as_str()).collect();
    Err(BlockedGate::new(
        Gate::QuorumLoss,
        format!(
            "too few databases are serving; down: {}",
            format_names(&names)
        ),
    ))
}

/// Returns how many databases must be down to leave fewer than `min(majority, min_available)`.
fn losses_needed(state: &State, plan: &Plan) -> usize {
    let node_count = state.nodes.len();
    let min_serving = majority(node_count).min(plan.strategy.min_available_of(node_count));
    (node_count + 1).saturating_sub(min_serving)
}

/// Returns the databases that are known to be down and for how long, longest first.
fn down_databases(state: &State, view: &ClusterView) -> Vec<(NodeName, Millis)> {
    let mut find_host = sorted_lookup(&view.hosts);
    let mut down: Vec<(NodeName, Millis)> = state
        .nodes
        .keys()
        .filter_map(|name| down_for(find_host(name)?).map(|downtime| (name.clone(), downtime)))
        .collect();
    down.sort_by(|(a, downtime_a), (b, downtime_b)| {
        downtime_b.cmp(downtime_a).then_with(|| a.cmp(b))
    });
    down
}

/// Returns how long a database has been down. It is down if its host reports that, or if the host
/// is unreachable and the leader's own probe fails. Returns `None` if it is healthy or unknown.
fn down_for(host: &Host) -> Option<Millis> {
    if let Some(sample) = host.fresh_sample() {
        // An alarm fails the health check of a database that still has its quorum.
        return host
            .unhealthy_for
            .filter(|_| !sample.is_caught_up() && !sample.is_health_unknown);
    }
    // A successful probe restarts the count.
    let downtime = host
        .since_last_serving
        .map_or(host.unreachable_for, |served_ago| {
            served_ago.min(host.unreachable_for)
        });
    (host.probe_result == Some(false)).then_some(downtime)
}

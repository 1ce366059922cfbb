//! Adds the flags without which a suggested `roll` or `restart` would be rejected or blocked,
//! because the cluster has a single node, several nodes are out of service, or a node does not run
//! its installed binary.

use aegis_updates_model::base::quorum_math::majority;
use aegis_updates_model::fleet::node::Node;
use aegis_updates_model::fleet::view::{ClusterView, Host};
use aegis_updates_model::plans::strategy::Strategy;

use super::remedy::Remedy;
use super::wait::{Wait, WaitKind};
use crate::state_machine::state::State;
use crate::state_machine::validation::check_budget;

/// Adds the flags to each suggested command that starts an update or a restart.
pub(crate) fn add_flags(state: &State, view: &ClusterView, waits: &mut [Wait]) {
    let strategy = strategy(state, view);
    let is_accepted = can_start_plan(state, view);
    for wait in waits {
        // Only a repair justifies a lower limit. A single node needs its flag for every plan.
        let is_repair = wait.kind == WaitKind::NeedsPerson && is_accepted;
        for help in &mut wait.help {
            let lacks_drift_flag = match &help.remedy {
                Some(Remedy::Roll { allow_drift, .. }) => !allow_drift && has_drift(state, None),
                Some(Remedy::RollFile { .. }) => false,
                Some(Remedy::RollFixed | Remedy::RollForward) => has_drift(state, None),
                Some(Remedy::Restart(names)) => has_drift(state, Some(names.as_slice())),
                _ => continue,
            };
            if is_repair || state.nodes.len() == 1 || help.remedy == Some(Remedy::RollForward) {
                help.command += &flags(&strategy);
            }
            if is_repair && lacks_drift_flag {
                help.command += " --allow-drift";
            }
        }
    }
}

/// Returns whether the running and installed binaries differ on any of `names`, by default all nodes.
fn has_drift(state: &State, names: Option<&[String]>) -> bool {
    state.nodes.values().any(|node| {
        let binaries = node.database.digest.zip(node.database.installed);
        binaries.is_some_and(|(running, installed)| running != installed)
            && names.is_none_or(|names| names.iter().any(|it| it == node.name.as_str()))
    })
}

/// Returns whether the cluster accepts an update or a restart with these flags.
pub(crate) fn can_start_plan(state: &State, view: &ClusterView) -> bool {
    check_budget(state, &strategy(state, view)).is_ok()
}

/// Returns the strategy with which a plan can start on the nodes that are out of service.
fn strategy(state: &State, view: &ClusterView) -> Strategy {
    let is_available = |node: &&Node| {
        let health = view.hosts.get(&node.name).and_then(Host::fresh_health);
        health != Some(false) && node.slot.is_none()
    };
    let node_count = state.nodes.len();
    let available = state.nodes.values().filter(is_available).count();
    let is_degraded = available < majority(node_count);
    let slot_holders = state.nodes.values().filter(|node| node.slot.is_some());
    // The nodes that are out may depend on each other, for a quorum or for a slot.
    let max_unavailable = if is_degraded {
        node_count - available
    } else {
        slot_holders.count()
    };
    Strategy {
        min_available: u32::try_from(available)
            .ok()
            .filter(|_| is_degraded && node_count > 1),
        allow_downtime: is_degraded || node_count == 1,
        max_unavailable: u32::try_from(max_unavailable.max(1)).unwrap_or(u32::MAX),
        ..Strategy::default()
    }
}

fn flags(strategy: &Strategy) -> String {
    let mut flags = String::new();
    if let Some(count) = strategy.min_available {
        flags += &format!(" --min-available {count}");
    }
    if strategy.allow_downtime {
        flags += " --allow-downtime";
    }
    if strategy.max_unavailable > 1 {
        flags += &format!(" --max-unavailable {}", strategy.max_unavailable);
    }
    flags
}

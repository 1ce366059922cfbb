//! Describes the hosts that an operator has marked down, and suggests marking or removing a dead one.

use aegis_updates_model::base::ids::NodeName;
use aegis_updates_model::base::limits::RECONNECT_GRACE;
use aegis_updates_model::fleet::node::{MarkedDown, Node};
use aegis_updates_model::fleet::view::{ClusterView, Host, Sample};

use super::daemon_unit::UnitAction;
use super::remedy::Remedy;
use super::wait::{Help, Wait};
use crate::decision::rollout::is_reachable;
use crate::state_machine::commands::Change;
use crate::state_machine::commands::cluster::open_membership;
use crate::state_machine::state::State;

/// The code of the wait for a marked host that has returned.
const RETURNED: &str = "host_returned";

/// Describes a marked host that is still unreachable.
pub(crate) fn absent_wait(node: &NodeName, MarkedDown { by, reason }: &MarkedDown) -> Wait {
    let detail = format!("{node} was marked down by {by}: {reason}");
    Wait::needs_operator("marked_down", node, detail)
        .then("when its host returns, it is reported as not ready until it runs the cluster's release")
        .help_unreachable_host(node)
}

/// Describes a marked host that has returned. `remedies` would change its release.
pub(crate) fn returned_wait(
    state: &State,
    node: &Node,
    sample: &Sample,
    remedies: Vec<Help>,
) -> Wait {
    let name = &node.name;
    let version = sample.version.as_deref().unwrap_or("another release");
    let detail = format!("{name} is back but runs {version}, so it is reported as not ready");
    let wait = Wait::needs_operator(RETURNED, name, detail);
    let wait = match state.active_plan() {
        Some(plan) => wait.then(format!("check the status again when {} has ended", plan.id)),
        None => Wait {
            help: remedies,
            ..wait
        },
    };
    wait.help(
        format!("to let it serve {version} anyway"),
        format!("aegis-updates node mark-up {name}"),
    )
}

/// Corrects the waits for a daemon that responds, and whose sample is only late. It needs no start,
/// and its host is not lost.
pub(crate) fn describe_late_samples(view: &ClusterView, waits: &mut [Wait]) {
    let is_unreachable = |wait: &&mut Wait| matches!(&*wait.code, "daemon_silent" | "host_silent");
    for wait in waits.iter_mut().filter(is_unreachable) {
        let node = wait.subject.as_ref().and_then(|name| name.parse().ok());
        let is_connected = |node: &NodeName| view.hosts.get(node).is_some_and(|it| it.is_connected);
        if let Some(node) = node.filter(is_connected) {
            wait.detail = format!(
                "the daemon on {node} is running, but has sent no recent report of its database"
            );
            let when = format!("on {node}, if this lasts");
            wait.help = vec![Remedy::DaemonUnit(UnitAction::ShowLog, Some(node)).help(when)];
        }
    }
}

/// Withholds the offer to remove an unreachable host while the leader would reject that, because it
/// saw the host within `RECONNECT_GRACE`.
pub(crate) fn withhold_early_removal(state: &State, view: &ClusterView, waits: &mut [Wait]) {
    let is_early = |help: &Help| {
        let Some(Remedy::RemoveNode(node)) = &help.remedy else {
            return false;
        };
        let age = view.hosts.get(node).and_then(Host::age);
        let removal = Change::Remove {
            node: node.clone(),
            reachable: true,
        };
        !is_reachable(view, node)
            && age.is_some_and(|age| age <= RECONNECT_GRACE)
            && open_membership::check(state, &removal).is_err()
    };
    for wait in waits {
        wait.help.retain(|help| !is_early(help));
    }
}

/// Offers `node mark-down` wherever a wait offers to remove a lost host, if it would be accepted.
pub(crate) fn suggest_mark_down(state: &State, view: &ClusterView, waits: &mut [Wait]) {
    let markable_node = |help: &Help| {
        let Some(Remedy::RemoveNode(name)) = &help.remedy else {
            return None;
        };
        let node = state.nodes.get(name)?;
        let is_down = !is_reachable(view, &node.name)
            && view.hosts.get(&node.name)?.unreachable_for > RECONNECT_GRACE;
        let has_effect = node.marked_down.is_none() || node.slot.is_some();
        (is_down && has_effect).then_some(&node.name)
    };
    for wait in waits {
        for help in std::mem::take(&mut wait.help) {
            wait.help.extend(markable_node(&help).map(|node| {
                Help::new(
                    format!("if the host of {node} will stay down for now"),
                    format!("aegis-updates node mark-down {node} --reason TEXT"),
                )
            }));
            wait.help.push(help);
        }
    }
}

//! The suggested commands that act on one daemon. `adopt` runs daemons that share a host as
//! instances of a template unit, each with its own configuration file.

use std::collections::BTreeSet;
use std::net::IpAddr;

use aegis_updates_model::base::address::host_of;
use aegis_updates_model::base::ids::NodeName;

use super::remedy::Remedy;
use super::wait::Wait;
use crate::state_machine::state::State;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum UnitAction {
    Start,
    Stop,
    Restart,
    ShowLog,
}

impl UnitAction {
    /// Returns the command line for a daemon that is alone on its host.
    pub(super) const fn command(self) -> &'static str {
        match self {
            Self::Start => "systemctl start aegis-updates",
            Self::Stop => "systemctl stop aegis-updates",
            Self::Restart => "systemctl restart aegis-updates",
            Self::ShowLog => "journalctl -u aegis-updates",
        }
    }
}

/// A command that reads a daemon's configuration file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LocalCommand {
    Join,
    Recover,
    Leave,
}

impl LocalCommand {
    /// Returns the command line for a daemon that is alone on its host.
    pub(super) const fn command(self) -> &'static str {
        match self {
            Self::Join => "aegis-updates cluster join --join-token-file FILE",
            Self::Recover => "aegis-updates cluster recover",
            Self::Leave => "aegis-updates node leave",
        }
    }
}

/// Adds the instance to each suggestion whose daemon shares its host. Idempotent.
pub fn name_shared_instances(state: &State, waits: &mut [Wait]) {
    name_instances(waits, |node| match node {
        Some(node) => shares_host(state, node),
        None => has_shared_host(state),
    });
}

/// Adds the instance to each suggestion for which `is_instance` holds. A suggestion that is not
/// for one particular node gets the placeholder `NODE`.
pub fn name_instances(waits: &mut [Wait], is_instance: impl Fn(Option<&str>) -> bool) {
    for help in waits.iter_mut().flat_map(|wait| &mut wait.help) {
        let (node, before, after) = match &help.remedy {
            Some(Remedy::DaemonUnit(action, node)) => (node, format!("{}@", action.command()), ""),
            Some(Remedy::Local(local, node)) => {
                let before = format!("{} --config /etc/aegis-updates/", local.command());
                (node, before, ".toml")
            }
            _ => continue,
        };
        let node = node.as_ref().map(NodeName::as_str);
        if is_instance(node) {
            help.command = format!("{before}{}{after}", node.unwrap_or("NODE"));
        }
    }
}

pub(super) fn has_shared_host(state: &State) -> bool {
    let hosts = state.nodes.values().map(|node| host_of(&node.peer));
    hosts.collect::<BTreeSet<_>>().len() < state.nodes.len()
}

/// Returns whether another node's daemon has the same host.
pub(super) fn shares_host(state: &State, name: &str) -> bool {
    let Some(node) = state.nodes.values().find(|it| it.name.as_str() == name) else {
        // The state has no address for a removed node. If its peers share a host or are on loopback,
        // it most likely ran beside them.
        let is_loopback = |host: String| host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback());
        let mut hosts = state.nodes.values().map(|node| host_of(&node.peer));
        return has_shared_host(state) || hosts.any(is_loopback);
    };
    let mut others = state.nodes.values().filter(|it| it.name != node.name);
    others.any(|other| host_of(&other.peer) == host_of(&node.peer))
}

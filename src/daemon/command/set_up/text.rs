//! What `adopt --set-up` prints before its question and at its end.

use std::path::Path;

use aegis_updates_model::base::ids::NodeName;
use aegis_updates_server::adopt::{Adoption, DetectedNode, GeneratedConfig, OtherHost};

pub(crate) const NOT_READY: &str =
    "the cluster is set up, but its status is not OK. Run `aegis-updates explain` for the cause";
pub(crate) const MALFORMED_TOKEN: &str = "that is not a join token, which is one word that starts with `auj_`. Nothing was \
    changed. To create one, run `aegis-updates cluster join-token` on a member";
pub(crate) const BAD_TOKEN: &str = "the cluster rejected the join token, which is wrong, already used or expired. To create \
    another, run `aegis-updates cluster join-token` on a member. Then repeat this command";
pub(crate) const HAS_OWN_CLUSTER: &str = "this host has started a cluster of its own, so it cannot join another. Run \
    `aegis-updates node leave`, and repeat this command";
pub(crate) const TOKENS_FOLLOW: &str = "Within an hour, run `aegis-updates adopt --set-up --join` on each other host, and paste its token:";
/// A restart holds a balancer's health checks like any client, and a host cannot tell the two apart.
pub(crate) const HEALTH_CHECKS: &str =
    "if a load balancer checks Aegis's port, turn that off; see docs/guides/balancers.md";
pub(crate) const IF_NO_HOST_JOINS: &str =
    "If no other host will join, run `aegis-updates node arm --all` instead.";

/// This host's part in the cluster.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Role {
    OnlyHost,
    /// It starts a cluster that the hosts of its peers will join.
    FirstHost,
    Joiner,
    /// One of its nodes is a member already.
    Member,
}

/// Lists the `described` nodes and the steps.
pub(crate) fn plan(adoption: &Adoption, described: &[&GeneratedConfig], role: Role) -> String {
    let nodes = Vec::from_iter(described.iter().map(|it| &it.node));
    let width = nodes.iter().map(|node| node.name.len()).fold(0, usize::max);
    let mut text = match nodes.len() < adoption.configs.len() {
        true => "New on this host:\n".to_owned(),
        false => "Found on this host:\n".to_owned(),
    };
    for node in &nodes {
        let manager = node.manager.service_name();
        let manager = manager
            .as_deref()
            .unwrap_or("to be managed by the built-in supervisor");
        let data = match &node.data_dir {
            Some(directory) => format!("data in {}", directory.display()),
            None => "no --data-dir".to_owned(),
        };
        text += &format!(
            "  {:width$}  port {}, user {}, {manager}, {data}\n",
            node.name, node.port, node.user
        );
    }
    for port in &adoption.left_out {
        text += &format!(
            "The database on port {port} is left out. To add it, run `aegis-updates adopt --set-up --port {port}`.\n"
        );
    }
    if nodes.len() > 1 && adoption.left_out.is_empty() {
        text +=
            "To include only some of them, run this command once for each, with `--port PORT`.\n";
    }
    text += "This command restarts no database, and skips what is already done. It will:\n\
        - check the host, and write the configuration and any database login to /etc/aegis-updates\n";
    if nodes.iter().any(|node| node.moves_to.is_some()) {
        text += "- copy the shared binary to /opt/aegis-updates/NODE; a node moves to its copy in its next roll or restart\n";
    }
    text += "- start a daemon for each node, now and at every boot\n";
    text + match role {
        Role::OnlyHost => {
            "- form a cluster, by default only for uploaded releases, and arm its nodes"
        }
        Role::FirstHost => {
            "- form a cluster, by default only for uploaded releases, and arm it when a second host joins"
        }
        Role::Joiner => "- join the cluster, and arm the nodes of this host and of the first one",
        Role::Member => "- add the nodes to this host's cluster, and arm them",
    }
}

/// Returns the command for the first roll.
pub(crate) fn first_roll(nodes: &[&DetectedNode], cluster_size: usize) -> String {
    let stored = nodes.iter().filter(|it| it.data_dir.is_some());
    let stored = Vec::from_iter(stored.map(|it| it.name.as_str()));
    let is_mixed = !stored.is_empty() && stored.len() < nodes.len();
    let (purpose, flags) = if cluster_size == 1 {
        (
            "a release, which interrupts the only node",
            " --allow-downtime".to_owned(),
        )
    } else if is_mixed && cluster_size == nodes.len() {
        (
            "a release to the nodes that have a --data-dir",
            format!(" --nodes {}", stored.join(",")),
        )
    } else {
        ("a release", String::new())
    };
    format!("To roll {purpose}, run:\n  aegis-updates roll VERSION --file FILE{flags}")
}

fn names(hosts: &[&OtherHost]) -> String {
    Vec::from_iter(hosts.iter().map(|it| it.name.as_str())).join(", ")
}

pub(crate) fn remaining_hosts(hosts: &[&OtherHost]) -> String {
    format!(
        "Next, run `aegis-updates adopt --set-up --join` on {}.",
        names(hosts)
    )
}

pub(crate) fn join_without_terminal(hosts: &[&OtherHost]) -> String {
    format!(
        "Next, add {}. For each, run `aegis-updates cluster join-token` here, and pass its output to \
         `aegis-updates adopt --set-up --join --yes` there, on standard input.",
        names(hosts)
    )
}

pub(crate) fn unreachable(peer: &str, why: &str) -> String {
    format!(
        "failed to join through {peer}: {why}. Check that the daemon on that host is running, that its port is open \
         to this host, and that the token is from its current cluster. Then repeat the command"
    )
}

pub(crate) fn on_loopback(generated: &GeneratedConfig) -> String {
    let remedy = match generated.is_adopted {
        true => format!(
            "Delete {}, and repeat the command to write it again",
            generated.path.display()
        ),
        false => {
            "Give the database the other hosts' addresses in --peers, or this host a default route"
                .to_owned()
        }
    };
    format!(
        "the daemon would listen only on loopback, where no other host reaches it. Nothing was changed. {remedy}"
    )
}

pub(crate) fn removed(node: &NodeName) -> String {
    format!(
        "{node} was removed from the cluster, and `--set-up` does not add it again. First rejoin or retire it, with \
         the steps that `aegis-updates doctor` prints"
    )
}

pub(crate) fn name_taken(node: &NodeName, config: &Path) -> String {
    format!(
        "the cluster already has a member {node}. If that is another database, change node.name in {}. If it is an \
         earlier member of this host, run `aegis-updates cluster remove {node}` on a member. Then repeat the command",
        config.display()
    )
}

//! What a member reports after hosts were restored from older copies of their data directories, or
//! the cluster was recovered.

use aegis_updates_model::base::ids::NodeName;
use aegis_updates_model::base::text::format_names;

use super::daemon_unit::{LocalCommand, UnitAction};
use super::remedy::Remedy;
use super::wait::{JOIN_TOKEN_COMMAND, Wait};
use super::wait_reasons::REMOVED_MEMBER;

/// The histories differ at or before `index`. `others` are known to contradict `node`.
pub fn diverged(node: &NodeName, others: &[NodeName], index: u64, applied: u64) -> Wait {
    let sides = match others {
        [] => String::new(),
        _ => format!(" and disagrees with {}", list(others)),
    };
    let detail = format!(
        "the members' histories have diverged at or before log entry {index}, usually because hosts were restored from older copies. {node} is at entry {applied}{sides}. No plan runs, and the databases keep serving. Choose one voter's state to keep: see docs/runbooks/no-quorum.md"
    );
    let wait = Wait::needs_operator("history_diverged", node, detail)
        .help("on each host, to compare", "aegis-updates journal list");
    help_recover(wait, "the chosen voter")
}

/// Returns a wait if the voters that were not `restored` are too few to form a quorum.
pub fn lost_majority(node: &NodeName, voters: &[NodeName], restored: &[NodeName]) -> Option<Wait> {
    let intact = voters
        .iter()
        .filter(|voter| !restored.contains(voter))
        .count();
    (intact * 2 <= voters.len()).then(|| {
        let detail = format!(
            "too many voters were restored from older copies to form a quorum: {}. No plan runs, and the databases keep serving",
            list(restored)
        );
        let host = if intact == 0 { "one voter" } else { "one voter that was not restored" };
        help_recover(Wait::needs_operator("majority_restored", node, detail), host)
    })
}

/// Another member was restored, and the remaining voters can form a quorum.
pub fn restored_peer(peer: &NodeName) -> Wait {
    let detail = format!(
        "{peer} was restored from an older copy and must rejoin the cluster. Its database keeps running"
    );
    Wait::needs_operator("outdated_member", peer, detail)
        .help(
            "first, with a quorum",
            format!("aegis-updates cluster remove {peer}"),
        )
        .help("then", JOIN_TOKEN_COMMAND)
        .suggest(
            format!("finally, on {peer}, with its daemon stopped"),
            Remedy::Local(LocalCommand::Join, Some(peer.clone())),
        )
}

/// The member at `address` belongs to a recovered cluster, which accepts no earlier member.
pub fn removed_by_recovery(node: &NodeName, address: &str) -> Wait {
    let detail = format!(
        "{node} was removed by a recovery of the cluster, which continues at {address}. The state shown here is stale. Its database keeps running"
    );
    Wait::needs_operator(REMOVED_MEMBER, node, detail)
        .help(
            format!("there, if `cluster members` still lists {node}"),
            format!("aegis-updates cluster remove {node}"),
        )
        .help("to rejoin, there", JOIN_TOKEN_COMMAND)
        .suggest(
            "then, on this host, with its daemon stopped",
            Remedy::Local(LocalCommand::Join, Some(node.clone())),
        )
        .suggest(
            "to retire it, with its daemon stopped",
            Remedy::Local(LocalCommand::Leave, Some(node.clone())),
        )
}

fn help_recover(wait: Wait, host: &str) -> Wait {
    wait.help_unit("first, on every host", UnitAction::Stop)
        .suggest(
            format!("on {host}"),
            Remedy::Local(LocalCommand::Recover, None),
        )
        .help_unit("then, there", UnitAction::Start)
        .help(
            "there, for each other node",
            "aegis-updates cluster remove NODE",
        )
        .help("there, for each other node", JOIN_TOKEN_COMMAND)
        .suggest(
            "on each other host",
            Remedy::Local(LocalCommand::Join, None),
        )
        .help_unit("finally, on each other host", UnitAction::Start)
}

fn list(nodes: &[NodeName]) -> String {
    format_names(&nodes.iter().map(NodeName::as_str).collect::<Vec<_>>())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recovery_is_advised_only_if_no_quorum_can_form() {
        let nodes: [NodeName; 4] = ["n1", "n2", "n3", "learner"].map(|name| name.parse().unwrap());
        assert_eq!(lost_majority(&nodes[0], &nodes[..3], &nodes[2..]), None);
        let wait = lost_majority(&nodes[0], &nodes[..3], &nodes[1..3]).unwrap();
        assert!(
            wait.help
                .iter()
                .any(|help| help.command.ends_with("cluster recover"))
        );
    }
}

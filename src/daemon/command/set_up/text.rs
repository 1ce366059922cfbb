//! What `adopt --set-up` prints before its question and at its end.

use aegis_updates_host::process::detect::DetectedManager;
use aegis_updates_server::daemon::adopt::DetectedNode;

pub const REPEAT: &str = "Correct that, and repeat the command";
pub const NO_UNITS: &str = "`--set-up` needs systemd and the units aegis-updates.service and aegis-updates@.service. \
    Nothing was changed. Install the package or the tarball, or run `aegis-updates adopt` for the manual steps";
pub const NOT_READY: &str =
    "the cluster is set up, but its status is not OK. Run `aegis-updates explain` for the cause";

/// Lists the nodes and the steps.
pub fn plan(nodes: &[&DetectedNode], left_out: &[u16], is_addition: bool, exports: bool) -> String {
    let width = nodes.iter().map(|node| node.name.len()).fold(0, usize::max);
    let mut text = format!(
        "{} on this host:\n",
        if is_addition { "New" } else { "Found" }
    );
    for node in nodes {
        let manager = match &node.manager {
            DetectedManager::Systemd { unit } => format!("systemd ({unit})"),
            DetectedManager::Pm2 { name, .. } => format!("PM2 ({name})"),
            _ => "to be managed by the built-in supervisor".to_owned(),
        };
        let data = match &node.data_dir {
            Some(directory) => format!("data in {}", directory.display()),
            None => "no --data-dir".to_owned(),
        };
        text += &format!(
            "  {:width$}  port {}, user {}, {manager}, {data}\n",
            node.name, node.port, node.user
        );
    }
    for port in left_out {
        text += &format!(
            "The database on port {port} is left out. To add it, run `aegis-updates adopt --set-up --port {port}`.\n"
        );
    }
    if nodes.len() > 1 && left_out.is_empty() {
        text += "To include only some of them, run this command with `--port PORT` for each.\n";
    }
    text += "\nThis command restarts no database, and skips what is already done. It will:\n\
        - write each node's configuration, and its database login if it needs one, to /etc/aegis-updates\n";
    if nodes.iter().any(|node| node.moves_to.is_some()) {
        text += "- copy the shared binary to /opt/aegis-updates/NODE; a node moves to its copy in its next roll or restart\n";
    }
    if exports {
        text +=
            "- keep the secrets across a reboot, in a plain-text file that only root can read\n";
    }
    text += "- start a daemon for each node (aegis-updates@NODE, if there are several), now and at every boot\n";
    text + match is_addition {
        true => "- add the new nodes to this host's cluster, and arm them\n",
        false => "- form a cluster that accepts only uploaded releases, and arm its nodes\n",
    }
}

/// Returns the command for the first roll.
pub fn next_steps(nodes: &[&DetectedNode], cluster_size: usize) -> String {
    let mut text = String::new();
    let names = |is_stored: bool| -> Vec<&str> {
        let selected = nodes.iter().filter(|it| it.data_dir.is_some() == is_stored);
        selected.map(|node| node.name.as_str()).collect()
    };
    let (stored, in_memory) = (names(true), names(false));
    for name in &in_memory {
        text += &format!(
            "warning: {name} has no --data-dir, so any restart erases its data. A roll that includes it names what \
             would be lost, and needs `--accept-loss`.\n\n"
        );
    }
    let (purpose, flags) = if cluster_size == 1 {
        (
            "a release, which interrupts the only node",
            " --allow-downtime".to_owned(),
        )
    } else if in_memory.is_empty() || stored.is_empty() {
        ("a release", String::new())
    } else {
        (
            "a release to the other nodes",
            format!(" --nodes {}", stored.join(",")),
        )
    };
    format!("{text}To roll {purpose}, run:\n  aegis-updates roll VERSION --file FILE{flags}")
}

//! Runs `node leave`, which takes this host's nodes out of their cluster and deletes the daemons' state.
//!
//! With a running daemon, it first removes the members. Without one it contacts no other host, because
//! a clone of a member has that member's identity and must not remove it.

mod removal;

use std::io::{IsTerminal as _, stdin};
use std::path::{Path, PathBuf};

use aegis_updates_cli::output::term::note;
use aegis_updates_cli::{Exit, Globals};
use aegis_updates_host_os::shell_quote;
use aegis_updates_server::adopt::installed_paths;
use aegis_updates_server::config::{Config, DEFAULT_PATH};
use aegis_updates_server::doctor::is_daemon_running;
use aegis_updates_server::leave::{
    describe, leave, supervision_warning, unacknowledged_losses, unimported_export,
};
use aegis_updates_server::{DaemonUnit, Identity};

use super::{fail, prompt, read};

/// A node that leaves.
struct Node {
    path: PathBuf,
    config: Config,
    cluster: Option<String>,
    is_running: bool,
}

pub(crate) async fn run(path: &Path, globals: &Globals) -> Result<(), Exit> {
    prompt::explain_interruption();
    let nodes = select(path)?;
    let is_running = nodes.iter().any(|it| it.is_running);
    check(&nodes).await?;
    note!("{}", describe_steps(&nodes, is_running));
    for node in &nodes {
        for loss in unacknowledged_losses(&node.config, &node.path).await {
            let name = &node.config.node.name;
            note!(
                "warning: on {name}, {loss}. No operator has acknowledged that, and leaving deletes what may be \
                 its only record; see docs/runbooks/missing-data.md"
            );
        }
    }
    if let Some(warning) = nodes.iter().find_map(|it| supervision_warning(&it.config)) {
        note!("warning: {warning}");
    }
    if !globals.yes && !stdin().is_terminal() {
        note!("Nothing was changed. To continue, run this command in a terminal, or add `--yes`.");
        return Err(Exit::Refused);
    }
    aegis_updates_cli::ask(globals.yes, "Continue?").map_err(|failure| failure.report())?;
    // The question may have been open for a long time.
    check(&nodes).await?;
    if is_running {
        removal::remove(&nodes).await?;
        stop_daemons(&nodes)?;
    }
    delete_state(&nodes).await
}

/// If the default configuration does not exist, every member on this host leaves.
fn select(path: &Path) -> Result<Vec<Node>, Exit> {
    let mut paths = installed_paths();
    if path != Path::new(DEFAULT_PATH) || path.exists() || paths.is_empty() {
        paths = vec![path.to_owned()];
    }
    let (mut members, mut others) = (Vec::new(), Vec::new());
    for path in paths {
        let config = read(&path).map_err(|()| Exit::Configuration)?;
        let identity = Identity::load(&config.node.data_dir, &config.node.name);
        let group = if matches!(identity, Ok(None)) {
            &mut others
        } else {
            &mut members
        };
        group.push(Node {
            cluster: identity.ok().flatten().map(|it| it.cluster),
            is_running: is_daemon_running(&config),
            config,
            path,
        });
    }
    Ok(if members.is_empty() { others } else { members })
}

/// Fails unless the daemons can be stopped, and their state deleted, without harm.
async fn check(nodes: &[Node]) -> Result<(), Exit> {
    for node in nodes {
        let name = &node.config.node.name;
        let unit = DaemonUnit::for_config(&node.path);
        if node.is_running && !unit.is_some_and(|it| it.is_active()) {
            let message = format!(
                "the packaged systemd unit does not run the daemon of {name}, so stop the daemon on this host first; \
                 the database will keep running. If other members remain, run `aegis-updates cluster remove {name}` \
                 before that. Nothing was changed"
            );
            return Err(fail(Exit::Refused, message));
        }
        if node.is_running {
            removal::require_no_plan(node).await?;
        }
        if let Some(file) = unimported_export(&node.config, &node.path).await {
            return Err(fail(Exit::Refused, explain_export(node, &file)));
        }
    }
    Ok(())
}

fn explain_export(node: &Node, file: &Path) -> String {
    let name = &node.config.node.name;
    let importer = match node.is_running {
        true => "The daemon",
        false => "Start the daemon, which",
    };
    let file = file.to_string_lossy();
    format!(
        "{file} may be the only copy of the secrets of {name}, and leaving deletes it. Nothing was changed. \
         {importer} imports it once the database runs and accepts the login; `aegis-updates doctor` checks \
         that. Then repeat this command. To lose those secrets instead, first run: rm {}",
        shell_quote(&file)
    )
}

fn describe_steps(nodes: &[Node], is_running: bool) -> String {
    let list = |item: fn(&Node) -> String| Vec::from_iter(nodes.iter().map(item)).join(", ");
    let names = list(|it| it.config.node.name.to_string());
    let directories = list(|it| it.config.node.data_dir.display().to_string());
    let deletion = format!(
        "delete the daemon's files in {directories}, with the journal and the previous binaries, and the copies \
         of the database's data"
    );
    if !is_running {
        let removals = list(|it| format!("`aegis-updates cluster remove {}`", it.config.node.name));
        return format!(
            "No daemon is running, so this command contacts no other host. It will {deletion}. If the cluster \
             remains and still lists this host, run {removals} on another member, unless this host is a clone."
        );
    }
    format!(
        "This command stops no database. It will:\n\
         - remove {names} from the cluster\n\
         - stop and disable the daemon, so that a reboot no longer keeps the secrets\n\
         - {deletion}\n\
         If a load balancer checks this host's daemon, remove that check first."
    )
}

fn stop_daemons(nodes: &[Node]) -> Result<(), Exit> {
    for unit in nodes
        .iter()
        .filter_map(|it| DaemonUnit::for_config(&it.path))
    {
        if !unit.disable_and_stop() {
            let name = unit.name();
            let message = format!(
                "failed to stop {name}; `systemctl status {name}` shows the cause. Correct that, and repeat the command"
            );
            return Err(fail(Exit::Unavailable, message));
        }
    }
    Ok(())
}

async fn delete_state(nodes: &[Node]) -> Result<(), Exit> {
    let (mut departures, mut result) = (Vec::new(), Ok(()));
    for node in nodes {
        match leave(&node.config, &node.path).await {
            Ok(departure) => departures.push(departure),
            Err(message) => result = Err(fail(Exit::Refused, message)),
        }
    }
    if !departures.is_empty() {
        note!("{}", describe(&departures));
    }
    result
}

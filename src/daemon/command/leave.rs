//! Runs `node leave`. It cannot be undone, so without `--yes` it only explains what it would do.

use std::path::Path;

use aegis_updates_cli::output::term::note;
use aegis_updates_cli::{Exit, Globals};
use aegis_updates_server::config::database::Manager;
use aegis_updates_server::config::{Config, DEFAULT_PATH};
use aegis_updates_server::daemon::Identity;
use aegis_updates_server::daemon::adopt::installed_paths;
use aegis_updates_server::daemon::doctor::is_daemon_running;
use aegis_updates_server::daemon::leave::{describe, leave};
use aegis_updates_server::daemon::systemd_unit::DaemonUnit;

use super::{fail, read};

/// If the default configuration does not exist, every member on this host leaves.
pub async fn run(path: &Path, globals: &Globals) -> Exit {
    let installed = installed_paths();
    let is_for_all = path == Path::new(DEFAULT_PATH) && !path.exists() && !installed.is_empty();
    let paths = if is_for_all {
        installed.clone()
    } else {
        vec![path.to_owned()]
    };
    let Ok(mut nodes) = paths
        .iter()
        .map(|it| Ok((it.as_path(), read(it)?)))
        .collect::<Result<Vec<_>, ()>>()
    else {
        return Exit::Configuration;
    };
    let is_member = |(_, it): &(&Path, Config)| {
        !matches!(Identity::load(&it.node.data_dir, &it.node.name), Ok(None))
    };
    if nodes.iter().any(is_member) {
        nodes.retain(is_member);
    }
    let instructions = || instructions(&nodes, paths == installed);
    if !globals.yes {
        note!("{}", instructions());
        return Exit::Refused;
    }
    if is_for_all && nodes.iter().any(|(_, config)| is_daemon_running(config)) {
        return fail(
            Exit::Refused,
            format!(
                "a daemon is still running, so nothing was changed. {}",
                instructions()
            ),
        );
    }
    let (mut departures, mut exit) = (Vec::new(), Exit::Reached);
    for (path, config) in &nodes {
        match leave(config, path).await {
            Ok(departure) => departures.push(departure),
            Err(message) => exit = fail(Exit::Refused, message),
        }
    }
    if !departures.is_empty() {
        note!("{}", describe(&departures));
        if nodes
            .iter()
            .any(|(_, it)| it.database.manager.unwrap_or(Manager::Own) == Manager::Own)
        {
            note!(
                "warning: the database will not be restarted after a crash unless systemd or PM2 manages it"
            );
        }
    }
    exit
}

fn instructions(nodes: &[(&Path, Config)], is_whole_host: bool) -> String {
    let directories = Vec::from_iter(
        nodes
            .iter()
            .map(|(_, it)| it.node.data_dir.to_string_lossy()),
    );
    let mut text = format!(
        "This deletes {}, including this host's copy of the cluster state. First ",
        directories.join(", ")
    );
    // A cluster on loopback ends with its host, and its last member cannot be removed.
    if !is_whole_host
        || nodes
            .iter()
            .any(|(_, it)| !it.listen.members.ip().is_loopback())
    {
        let removals = Vec::from_iter(
            nodes
                .iter()
                .map(|(_, it)| format!("`aegis-updates cluster remove {}`", it.node.name)),
        );
        text += &format!(
            "run {} on another member, if one remains, and ",
            removals.join(" and ")
        );
    }
    let units = nodes
        .iter()
        .map(|(path, _)| Some(DaemonUnit::for_config(path)?.name()));
    text += &match units.collect::<Option<Vec<_>>>() {
        Some(units) => format!("run `systemctl disable --now {}`", units.join(" ")),
        None => "stop the daemon on this host".to_owned(),
    };
    text + ". Then run this command again with `--yes`."
}

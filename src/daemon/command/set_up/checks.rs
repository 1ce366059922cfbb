//! Checks the host: for warnings before the question, and for failures once the files are written.

use std::collections::{BTreeMap, BTreeSet};

use aegis_updates_cli::Exit;
use aegis_updates_cli::output::term::note;
use aegis_updates_server::adopt::GeneratedConfig;
use aegis_updates_server::config::Config;
use aegis_updates_server::doctor::{
    check_clock, local_peer_warnings, peer_warnings, secret_warnings, warnings,
};

use crate::daemon::command::doctor::{self, Status};
use crate::daemon::command::fail;
use crate::daemon::command::local_daemon::{Daemon, REPEAT};
use crate::daemon::command::login::{self, Mode};

/// Prints each warning of `doctor` once, and returns them. Changes nothing.
pub(crate) async fn warn(
    configs: &[&GeneratedConfig],
    mode: Mode,
) -> Result<BTreeSet<String>, Exit> {
    let mut nodes = BTreeMap::<String, Vec<&str>>::new();
    for generated in configs {
        let config = load(generated)?;
        let mut found = Vec::from_iter(check_clock(&config));
        found.extend(secret_warnings(&config, &generated.path, generated.node.pid).await);
        found.extend(login::missing_login_warning(generated, &config, mode).await);
        found.extend(
            warnings(&config, &generated.path)
                .await
                .into_iter()
                .map(|(_, it)| it),
        );
        for warning in found {
            nodes.entry(warning).or_default().push(&generated.node.name);
        }
    }
    for (warning, names) in &nodes {
        match names.len() < configs.len() {
            true => note!("warning: on {}: {warning}", names.join(", ")),
            false => note!("warning: {warning}"),
        }
    }
    Ok(nodes.into_keys().collect())
}

/// Warns of the nodes that are missing from a `--peers` on a host that has no remote peers, and
/// returns the warnings.
pub(crate) async fn warn_of_local_peers(
    configs: &[GeneratedConfig],
) -> Result<BTreeSet<String>, Exit> {
    let databases = configs.iter().map(|it| Ok((load(it)?, it.node.pid)));
    let databases = databases.collect::<Result<Vec<_>, Exit>>()?;
    let warnings = BTreeSet::from_iter(local_peer_warnings(&databases).await);
    for warning in &warnings {
        note!("warning: {warning}");
    }
    Ok(warnings)
}

pub(crate) fn load(generated: &GeneratedConfig) -> Result<Config, Exit> {
    generated
        .load()
        .map_err(|error| fail(Exit::Configuration, error))
}

/// Runs the checks of `doctor` for the nodes that are not members yet. A problem that the operator
/// has seen as a warning is not reported again.
pub(crate) async fn require_passed(
    daemons: &[Daemon],
    shown: &mut BTreeSet<String>,
) -> Result<(), Exit> {
    let mut failures = String::new();
    for daemon in daemons.iter().filter(|daemon| daemon.cluster.is_none()) {
        for check in doctor::diagnose(&daemon.config, &daemon.path).await.checks {
            let Some(message) = check.message.filter(|it| !shown.contains(it)) else {
                continue;
            };
            if check.status == Status::Fail {
                failures += &format!("{}: {}: {message}\n", daemon.path.display(), check.name);
            } else {
                note!("warning: {message}");
                shown.insert(message);
            }
        }
    }
    if failures.is_empty() {
        return Ok(());
    }
    Err(fail(
        Exit::Configuration,
        format!(
            "these checks failed:\n{failures}{REPEAT}. It keeps these files, so if you change how a database is \
             started, first delete its file"
        ),
    ))
}

/// Warns of nodes that are missing from another node's `--peers`. Only a member can read the
/// arguments on other hosts.
pub(crate) async fn warn_of_peers(daemons: &[Daemon], shown: &BTreeSet<String>) {
    let mut warnings = BTreeSet::new();
    for daemon in daemons {
        warnings.extend(peer_warnings(&daemon.config).await);
    }
    for warning in warnings.difference(shown) {
        note!("warning: {warning}");
    }
}

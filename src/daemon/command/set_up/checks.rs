//! Checks the host: for warnings before the question, and for failures once the files are written.

use std::collections::{BTreeMap, BTreeSet};

use aegis_updates_cli::Exit;
use aegis_updates_cli::output::term::note;
use aegis_updates_server::daemon::adopt::GeneratedConfig;
use aegis_updates_server::daemon::doctor::{check_clock, peer_warnings, warnings};

use crate::daemon::command::doctor::{self, Status};
use crate::daemon::command::fail;
use crate::daemon::command::local_daemon::{Daemon, REPEAT};
use crate::daemon::command::login::{self, Mode};

/// Prints each warning of `doctor` once, and returns them. Changes nothing.
pub async fn warn(configs: &[&GeneratedConfig], mode: Mode) -> Result<BTreeSet<String>, Exit> {
    let mut nodes = BTreeMap::<String, Vec<&str>>::new();
    for generated in configs {
        let config = generated
            .load()
            .map_err(|error| fail(Exit::Configuration, error))?;
        let mut found = Vec::from_iter(check_clock(&config));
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

/// Runs the checks of `doctor` for the nodes that are not members yet. A problem that the operator
/// has seen as a warning is not reported again.
pub async fn require_passed(daemons: &[Daemon], mut shown: BTreeSet<String>) -> Result<(), Exit> {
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
        format!("these checks failed:\n{failures}{REPEAT}"),
    ))
}

/// Warns of nodes that are missing from another node's `--peers`. Only a member can read the others' arguments.
pub async fn warn_of_peers(daemons: &[Daemon]) {
    let mut warnings = BTreeSet::new();
    for daemon in daemons {
        warnings.extend(peer_warnings(&daemon.config).await);
    }
    for warning in warnings {
        note!("warning: {warning}");
    }
}

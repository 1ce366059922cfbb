//! Checks the database's probes, commands and process manager.

use std::path::Path;

use aegis_updates_host_database::{Adapter, http as adapter};
use aegis_updates_host_managers::{DetectedManager, detect_manager};
use aegis_updates_host_os::{excerpts, program_error};

use crate::config::Config;
use crate::config::database::Manager;
use crate::daemon::host;

/// Checks that the programs of hooks and commands exist. They change the database, so none is run.
pub(super) fn check_programs(config: &Config) -> Option<String> {
    let mut problems = match host::adapter(config).as_deref() {
        Ok(Adapter::Http(http)) => http.missing_programs(),
        _ => Vec::new(),
    };
    let mut look_up = |key: &str, argv: &[String]| {
        problems.extend(program_error(argv).map(|why| format!("{key}: {why}")));
    };
    let hooks = &config.hooks;
    look_up("hooks.after_drain", &hooks.after_drain);
    look_up("hooks.stop", &hooks.stop);
    look_up("hooks.after_start", &hooks.after_start);
    look_up("hooks.after_undrain", &hooks.after_undrain);
    look_up("hooks.restore", &hooks.restore);
    for (name, hook) in &hooks.named {
        look_up(&format!("hooks.named.{name}.before"), &hook.before);
        look_up(&format!("hooks.named.{name}.after"), &hook.after);
    }
    if let Some(commands) = &config.database.commands {
        look_up("database.commands.start", &commands.start);
    }
    (!problems.is_empty()).then(|| problems.join("; "))
}

/// Runs every read-only probe on this host's database, or on the one at `remote`. `doctor` has
/// the daemon's credentials and prints only to its caller, so it quotes the output.
pub(super) async fn check_probes(http: &adapter::Http, remote: Option<&str>) -> Option<String> {
    let problems = http.diagnose(remote).await.into_iter();
    let mut problems: Vec<String> = problems.map(|(key, why)| format!("{key}: {why}")).collect();
    let mut outputs = excerpts::list();
    outputs.retain(|output| problems.iter().any(|it| it.contains(&output.source)));
    for output in outputs {
        let text = output.lines.join(" ");
        problems.push(format!("the output of {} was: {text}", output.source));
    }
    (!problems.is_empty()).then(|| problems.join("; "))
}

/// Queries an external process manager the same way as the daemon. The built-in supervisor is
/// skipped, because the daemon starts it.
pub(super) async fn check_process_manager(config: &Config, path: &Path) -> Option<String> {
    config
        .database
        .manager
        .filter(|configured| *configured != Manager::Own)?;
    let manager = match host::process_manager(config, path) {
        Ok(manager) => manager,
        Err(error) => return Some(error.to_string()),
    };
    match manager.find_process().await {
        Err(error) => Some(error.to_string()),
        Ok(Some(_)) => {
            let status = manager.manager_status().await;
            status.drift.or(status.problem)
        }
        Ok(None) => {
            let Some(service) = host::configured_service(&config.database) else {
                return Some("the database is not running".to_owned());
            };
            Some(if manager.manager_status().await.stopped_by_operator {
                let start = service.start_command();
                format!("the database was stopped outside aegis-updates. Start it with `{start}`")
            } else {
                let log = service.log_command();
                format!("the database is not running. Run `{log}` to find the cause")
            })
        }
    }
}

/// Warns of a setting of the service that makes a plan refuse the node.
pub(super) async fn check_service_settings(config: &Config, path: &Path) -> Option<String> {
    host::configured_service(&config.database)?;
    let manager = host::process_manager(config, path).ok()?;
    let obstacle = manager.manager_status().await.obstacle?;
    Some(format!(
        "rolls and restarts will be refused, because {obstacle}"
    ))
}

pub(super) async fn check_kill_timeout(config: &Config, path: &Path) -> Option<String> {
    let service = host::configured_service(&config.database)?;
    service
        .kill_timeout_warning(host::ecosystem(config, path))
        .await
}

pub(super) fn check_manager_supported(pid: u32) -> Option<String> {
    match detect_manager(pid) {
        DetectedManager::Other { program } => Some(format!(
            "the database is managed by `{program}`. Set database.manager = \"command\" and configure database.commands"
        )),
        _ => None,
    }
}

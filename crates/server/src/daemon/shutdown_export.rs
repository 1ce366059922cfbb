//! Connects `database.export_at_shutdown` to the host's `stop_unit` and `stop_export`, and tells
//! `doctor` whether a reboot keeps the secrets.

use std::path::Path;

use aegis_updates_host::secrets::{STOP_TIME_LIMIT, StopUnit};
use aegis_updates_host::{Catalog, secrets};
use aegis_updates_host_os::Launch;
use anyhow::Context as _;
use tokio::time::timeout;

use super::doctor::{Finding, is_daemon_running};
use super::systemd_unit::DaemonUnit;
use super::{data_helper, host, supervisor_commands};
use crate::config::Config;
use crate::config::load::load;

/// The name of the check in `doctor`.
pub const CHECK: &str = "vault";

pub(super) fn unit(config: &Config, path: &Path) -> Option<StopUnit> {
    let prefix =
        supervisor_commands::transient_unit().filter(|_| config.database.exports_at_shutdown())?;
    let (program, path) = (
        std::env::current_exe().ok()?,
        std::path::absolute(path).ok()?,
    );
    let export = vec![
        program.into(),
        "export-secrets".into(),
        "--config".into(),
        path.into(),
    ];
    Some(StopUnit::new(config.node.name.to_string(), prefix, export))
}

/// Whether the configuration asks for an export that a shutdown would not make yet.
pub fn is_pending(config: &Config) -> bool {
    config.database.exports_at_shutdown() && !secrets::has_stop_unit(config.node.name.as_str())
}

/// Runs `aegis-updates export-secrets`.
pub async fn run(path: &Path) -> anyhow::Result<()> {
    // The parser's message quotes the file, which can hold secrets.
    let config = load(path, std::env::vars())
        .ok()
        .context("the configuration is invalid")?;
    let (helper, database) = (data_helper::helper(&config, path), &config.database);
    if !database.exports_at_shutdown() || secrets::is_stop_planned(&helper).await {
        return Ok(());
    }
    let catalog = Catalog {
        adapter: host::adapter(&config)?,
        data_dir: database.data(),
        helper,
    };
    let (install, port) = (database.install(), host::port(&config).unwrap_or_default());
    let exported = timeout(
        STOP_TIME_LIMIT,
        Box::pin(secrets::export_at_stop(&catalog, &install, port)),
    )
    .await;
    Ok(exported.context("the database did not respond in time")??)
}

/// Returns the problem that `check` will report once the daemon runs with this configuration.
pub(super) async fn lasting_problem(config: &Config, path: &Path, pid: u32) -> Option<String> {
    if config.database.exports_at_shutdown() {
        let (adapter, launch) = (host::adapter(config).ok()?, Launch::from_pid(pid)?);
        let data_dir = config.database.data();
        if !adapter
            .as_aegis()
            .ok()?
            .keeps_secrets(&launch, data_dir.as_deref())
            .await
        {
            return None;
        }
    }
    check(config, path, Some(pid), false).await?.problem
}

/// Returns `None` for a database that is not Aegis, is not running, or has no daemon yet to cover it.
pub(super) async fn check(
    config: &Config,
    path: &Path,
    pid: Option<u32>,
    has_login_failed: bool,
) -> Option<Finding> {
    let (adapter, launch, database) = (
        host::adapter(config).ok()?,
        Launch::from_pid(pid?)?,
        &config.database,
    );
    let empties = |remedy: &str| {
        Some(format!(
            "a reboot or `systemctl restart` empties the vault. {remedy}"
        ))
    };
    let problem = if adapter
        .as_aegis()
        .ok()?
        .keeps_secrets(&launch, database.data().as_deref())
        .await
    {
        let is_sealed = !launch.environment.contains_key("AEGIS_VAULT_PASSPHRASE");
        is_sealed.then(|| {
            "the database has no AEGIS_VAULT_PASSPHRASE, so every restart seals the vault"
                .to_owned()
        })
    } else if database.carry_secrets == Some(false) {
        empties("`database.carry_secrets` forbids an export")
    } else if database.export_at_shutdown == Some(false) {
        empties("`database.export_at_shutdown` is off")
    } else if secrets::has_stop_unit(config.node.name.as_str()) {
        // A second attempt would bring the account closer to a lockout.
        if has_login_failed {
            empties("The export cannot log in; fix the login first")
        } else {
            let helper = data_helper::helper(config, path);
            let obstacle = secrets::find_export_obstacle(adapter.as_aegis().ok()?, &helper).await;
            obstacle.map(|it| format!("a reboot or `systemctl restart` loses {it}"))
        }
    } else {
        match DaemonUnit::for_config(path) {
            Some(_) if !is_daemon_running(config) => return None,
            Some(unit) if unit.is_active() => {
                let unit = unit.name();
                empties(&format!(
                    "The export is not active, and needs a daemon that runs as root. Run `systemctl restart {unit}`; \
                     `journalctl -u {unit}` shows any error"
                ))
            }
            _ => empties("The daemon is not a systemd service, so drain the node first"),
        }
    };
    Some(Finding {
        name: CHECK.to_owned(),
        problem,
        is_warning: true,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn aegis_is_exported_unless_the_file_turns_that_off() {
        for (setting, expected) in [
            ("", true),
            ("export_at_shutdown = true", true),
            ("export_at_shutdown = false", false),
            ("carry_secrets = false", false),
            ("adapter = 'http'", false),
        ] {
            let text = format!(
                "[node]\nname = 'db1'\n[database]\naddress = 'http://127.0.0.1:9090'\n\
                 install_path = '/opt/aegis/db'\n{setting}"
            );
            let config: Config = toml::from_str(&text).unwrap();
            assert_eq!(config.database.exports_at_shutdown(), expected, "{setting}");
        }
    }
}

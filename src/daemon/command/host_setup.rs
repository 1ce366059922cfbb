//! Runs `adopt` and `doctor`, which prepare a host before it joins a cluster, and prints their
//! results.

use std::path::Path;

use aegis_updates_cli::output::term;
use aegis_updates_cli::output::term::note;
use aegis_updates_cli::{Exit, Format, Globals, output};
use aegis_updates_server::config::{Config, DEFAULT_PATH};
use aegis_updates_server::daemon::adopt::{self, AdoptOptions, GeneratedConfig};
use aegis_updates_server::daemon::doctor;
use aegis_updates_server::daemon::systemd_unit::DaemonUnit;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::login::{self, Mode};
use super::{fail, read};

/// Runs `adopt`, which writes a configuration for each database that is running on this host, and
/// sets up its login.
pub async fn adopt(options: &AdoptOptions, globals: &Globals) -> Exit {
    let configs = match adopt::adopt(options) {
        Ok(configs) => configs,
        Err(message) => return fail(Exit::Refused, message),
    };
    let paths: Vec<_> = configs.iter().map(|config| config.path.clone()).collect();
    let print_result = |changed: bool| {
        output::print_for_programs(
            globals.output,
            &json!({ "changed": changed, "configs": paths }),
        )
    };
    let (adopted, configs): (Vec<_>, Vec<_>) = configs
        .into_iter()
        .partition(|config| config.is_adopted(options));
    let summaries = configs.iter().flat_map(|config| &config.summary);
    summaries.for_each(|line| note!("{line}"));
    if let Some(existing) = configs.iter().find(|config| config.path.exists()) {
        term::verbatim(existing.config.trim_end());
        let message = format!(
            "{} already exists and was not overwritten; the generated configuration is printed above",
            existing.path.display()
        );
        return fail(Exit::Refused, message);
    }
    for config in &configs {
        if let Err(exit) = write(config) {
            return exit;
        }
    }
    let mut changed = !configs.is_empty();
    for (group, is_new) in [(&configs, true), (&adopted, false)] {
        for config in group {
            changed |= login::set_up(config, Mode::select(globals, is_new)).await;
        }
    }
    if !changed {
        note!("no change: already adopted");
    }
    print_result(changed);
    if configs.is_empty() {
        return Exit::Reached;
    }
    note!("The database was not changed and is still running.");
    match &configs[..] {
        [only] => {
            let config_flag = config_flag(&only.path);
            note!(
                "Next, run `aegis-updates doctor{config_flag}`. Then run `aegis-updates cluster init{config_flag}` on the \
                 first host, or `aegis-updates cluster join{config_flag} --join-token-file FILE` on the others."
            );
        }
        several => note!(
            "Next, to form a cluster of these nodes, run:\n\n{}",
            cluster_commands(several).join("\n")
        ),
    }
    Exit::Reached
}

/// Writes a configuration, and the drop-in that lets the daemon's unit manage this database.
fn write(generated: &GeneratedConfig) -> Result<(), Exit> {
    let storage_error = |error: aegis_updates_host::storage::files::Error| {
        fail(Exit::Storage, format!("{error}: {}", error.source))
    };
    generated.write().map_err(storage_error)?;
    note!("Wrote {}.", generated.path.display());
    if let Some(unit) = DaemonUnit::for_config(&generated.path) {
        let config = read(&generated.path).map_err(|()| Exit::Configuration)?;
        if let Some(drop_in) = unit.write_drop_in(&config).map_err(storage_error)? {
            note!(
                "Wrote {}, which gives the daemon access to this database.",
                drop_in.display()
            );
        }
    }
    Ok(())
}

/// Returns the shell commands that check the nodes of this host and form a cluster of them.
fn cluster_commands(configs: &[GeneratedConfig]) -> Vec<String> {
    let checks = configs
        .iter()
        .map(|config| format!("aegis-updates doctor{}", config_flag(&config.path)));
    let mut commands: Vec<String> = checks.collect();
    commands.push("umask 077".to_owned());
    for (index, config) in configs.iter().enumerate() {
        let config_flag = config_flag(&config.path);
        if index == 0 {
            let socket = config.control_socket.as_deref().unwrap_or_default();
            commands.push(format!("export AEGIS_UPDATES_CONTROL_SOCKET={socket}"));
            commands.push(format!(
                "aegis-updates cluster init{config_flag} --save-token admin.token"
            ));
        } else {
            commands.push(
                "until (umask 077; aegis-updates cluster join-token > join.token); do sleep 1; done".to_owned(),
            );
            commands.push(format!(
                "aegis-updates cluster join{config_flag} --join-token-file join.token"
            ));
        }
        let background = if DaemonUnit::for_config(&config.path).is_some() {
            ""
        } else {
            " &"
        };
        commands.push(start_command(&config.path, "enable --now") + background);
    }
    commands.push("aegis-updates status".to_owned());
    commands
}

/// Returns the command to suggest for starting the daemon: `systemctl` for a packaged installation,
/// and otherwise `serve`.
pub fn start_command(config: &Path, systemctl_verb: &str) -> String {
    match DaemonUnit::for_config(config) {
        Some(unit) => format!("systemctl {systemctl_verb} {}", unit.name()),
        None => format!("aegis-updates serve{}", config_flag(config)),
    }
}

/// Returns the `--config` argument for a suggested command, or an empty string for the default
/// path.
fn config_flag(config: &Path) -> String {
    if config == Path::new(DEFAULT_PATH) {
        String::new()
    } else {
        format!(" --config {}", config.display())
    }
}

/// The result of `doctor`.
#[derive(Serialize, Deserialize)]
struct Diagnosis {
    checks: Vec<Check>,
}

#[derive(Serialize, Deserialize)]
struct Check {
    name: String,
    status: Status,
    message: Option<String>,
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Status {
    Ok,
    Warn,
    Fail,
}

/// Runs `doctor`, which checks this host's setup and prints one line per check.
pub async fn doctor(path: &Path, format: Format) -> Exit {
    let Ok(config) = read(path) else {
        return Exit::Configuration;
    };
    let diagnosis = diagnose(&config, path).await;
    output::print_for_programs(format, &diagnosis);
    for Check {
        name,
        status,
        message,
    } in &diagnosis.checks
    {
        let message = message.as_deref().unwrap_or_default();
        term::data(&match status {
            Status::Ok => format!("ok   {name}"),
            Status::Warn => format!("warn {name}: {message}"),
            Status::Fail => format!("FAIL {name}: {message}"),
        });
    }
    if diagnosis
        .checks
        .iter()
        .any(|check| check.status == Status::Fail)
    {
        Exit::Configuration
    } else {
        Exit::Reached
    }
}

async fn diagnose(config: &Config, path: &Path) -> Diagnosis {
    // If the daemon runs under its unit, or will, check the host as the daemon sees it.
    let unit = DaemonUnit::for_config(path).filter(|_| !doctor::is_in_daemon_sandbox());
    if let Some(unit) = unit.filter(|unit| unit.is_active() || !doctor::is_daemon_running(config)) {
        match diagnose_in_sandbox(&unit, path) {
            Some(diagnosis) => return diagnosis,
            None => note!(
                "warning: could not run in the sandbox of {}.service, so the daemon may have less access than shown here",
                unit.name()
            ),
        }
    }
    let findings = doctor::run_checks(config, path)
        .await
        .into_iter()
        .map(|finding| Check {
            name: finding.name,
            status: finding
                .problem
                .as_ref()
                .map_or(Status::Ok, |_| Status::Fail),
            message: finding.problem,
        });
    let warnings = doctor::warnings(config)
        .await
        .into_iter()
        .map(|(name, warning)| Check {
            name: name.to_owned(),
            status: Status::Warn,
            message: Some(warning),
        });
    Diagnosis {
        checks: findings.chain(warnings).collect(),
    }
}

/// Runs `doctor` again in the unit's sandbox. Returns `None` if it could not start there.
fn diagnose_in_sandbox(unit: &DaemonUnit, path: &Path) -> Option<Diagnosis> {
    let mut command = unit.sandboxed_command().ok()?;
    command.arg(format!(
        "--unit=aegis-updates-doctor-{}",
        std::process::id()
    ));
    command
        .arg(std::env::current_exe().ok()?)
        .args(["doctor", "--output", "json", "--config"])
        .arg(path);
    serde_json::from_slice(&command.output().ok()?.stdout).ok()
}

//! Runs `doctor`, in the daemon's sandbox if it has one, and prints the results.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use aegis_updates_cli::output::term::{self, note};
use aegis_updates_cli::{Exit, Format, output};
use aegis_updates_host_os::shell_quote;
use aegis_updates_server::adopt::installed_paths;
use aegis_updates_server::config::{Config, DEFAULT_PATH};
use aegis_updates_server::{DaemonUnit, EXPORT_CHECK, doctor};
use serde::{Deserialize, Serialize};

use super::host_setup::start_command;
use super::read;

/// The result of `doctor`.
#[derive(Serialize, Deserialize)]
pub(crate) struct Diagnosis {
    pub checks: Vec<Check>,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Check {
    pub name: String,
    pub status: Status,
    pub message: Option<String>,
    /// The configuration of the daemon that was checked.
    #[serde(default)]
    pub config: PathBuf,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Status {
    Ok,
    Warn,
    Fail,
}

/// Runs `doctor`, which checks this host's setup and prints each problem once. If the default
/// configuration does not exist, it checks each of the host's daemons.
pub(crate) async fn doctor(path: &Path, format: Format) -> Exit {
    let mut others = installed_paths();
    others.retain(|other| path == Path::new(DEFAULT_PATH) && other != path);
    let paths = match path.exists() || others.is_empty() {
        true => vec![path.to_owned()],
        false => std::mem::take(&mut others),
    };
    let (mut checks, mut exit) = (Vec::new(), Exit::Reached);
    for file in &paths {
        let Ok(config) = read(file) else {
            exit = Exit::Configuration;
            continue;
        };
        checks.extend(diagnose(&config, file).await.checks);
    }
    report(&checks, paths.len())
        .iter()
        .for_each(|line| term::data(line));
    for other in others {
        note!(
            "This host has another daemon. To check it, run `aegis-updates doctor --config {}`",
            shell_quote(&other.to_string_lossy())
        );
    }
    if checks.iter().any(|check| check.status == Status::Fail) {
        exit = Exit::Configuration;
    }
    if !checks.is_empty() {
        output::print_for_programs(format, &Diagnosis { checks });
    }
    exit
}

/// Names a check's daemons unless it concerns all of them. Passed checks are only counted.
fn report(checks: &[Check], daemons: usize) -> Vec<String> {
    let mut groups = BTreeMap::<_, Vec<_>>::new();
    for check in checks {
        let message = match (&check.message, check.name.as_str()) {
            (Some(message), _) => message,
            (None, EXPORT_CHECK) => "a reboot keeps the secrets",
            (None, _) => continue,
        };
        let daemon = check
            .config
            .file_stem()
            .unwrap_or_default()
            .to_string_lossy();
        groups
            .entry((check.status, &check.name, message))
            .or_default()
            .push(daemon);
    }
    let passed = checks.iter().filter(|it| it.status == Status::Ok).count();
    let mut lines = Vec::from_iter(
        (passed > 0).then(|| format!("ok   {passed} of {} checks passed", checks.len())),
    );
    for ((status, name, message), names) in groups {
        let label = match status {
            Status::Ok => "ok  ",
            Status::Warn => "warn",
            Status::Fail => "FAIL",
        };
        lines.push(match names.len() < daemons {
            true => format!("{label} {name}: on {}: {message}", names.join(", ")),
            false => format!("{label} {name}: {message}"),
        });
    }
    lines
}

pub(crate) async fn diagnose(config: &Config, path: &Path) -> Diagnosis {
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
    let start = start_command(path, "start");
    let findings = doctor::run_checks(config, path, &start)
        .await
        .into_iter()
        .map(|finding| Check {
            name: finding.name,
            status: match &finding.problem {
                None => Status::Ok,
                Some(_) if finding.is_warning => Status::Warn,
                Some(_) => Status::Fail,
            },
            message: finding.problem,
            config: path.to_owned(),
        });
    let warnings = doctor::warnings(config, path)
        .await
        .into_iter()
        .map(|(name, warning)| Check {
            name: name.to_owned(),
            status: Status::Warn,
            message: Some(warning),
            config: path.to_owned(),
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

//! Detects which process manager runs a database, from the process's ancestors and its control
//! group.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use aegis_updates_host_os::{Install, proc, user_of_process};

use super::pm2;
use super::systemd::{started_process, unit_of};

/// Process managers without a dedicated backend, by the program name in their command line.
const OTHER_MANAGERS: [&str; 8] = [
    "supervisord",
    "runsv",
    "s6-supervise",
    "circusd",
    "monit",
    "nodemon",
    "forever",
    "containerd-shim",
];

/// The process manager that would restart a running database.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DetectedManager {
    /// The built-in supervisor (`run-database`).
    Builtin,
    Systemd {
        unit: String,
    },
    Pm2 {
        name: String,
        home: PathBuf,
    },
    /// A manager that can only be controlled through configured commands.
    Other {
        program: String,
    },
    /// Nothing would restart the database.
    Unmanaged,
    /// The database is in the control group of a unit that does not appear to have started it, such
    /// as `cron.service`. It is treated as unmanaged.
    InsideUnit {
        unit: String,
    },
}

impl DetectedManager {
    /// Whether an external manager with a dedicated backend runs the database.
    pub fn is_service(&self) -> bool {
        matches!(self, Self::Systemd { .. } | Self::Pm2 { .. })
    }

    /// Returns a name for messages, such as `systemd (aegis.service)`, if `is_service` is true.
    pub fn service_name(&self) -> Option<String> {
        match self {
            Self::Systemd { unit } => Some(format!("systemd ({unit})")),
            Self::Pm2 { name, .. } => Some(format!("PM2 ({name})")),
            _ => None,
        }
    }
}

/// Returns the nearest ancestor of `pid` that is a process manager, or else its systemd unit.
/// Blocking.
pub fn detect_manager(pid: u32) -> DetectedManager {
    for parent in proc::ancestors(pid).take_while(|parent| *parent > 1) {
        let command_line = proc::command_line(parent).unwrap_or_default();
        if command_line.iter().any(|word| word == "run-database") {
            return DetectedManager::Builtin;
        }
        if pm2::is_pm2(parent) {
            return identify_pm2(pid, parent, &command_line);
        }
        // The program's name is the first word, or the second if an interpreter runs it.
        let names = command_line
            .iter()
            .take(2)
            .filter_map(|word| word.rsplit('/').next());
        let names: Vec<&str> = names.collect();
        if let Some(program) = OTHER_MANAGERS.iter().find(|other| names.contains(other)) {
            let program = (*program).to_owned();
            return DetectedManager::Other { program };
        }
    }
    let group = proc::control_group(pid).unwrap_or_default();
    if is_user_unit(&group) {
        let program = format!("systemd --user ({})", unit_of(&group).unwrap_or_default());
        return DetectedManager::Other { program };
    }
    match unit_of(&group) {
        Some(unit) if started_process(&unit, pid) => DetectedManager::Systemd { unit },
        Some(unit) if !unit.starts_with("user@") => DetectedManager::InsideUnit { unit },
        _ => DetectedManager::Unmanaged,
    }
}

/// Returns the process that runs the installed binary and listens on `port`. Blocking.
pub(crate) fn serving_process(install: &Install, port: u16) -> Option<u32> {
    let pid = proc::listening(port).ok()?.pid?;
    proc::is_executing(pid, &install.executable_paths()).then_some(pid)
}

/// Explains that the database runs as `pid` under `actual`, and not under the configured manager.
pub(crate) fn describe_move(pid: u32, actual: &DetectedManager) -> String {
    let advice = match actual {
        DetectedManager::Systemd { unit } => {
            format!("under {unit}. Set database.manager = \"systemd\" and database.unit = \"{unit}\", then restart the daemon")
        }
        DetectedManager::Pm2 { name, home } => {
            format!("under PM2. Set database.manager = \"pm2\", database.unit = \"{name}\" and database.pm2_home = \"{}\", then restart the daemon", home.display())
        }
        _ => "outside the configured service. Stop that process before you start the service, or correct database.manager".to_owned(),
    };
    format!("the database runs as process {pid} {advice}")
}

/// Reads the PM2 process name and `PM2_HOME` from the environment of `pid`.
///
/// The PM2 daemon's process title also has the home, but Node.js truncates a long title, so it is
/// only a fallback. A process can claim any home, so that of another user's PM2 is rejected.
fn identify_pm2(pid: u32, daemon: u32, title: &[String]) -> DetectedManager {
    let title = title.first().map_or("", String::as_str);
    let home_in_title = title
        .rsplit_once('(')
        .and_then(|(_, home)| home.split(')').next());
    let variables = proc::environment(pid).unwrap_or_default();
    let home = variables.get("PM2_HOME").map(String::as_str);
    let user = user_of_process(daemon).map(|owner| owner.user);
    let is_plausible = |home: &&str| {
        let pid_file = Path::new(home).join("pm2.pid").symlink_metadata();
        !pid_file.is_ok_and(|file| Some(file.uid()) != user)
    };
    let Some(home) = home.into_iter().chain(home_in_title).find(is_plausible) else {
        let program = "PM2 with an unknown home".to_owned();
        return DetectedManager::Other { program };
    };
    DetectedManager::Pm2 {
        name: variables.get("name").cloned().unwrap_or_default(),
        home: PathBuf::from(home),
    }
}

/// Returns whether PM2 restarts process `pid` when a file changes. PM2 passes each of an
/// application's settings to it as an environment variable.
pub fn is_watched_by_pm2(pid: u32) -> bool {
    let variables = proc::environment(pid).unwrap_or_default();
    variables.contains_key("pm_id") && variables.get("watch").is_some_and(|watch| watch != "false")
}

/// Whether the control group is a service of a `systemd --user` instance.
fn is_user_unit(group: &str) -> bool {
    let unit = unit_of(group);
    group.contains("/user@") && unit.is_some_and(|unit| !unit.starts_with("user@"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unit_name_comes_from_the_control_group() {
        let unit = |group| unit_of(group);
        assert_eq!(
            unit("/system.slice/aegis.service").as_deref(),
            Some("aegis.service")
        );
        assert_eq!(unit("/user.slice/user-1.slice/session-2.scope"), None);
        assert!(is_user_unit(
            "/user.slice/user@1000.service/app.slice/db.service"
        ));
        assert!(!is_user_unit("/user.slice/user@1000.service/app.slice"));
    }
}

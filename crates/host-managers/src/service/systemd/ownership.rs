//! Decides whether a systemd unit started a process, or competes with it.
//!
//! A database that an operator started from a login shell or a cron job is also inside a unit, but
//! restarting that unit would not restart the database.

use std::path::Path;
use std::process::Command;

use aegis_updates_host_os::{launch_argument, proc, resolve_install_path};

use super::Properties;
use super::drift::{command_line, read_script, words};

/// Units that run unrelated commands, by the part of the name before `.` or `@`.
const COMMAND_RUNNERS: [&str; 11] = [
    "atd",
    "cloud-final",
    "cloud-init",
    "cron",
    "crond",
    "getty",
    "rc-local",
    "serial-getty",
    "ssh",
    "sshd",
    "user",
];
/// A process that starts within this time of its unit counts as started by it.
const STARTUP_WINDOW_MS: u64 = 60_000;

/// Returns the innermost service in a control group path, such as `aegis.service` in
/// `/system.slice/aegis.service`.
pub fn unit_of(group: &str) -> Option<String> {
    let unit = group.rsplit('/').find(|part| part.ends_with(".service"))?;
    Some(unit.to_owned())
}

/// Returns whether process `pid` is in the control group of `unit`.
pub(crate) fn is_in_unit(pid: u32, unit: &str) -> bool {
    proc::control_group(pid).is_some_and(|group| unit_of(&group).as_deref() == Some(unit))
}

/// Returns whether `unit` started process `pid`, which is in its control group. Blocking.
pub(crate) fn started_process(unit: &str, pid: u32) -> bool {
    let name = unit.split(['.', '@']).next().unwrap_or(unit);
    if COMMAND_RUNNERS.contains(&name) {
        return false;
    }
    let wanted = "MainPID,InactiveExitTimestampMonotonic";
    let Ok(output) = Command::new("systemctl")
        .args(["show", "--property", wanted, unit])
        .output()
    else {
        return false;
    };
    let properties = Properties::parse(&String::from_utf8_lossy(&output.stdout));
    let unit_started_us = properties
        .get("InactiveExitTimestampMonotonic")
        .parse::<u64>();
    let start_times = unit_started_us.ok().zip(proc::start_ms(pid));
    let started_with_unit = start_times
        .is_some_and(|(unit_us, process_ms)| process_ms < unit_us / 1_000 + STARTUP_WINDOW_MS);
    let Some(main) = properties.main_pid() else {
        // A script may have put the database in the background and exited, as with `Type=oneshot`.
        return started_with_unit;
    };
    // A wrapper can start the database again much later, in the same session. A terminal
    // multiplexer gives each of its commands a new one.
    let is_wrapped = proc::ancestors(pid).any(|parent| parent == main)
        && (started_with_unit || proc::session(pid) == proc::session(main));
    pid == main || is_wrapped
}

/// Returns an enabled unit that is not running, and would start the same database as the process
/// `pid`, which listens on `port`. It takes the port as soon as that process stops. Blocking.
///
/// `port_flags` are the flags that set the database's port.
pub(crate) fn find_rival(pid: u32, port: u16, port_flags: &[&str]) -> Option<String> {
    let binary = proc::executable_path(pid)?;
    let wanted = "Id,UnitFileState,SubState,MainPID,ExecStart";
    let mut command = Command::new("systemctl");
    command.args(["show", "--all", "--property", wanted, "*.service"]);
    let output = command.output().ok()?;
    let output = String::from_utf8_lossy(&output.stdout);
    let mut units = output.split("\n\n").map(Properties::parse);
    let rival = units.find(|unit| {
        would_start(unit, &binary, port, port_flags) && !serves_other_port(unit, port)
    });
    Some(rival?.get("Id").to_owned())
}

/// Whether systemd starts the unit at boot or keeps retrying it, and the unit or its script names
/// `binary` with no other port.
fn would_start(unit: &Properties, binary: &Path, port: u16, port_flags: &[&str]) -> bool {
    if unit.get("UnitFileState") != "enabled" && !unit.get("SubState").starts_with("auto-restart") {
        return false;
    }
    let mut words = words(command_line(unit).unwrap_or_default());
    let scripts = Vec::from_iter(words.iter().filter_map(|it| read_script(Path::new(it))));
    words.extend(
        scripts
            .iter()
            .flat_map(|it| it.lines())
            .flat_map(self::words),
    );
    let is_binary =
        |word: &String| word.starts_with('/') && resolve_install_path(Path::new(word)) == binary;
    let named_port = launch_argument(&words, port_flags).and_then(|it| it.parse::<u16>().ok());
    words.iter().any(is_binary) && named_port.is_none_or(|it| it == port)
}

/// A unit whose port is in a variable may be that of another node.
fn serves_other_port(unit: &Properties, port: u16) -> bool {
    let processes = proc::process_trees(&Vec::from_iter(unit.main_pid()));
    let mut processes = processes.into_iter().flatten();
    processes.any(|pid| proc::listens_elsewhere(pid, port).is_some())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_enabled_unit_of_the_same_database_is_a_rival() {
        let script = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&script, "#!/bin/sh\nexec /opt/db --port 1\n").unwrap();
        for (state, command, expected) in [
            ("UnitFileState=enabled", "/opt/db --port 1", true),
            ("SubState=auto-restart", "/bin/nice /opt/db $OPTIONS", true),
            (
                "UnitFileState=enabled",
                script.path().to_str().unwrap(),
                true,
            ),
            ("UnitFileState=enabled", "/opt/db --port 2", false),
            ("UnitFileState=enabled", "/opt/other --port 1", false),
            ("UnitFileState=disabled", "/opt/db --port 1", false),
        ] {
            let shown = format!("{state}\nExecStart={{ argv[]={command} ; ignore_errors=no }}");
            let unit = Properties::parse(&shown);
            assert_eq!(
                would_start(&unit, Path::new("/opt/db"), 1, &["--port"]),
                expected,
                "{shown}"
            );
        }
    }
}

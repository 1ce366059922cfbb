//! Decides whether a systemd unit started a process that is in its control group.
//!
//! A database that an operator started from a login shell or a cron job is also inside a unit, but
//! restarting that unit would not restart the database.

use std::process::Command;

use super::Properties;
use crate::process::proc;

/// Programs that only set up another program and run it.
pub(crate) const WRAPPERS: [&str; 19] = [
    "ash", "bash", "chrt", "dash", "env", "flock", "ionice", "ksh", "nice", "nohup", "numactl",
    "prlimit", "runuser", "setpriv", "sh", "su", "sudo", "taskset", "zsh",
];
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
pub fn started_process(unit: &str, pid: u32) -> bool {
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
    if let Some(main) = properties.main_pid() {
        return runs_through_wrappers(main, pid);
    }
    // A script may have put the database in the background and exited, as with `Type=oneshot`.
    let unit_started_us = properties
        .get("InactiveExitTimestampMonotonic")
        .parse::<u64>();
    let start_times = unit_started_us.ok().zip(proc::start_ms(pid));
    start_times
        .is_some_and(|(unit_us, process_ms)| process_ms < unit_us / 1_000 + STARTUP_WINDOW_MS)
}

/// Returns whether `pid` is `main`, or descends from it with only wrappers in between.
fn runs_through_wrappers(main: u32, pid: u32) -> bool {
    let is_wrapper = |pid: &u32| {
        let program = proc::executable_path(*pid).unwrap_or_default();
        WRAPPERS.iter().any(|name| program.ends_with(name))
    };
    pid == main
        || proc::ancestors(pid).find(|parent| *parent == main || !is_wrapper(parent)) == Some(main)
}

//! Builds the commands that start the built-in supervisor (`run-database`), the process that runs
//! and restarts the database, so that it outlives the daemon.
//!
//! The supervisor must survive however the daemon is stopped: systemd kills the daemon's control
//! group, PM2 kills its process tree, or the kernel runs out of memory.

use std::ffi::OsString;
use std::path::Path;

use aegis_updates_host::files;
use aegis_updates_host::files::io_context;
use aegis_updates_host::process::proc;

/// Returns the commands to try in order: a transient systemd unit if possible, then a detached
/// process.
pub fn candidates(config_path: &Path) -> Result<Vec<Vec<OsString>>, files::Error> {
    let program = std::env::current_exe().map_err(io_context(
        "find this program in",
        Path::new("/proc/self/exe"),
    ))?;
    let supervisor_command: [OsString; 4] = [
        program.into(),
        "run-database".into(),
        "--config".into(),
        config_path.into(),
    ];
    let mut detached = supervisor_command.to_vec();
    detached.push("--detach".into());
    let unit = transient_unit().map(|args| unit_command(args, &supervisor_command));
    Ok(unit.into_iter().chain([detached]).collect())
}

/// Whether the daemon runs as a systemd service and is root, so that it can create another unit.
fn can_create_unit() -> bool {
    let group = proc::control_group(std::process::id()).unwrap_or_default();
    let is_service = group
        .rsplit('/')
        .next()
        .is_some_and(|unit| unit.ends_with(".service"));
    let has_systemd = Path::new("/run/systemd/system").is_dir();
    is_service && has_systemd && rustix::process::geteuid().is_root()
}

/// Returns the `systemd-run` prefix that runs a command outside the daemon's sandbox, or `None`
/// unless the daemon is a systemd service that runs as root. It creates a service unit, because a
/// scope unit would inherit the sandbox.
pub fn transient_unit() -> Option<Vec<OsString>> {
    if !can_create_unit() {
        return None;
    }
    let mut args = ["systemd-run", "--quiet", "--collect"]
        .map(OsString::from)
        .to_vec();
    // Only names are passed, so that no value appears in the process list.
    let variables = std::env::vars_os().map(|(name, _)| name);
    let daemon_variables =
        variables.filter(|name| name.to_string_lossy().starts_with("AEGIS_UPDATES_"));
    args.extend(daemon_variables.map(|name| {
        let mut arg = OsString::from("--setenv=");
        arg.push(name);
        arg
    }));
    Some(args)
}

/// Completes the `systemd-run` command for the supervisor. With `KillMode=process`, stopping the
/// unit stops only the supervisor and leaves the database running.
fn unit_command(mut args: Vec<OsString>, supervisor_command: &[OsString]) -> Vec<OsString> {
    // The daemon's PID and start time make the unit's name unique.
    let pid = std::process::id();
    let start_time = proc::start_ticks(pid).unwrap_or_default();
    args.push(format!("--unit=aegis-updates-database-{pid}-{start_time}").into());
    let properties = [
        "KillMode=process",
        "TasksMax=infinity",
        "LimitNOFILE=infinity",
    ];
    args.extend(properties.map(|property| format!("--property={property}").into()));
    args.extend_from_slice(supervisor_command);
    args
}

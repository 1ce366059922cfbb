//! Builds the commands that start the built-in supervisor (`run-database`), the process that runs
//! and restarts the database, so that it outlives the daemon.
//!
//! The supervisor must survive however the daemon is stopped: systemd kills the daemon's control
//! group, PM2 kills its process tree, or the kernel runs out of memory.

use std::ffi::OsString;
use std::io;
use std::path::Path;
use std::sync::OnceLock;

use aegis_updates_host_os::files::io_context;
use aegis_updates_host_os::{files, proc};

use super::unit_environment;

/// Returns the commands to try in order: a transient systemd unit if possible, then a detached
/// process.
pub(crate) fn candidates(config_path: &Path) -> Result<Vec<Vec<OsString>>, files::Error> {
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
pub(crate) fn transient_unit() -> Option<Vec<OsString>> {
    static PREFIX: OnceLock<io::Result<Vec<OsString>>> = OnceLock::new();
    if !can_create_unit() {
        return None;
    }
    match PREFIX.get_or_init(|| unit_prefix(std::env::vars())) {
        Ok(prefix) => Some(prefix.clone()),
        Err(error) => {
            tracing::error!(%error, "failed to store the environment for transient units");
            None
        }
    }
}

/// Builds a `systemd-run` prefix that passes on the daemon's configuration variables.
fn unit_prefix(variables: impl Iterator<Item = (String, String)>) -> io::Result<Vec<OsString>> {
    let mut args = ["systemd-run", "--quiet", "--collect"]
        .map(OsString::from)
        .to_vec();
    let variables: Vec<_> = variables
        .filter(|(name, _)| name.starts_with("AEGIS_UPDATES_"))
        .collect();
    if !variables.is_empty() {
        let setting = unit_environment::file_setting(&variables)?;
        args.push(format!("--property={setting}").into());
    }
    Ok(args)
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn transient_unit_gets_variables_only_through_a_file() {
        let variables =
            ["AEGIS_UPDATES_TOKEN", "OTHER"].map(|name| (name.to_owned(), "horse".to_owned()));
        let args = unit_prefix(variables.into_iter()).unwrap();
        assert_eq!(args.len(), 4, "{args:?}");
        let property = args[3].to_str().unwrap();
        let path = property.strip_prefix("--property=EnvironmentFile=");
        let text = std::fs::read_to_string(path.unwrap()).unwrap();
        assert_eq!(text, "AEGIS_UPDATES_TOKEN=\"horse\"\n");
    }
}

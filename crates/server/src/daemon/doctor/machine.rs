//! Checks the host's files, disk, sandbox, address and clock.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use aegis_updates_host_database::aegis::AEGIS_PORT_FLAGS;
use aegis_updates_host_managers::check_no_rival_unit;
use aegis_updates_host_managers::systemd::unit_of;
use aegis_updates_host_os::{Install, files, free_space, proc, shell_quote};
use aegis_updates_host_release::{release_dirs, require_writable};
use rustix::fs::StatVfsMountFlags;

use crate::config::check::host_is_local;
use crate::config::database::Manager;
use crate::config::{Config, Listen};
use crate::daemon::data_directory::DataDirectory;
use crate::daemon::host;
use crate::daemon::systemd_unit::DaemonUnit;

/// The minimum free space for the Raft log, releases and backups.
const FREE_BYTES_MIN: u64 = 1 << 30;

/// Runs the checks for problems that can arise while the daemon is running and that health samples
/// do not show.
pub(super) fn run_host_checks(
    config: &Config,
    path: &Path,
    mut report: impl FnMut(&str, Option<String>),
) {
    report("configuration permissions", check_config_permissions(path));
    report(&member_address_label(config), check_member_address(config));
    if let Some(unit) = DaemonUnit::for_config(path).filter(|_| is_in_daemon_sandbox()) {
        report("sandbox", check_sandbox(config, &unit));
    }
    report("binary", check_binary_not_shared(config));
    let dirs = DataDirectory::of(config);
    let installed = config.database.install();
    let install_dir = files::parent(installed.swap_path());
    report(
        &format!("install directory {}", install_dir.display()),
        check_writable(install_dir).or_else(|| check_release_link(&installed)),
    );
    report(
        &format!("disk space in {}", dirs.data_dir.display()),
        check_disk_space(&dirs.data_dir),
    );
    report("clock", check_clock(config));
    if let Some(problem) = check_rival_unit(config) {
        report("competing unit", Some(problem));
    }
}

/// Members that reach each other only on loopback are on one machine, and share its clock.
fn needs_synchronized_clock(listen: &Listen) -> bool {
    !listen.members.ip().is_loopback() || listen.members_advertised.is_some()
}

/// Returns whether this process is the daemon under its unit, or a `doctor` in the same sandbox.
pub fn is_in_daemon_sandbox() -> bool {
    let group = proc::control_group(std::process::id()).unwrap_or_default();
    unit_of(&group).is_some_and(|unit| unit.starts_with("aegis-updates"))
}

/// Checks that the unit's sandbox lets the daemon reach the directories that it needs.
fn check_sandbox(config: &Config, unit: &DaemonUnit) -> Option<String> {
    let database = &config.database;
    let install_dir = files::parent(database.install().swap_path()).to_owned();
    let data_dir = config
        .node
        .data_dir
        .ancestors()
        .find(|path| path.exists())
        .map(Path::to_owned);
    let mut written = [Some(install_dir), data_dir, database.data()]
        .into_iter()
        .flatten();
    let unwritable = written.find(|directory| require_writable(directory).is_err());
    let hidden = database.pm2_home.clone().filter(|home| !home.exists());
    let (directory, name) = (unwritable.or(hidden)?, unit.name());
    let command = unit.fix_command(config)?;
    Some(format!(
        "the sandbox of {name}.service blocks access to {}. Run `{command}`",
        directory.display()
    ))
}

/// A unit can be enabled after the built-in supervisor has adopted the database.
fn check_rival_unit(config: &Config) -> Option<String> {
    let is_supervised = config.database.manager.is_none_or(|it| it == Manager::Own);
    let port = host::port(config).filter(|_| is_supervised)?;
    let pid = proc::find_database(&config.database.install(), port)?;
    check_no_rival_unit(pid, port, &AEGIS_PORT_FLAGS)
}

fn check_binary_not_shared(config: &Config) -> Option<String> {
    let install = config.database.install();
    // Several nodes may have the shared path, which a bind mount gives even to a private copy.
    let own = install.program().canonicalize().ok();
    let pid = proc::find_database(&install, host::port(config)?).filter(|pid| {
        config.database.shared_path.is_none() || proc::executable_path(*pid) == own
    })?;
    let other = *proc::others_running_same_binary(pid).first()?;
    Some(format!(
        "the database shares {} with process {other}, so an update would change both. Run `aegis-updates adopt` for \
         the commands that give each node its own binary",
        config.database.install_path.display()
    ))
}

/// If releases are installed as directories behind a symlink, checks that link's layout.
fn check_release_link(installed: &Install) -> Option<String> {
    installed.link()?;
    let root = release_dirs::root(installed);
    root.err().map(|error| error.to_string())
}

/// Checks that other users cannot modify the configuration, which specifies commands that run with
/// the daemon's privileges.
fn check_config_permissions(path: &Path) -> Option<String> {
    let file = std::fs::metadata(path).ok()?;
    let (owner, mode) = (file.uid(), file.mode());
    let is_trusted_owner = owner == 0 || owner == rustix::process::geteuid().as_raw();
    // 0o022 is write permission for the group and for others.
    (mode & 0o022 != 0 || !is_trusted_owner).then(|| {
        let path = shell_quote(&path.to_string_lossy());
        format!("other users can modify {path}, which specifies commands that the daemon runs. Run `chown root {path}; chmod go-w {path}`")
    })
}

/// Returns the label of the member address check.
fn member_address_label(config: &Config) -> String {
    let members = config.listen.members_address();
    if host_is_local(&members) {
        format!("member address {members} (single-host cluster only)")
    } else {
        "member address".to_owned()
    }
}

/// Checks that other hosts can reach the daemon if they can reach the database.
fn check_member_address(config: &Config) -> Option<String> {
    let members = config.listen.members_address();
    let is_remote = !host_is_local(&config.database.address);
    (is_remote && host_is_local(&members)).then(|| {
        format!("other hosts cannot reach this daemon at {members}. Set listen.members to an address that they can reach")
    })
}

fn check_writable(directory: &Path) -> Option<String> {
    let error = require_writable(directory).err()?;
    Some(format!(
        "{error}. Releases cannot be installed. Run as root, or mount the directory read-write"
    ))
}

fn check_disk_space(directory: &Path) -> Option<String> {
    let existing = directory.ancestors().find(|path| path.exists())?;
    let mount = rustix::fs::statvfs(existing).ok()?;
    if mount.f_flag.contains(StatVfsMountFlags::NOEXEC) {
        return Some("the file system is mounted noexec, so releases cannot be tested there. Set node.data_dir to a directory on another file system".to_owned());
    }
    let free = free_space(existing).ok()?.bytes;
    (free < FREE_BYTES_MIN)
        .then(|| format!("only {} MiB free. At least 1 GiB is needed", free >> 20))
}

/// Checks that the clock is synchronized. Passes if `timedatectl` is unavailable.
pub fn check_clock(config: &Config) -> Option<String> {
    if !needs_synchronized_clock(&config.listen) {
        return None;
    }
    let mut command = std::process::Command::new("timedatectl");
    let output = command
        .args(["show", "--property", "NTPSynchronized", "--value"])
        .output();
    let output = String::from_utf8(output.ok()?.stdout).ok()?;
    let problem = "the system clock is not synchronized, and members must agree on the time. Run `timedatectl set-ntp true`";
    (output.trim() == "no").then(|| problem.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_on_loopback_need_no_synchronized_clock() {
        for (members, advertised, expected) in [
            ("127.0.0.1:7461", None, false),
            ("[::1]:7461", None, false),
            ("127.0.0.1:7461", Some("db1:7461"), true),
            ("0.0.0.0:7461", None, true),
            ("192.0.2.1:7461", None, true),
        ] {
            let listen = Listen {
                members: members.parse().unwrap(),
                members_advertised: advertised.map(str::to_owned),
                ..Listen::default()
            };
            assert_eq!(needs_synchronized_clock(&listen), expected, "{listen:?}");
        }
    }
}

//! The checks and the advice for operators that depend on a running database's process manager. All
//! functions block.

use aegis_updates_host_os::shell_quote;

use super::detect::{DetectedManager, detect_manager};
use super::pm2::{self, App};
use super::systemd::{drop_in_command, find_rival};

/// Where an operator edits the database's arguments, under each manager. Follows the word "in".
pub const ARGUMENT_LOCATIONS: &str = "the systemd unit (then run `systemctl daemon-reload` on that host), PM2's ecosystem file or config.toml";

/// The warning after `ServiceChange::SaveStart` has failed.
pub const UNSAVED_START_WARNING: &str =
    "PM2 will not start the database at boot until you run `pm2 save`";

impl DetectedManager {
    /// Warns if the database runs under PM2, which may not start it after a reboot. A plan repairs the
    /// saved list when it starts the database, but that can fail, or be undone by a late `pm2 save`.
    pub fn boot_warning(&self) -> Option<String> {
        let Self::Pm2 { name, home } = self else {
            return None;
        };
        pm2::boot_warning(&App {
            name: name.clone(),
            home: home.clone(),
        })
    }

    /// Returns `None` if no external process manager restarts the process after a crash.
    pub fn disable_restart_advice(&self) -> Option<String> {
        match self {
            Self::Systemd { unit } => {
                let policy = std::process::Command::new("systemctl")
                    .args(["show", "--property", "Restart", "--value", unit])
                    .output();
                let stays_down =
                    policy.is_ok_and(|it| matches!(it.stdout.trim_ascii(), b"no" | b"on-success"));
                (!stays_down)
                    .then(|| format!("run `{}`", drop_in_command(unit, "restart", "Restart=no")))
            }
            Self::Pm2 { .. } | Self::Other { .. } => Some("disable automatic restarts".to_owned()),
            _ => None,
        }
    }
}

/// Fails if process `pid` was started by hand, and a unit would start the same database.
/// `port_flags` are the options with which the database takes its port.
pub fn check_no_rival_unit(pid: u32, port: u16, port_flags: &[&str]) -> Option<String> {
    if detect_manager(pid).is_service() {
        return None;
    }
    let unit = shell_quote(&find_rival(pid, port, port_flags)?);
    Some(format!(
        "the database on port {port} (PID {pid}) was not started by {unit}, which would start it too and take its \
         port during a restart. Run `systemctl disable --now {unit}`, or replace the process with that unit before \
         you adopt it"
    ))
}

//! The warnings of `doctor` about how the database replicates and is restarted.

use aegis_updates_host_database::adapter::Adapter;
use aegis_updates_host_database::adapter::aegis::command_line::{AEGIS_PORT_FLAGS, CommandLine};
use aegis_updates_host_managers::service::detect::{DetectedManager, detect_manager};
use aegis_updates_host_managers::service::pm2::{self, App};
use aegis_updates_host_managers::service::systemd::{drop_in_command, find_rival};
use aegis_updates_host_os::process::launch::Launch;

use super::host;
use crate::config::Config;

/// Returns the risks in the replication settings of the running database.
pub(super) async fn warnings(config: &Config, pid: Option<u32>) -> Vec<String> {
    let adapter = host::adapter(config);
    let (Ok(Adapter::Http(http)), Some(pid)) = (adapter.as_deref(), pid) else {
        return Vec::new();
    };
    let mut warnings = http.setup_warnings().await;
    if http.has_restart_guard()
        && let Some(fix) = disable_restart_advice(pid)
    {
        warnings.push(format!(
            "if the process manager restarts a crashed primary, its replicas replace their data with what it last \
             saved. Have the database persist every write. Otherwise drain the node before each reboot, and {fix}"
        ));
    }
    warnings
}

/// Warns if the database runs under PM2, which may not start it after a reboot. A plan repairs the
/// saved list when it starts the database, but that can fail, or be undone by a late `pm2 save`.
pub(super) fn boot_warning(pid: u32) -> Option<String> {
    let DetectedManager::Pm2 { name, home } = detect_manager(pid) else {
        return None;
    };
    pm2::boot_warning(&App { name, home })
}

/// Fails if process `pid` was started by hand, and a unit would start the same database.
pub(super) fn check_no_rival_unit(pid: u32, port: u16) -> Option<String> {
    if matches!(
        detect_manager(pid),
        DetectedManager::Systemd { .. } | DetectedManager::Pm2 { .. }
    ) {
        return None;
    }
    let unit = find_rival(pid, port, &AEGIS_PORT_FLAGS)?;
    Some(format!(
        "the database on port {port} (PID {pid}) was not started by {unit}, which would start it too and take its \
         port during a restart. Run `systemctl disable --now {unit}`, or replace the process with that unit before \
         you adopt it"
    ))
}

/// Warns if Aegis keeps its data only in memory.
pub(super) fn memory_warning(pid: u32) -> Option<&'static str> {
    let line = CommandLine::of(&Launch::from_pid(pid)?);
    line.data_dir.is_none().then_some(
        "the database has no --data-dir, so a reboot or any restart erases its data. While it holds data, a roll \
         that includes it needs `--accept-loss`",
    )
}

/// Returns `None` if no external process manager restarts the process after a crash.
fn disable_restart_advice(pid: u32) -> Option<String> {
    match detect_manager(pid) {
        DetectedManager::Systemd { unit } => {
            let policy = std::process::Command::new("systemctl")
                .args(["show", "--property", "Restart", "--value", &unit])
                .output();
            let stays_down =
                policy.is_ok_and(|it| matches!(it.stdout.trim_ascii(), b"no" | b"on-success"));
            (!stays_down)
                .then(|| format!("run `{}`", drop_in_command(&unit, "restart", "Restart=no")))
        }
        DetectedManager::Pm2 { .. } | DetectedManager::Other { .. } => {
            Some("disable automatic restarts".to_owned())
        }
        _ => None,
    }
}

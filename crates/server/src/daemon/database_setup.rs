//! The warnings of `doctor` about how the database replicates and is restarted.

use aegis_updates_host_database::Adapter;
use aegis_updates_host_database::aegis::CommandLine;
use aegis_updates_host_managers::detect_manager;
use aegis_updates_host_os::Launch;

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
        && let Some(fix) = detect_manager(pid).disable_restart_advice()
    {
        warnings.push(format!(
            "if the process manager restarts a crashed primary, its replicas replace their data with what it last \
             saved. Have the database persist every write. Otherwise drain the node before each reboot, and {fix}"
        ));
    }
    warnings
}

/// Warns if Aegis keeps its data only in memory.
pub(super) fn memory_warning(pid: u32) -> Option<&'static str> {
    let line = CommandLine::of(&Launch::from_pid(pid)?);
    line.data_dir.is_none().then_some(
        "the database has no --data-dir, so a reboot or any restart erases its data. A plan \
         that includes it needs `--accept-loss`",
    )
}

//! Finds a running database that the supervisor's state file does not list, such as one that an operator has
//! started by hand. The supervisor adopts that process instead of starting a second one.

use std::io;

use aegis_updates_host_os::{ProcessIdentity, proc};

use super::settings::SupervisorSettings;

/// Returns a process that runs a database binary, and has the configured arguments or listens on the
/// configured port. One of those two is enough, because the configuration may have changed since the process
/// started. Blocking.
pub(super) fn find_unrecorded_database(
    settings: &SupervisorSettings,
) -> io::Result<Option<ProcessIdentity>> {
    let candidates = processes_of_database_binaries(settings)?;
    if candidates.is_empty() {
        return Ok(None);
    }
    let has_arguments = |pid: &u32| {
        let argv = proc::command_line(*pid);
        argv.is_some_and(|argv| argv.get(1..) == Some(settings.arguments.as_slice()))
    };
    let by_port = || {
        let pid = proc::listening(settings.port?).ok()?.pid?;
        candidates.contains(&pid).then_some(pid)
    };
    let by_arguments = candidates.iter().copied().find(has_arguments);
    Ok(by_arguments
        .or_else(by_port)
        .and_then(ProcessIdentity::from_pid))
}

/// Lists the processes that run the installed binary, a previous one (in `backups`) or a downloaded one (in
/// `artifacts`).
fn processes_of_database_binaries(settings: &SupervisorSettings) -> io::Result<Vec<u32>> {
    let installed = settings.install().executable_paths();
    let stores = [&settings.backups, &settings.artifacts];
    let runs_database_binary = |pid: &u32| {
        proc::executable_path(*pid).is_some_and(|path| {
            installed.contains(&path) || stores.iter().any(|it| path.parent() == Some(it))
        })
    };
    let processes = proc::processes()?.into_iter();
    Ok(processes.filter(runs_database_binary).collect())
}

//! Lets a plan keep a unit down without a failed start, and without cutting the database's save short (R25).
//!
//! The start lock alone would make each automatic restart fail, which triggers `OnFailure=` and
//! `StartLimitAction=`. A plan therefore stops the unit, with a drop-in that makes this safe.

use std::path::{Path, PathBuf};

use aegis_updates_host_os::{Install, ProcessIdentity, files, proc, run_blocking};
use aegis_updates_model::forecast::SaveRisk;
use serde::{Deserialize, Serialize};

use super::drop_in::{DropIn, quote_argument};
use super::stop_settings::{MIN_STOP_TIMEOUT, stop_blocker};
use super::{PROPERTIES, Properties, Systemd, ownership, parse_time_span, start_hold};
use crate::service::backend::ServiceBackend as _;
use crate::service::change::ChangeError;

const SCRIPT: &str = include_str!("stop_database.sh");
const SCRIPT_NAME: &str = "zz-aegis-updates-stop.sh";
/// Precedes the unit's own timeout in the drop-in, because systemd reports only the raised one.
const OWN_TIMEOUT_NOTE: &str = "# Without this file, TimeoutStopSec is ";

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum StopGuard {
    /// Gives the database the time to save its data.
    LongerTimeout,
    /// For a database that the daemon must signal itself. See `start_hold`.
    StartCondition,
    /// Both, for a wrapped database. The daemon signals it, and stops the unit after its exit.
    Wrapper,
    /// Like `Wrapper`, if the unit's own `ExecStop=` must run first. One more `ExecStop=` then
    /// signals the running process, and waits for its exit.
    StopCommand,
}

impl Properties {
    /// Once such a unit is inactive, it cannot be started, or has lost its files.
    pub(super) fn must_stay_active(&self) -> bool {
        let has = |name, value| self.get(name) == value;
        has("Transient", "yes")
            || has("RefuseManualStart", "yes")
            || has("RefuseManualStop", "yes")
            || has("RuntimeDirectoryPreserve", "restart")
    }

    /// Whether the unit has an `ExecStop=` that a plan has not added.
    pub(super) fn has_own_stop_command(&self) -> bool {
        let mut commands = self.get("ExecStop").lines();
        commands.any(|it| !it.contains(SCRIPT_NAME))
    }

    /// Whether a plan has added the `ExecStop=` that stops process `pid`.
    pub(super) fn has_stop_command_for(&self, pid: u32) -> bool {
        self.get("ExecStop")
            .contains(&format!("{SCRIPT_NAME} {pid} "))
    }
}

impl StopGuard {
    /// Returns the guard that a unit lacks. `database` is its PID. `is_wrapped` is set if the unit's
    /// stop would not reach the database alone, and `is_blocked` if it has a `stop_blocker`.
    pub(super) fn missing(
        unit: &str,
        properties: &Properties,
        database: Option<u32>,
        is_wrapped: bool,
        is_blocked: bool,
    ) -> Option<Self> {
        match database {
            Some(pid) if is_wrapped && properties.has_own_stop_command() => {
                (!properties.has_stop_command_for(pid)).then_some(Self::StopCommand)
            }
            _ if DropIn::Stop.is_loaded(unit, properties) => None,
            _ if is_wrapped => Some(Self::Wrapper),
            _ => is_blocked.then_some(Self::LongerTimeout),
        }
    }
}

/// Whether process `pid` of `unit` runs under a wrapper, or writes its output to a reader. Blocking.
pub(super) fn has_wrapper(unit: &str, pid: u32) -> bool {
    proc::parent(pid).is_some_and(|it| ownership::is_in_unit(it, unit)) || proc::writes_to_pipe(pid)
}

/// Returns the ancestors of process `pid` that belong to `unit`, parent first. Blocking.
pub(crate) fn wrappers(unit: &str, pid: u32) -> Vec<ProcessIdentity> {
    proc::ancestors(pid)
        .take_while(|it| ownership::is_in_unit(*it, unit))
        .filter_map(ProcessIdentity::from_pid)
        .collect()
}

/// Returns why a plan's stop of `unit` could cut the save of process `pid` short. Blocking.
pub(crate) fn save_risk(unit: &str, pid: u32, is_shared: bool) -> Option<SaveRisk> {
    if !has_wrapper(unit, pid) {
        return None;
    }
    let properties = Properties::query(unit, PROPERTIES)?;
    if rustix::process::geteuid().is_root() && !properties.must_stay_active() {
        let has_command = properties.has_own_stop_command();
        return has_command.then_some(SaveRisk::StopCommand);
    }
    let is_main = properties.main_pid() == Some(pid);
    let is_signalled = stop_blocker(unit, &properties, !is_main).is_some()
        && properties.restarts_automatically()
        && (is_main || !is_shared);
    (!is_signalled).then_some(SaveRisk::NoDropIn)
}

fn script_path(unit: &str) -> PathBuf {
    DropIn::Stop.path(unit).with_file_name(SCRIPT_NAME)
}

/// Returns the timeout that the text of `drop_in` has replaced, or else the `loaded` one.
fn own_stop_timeout<'a>(loaded: &'a str, drop_in: &'a str) -> &'a str {
    let is_raised = parse_time_span(loaded) == Some(MIN_STOP_TIMEOUT);
    let mut lines = drop_in.lines();
    let noted = lines.find_map(|it| it.strip_prefix(OWN_TIMEOUT_NOTE));
    noted.filter(|_| is_raised).unwrap_or(loaded)
}

/// The script pauses `wrapper`. See `external::paused_wrapper`.
fn stop_command(
    script: &Path,
    process: ProcessIdentity,
    program: &Path,
    wrapper: Option<ProcessIdentity>,
) -> Option<String> {
    let wrapper = wrapper.map_or(String::new(), |it| format!(" {}", it.pid));
    let ProcessIdentity { pid, start_ticks } = process;
    let script = quote_argument(script)?;
    let program = quote_argument(program)?;
    // With the prefix +, the unit's variables would control a process of root.
    Some(format!(
        "ExecStop=-/bin/sh {script} {pid} {start_ticks} {program}{wrapper}"
    ))
}

impl Systemd {
    pub(crate) async fn guard_stop(
        &self,
        guard: StopGuard,
        install: &Install,
    ) -> Result<(), ChangeError> {
        let mut lines =
            vec!["# aegis-updates removes this file when its plan has ended.".to_owned()];
        if guard != StopGuard::LongerTimeout && !start_hold::is_permanent(&self.unit) {
            lines.extend(start_hold::settings(install));
        }
        lines.push("[Service]".to_owned());
        // An equal value may come from the file that this one replaces.
        let properties = self.properties().await?;
        let timeout = parse_time_span(properties.get("TimeoutStopUSec"));
        if guard != StopGuard::StartCondition && timeout.is_some_and(|it| it <= MIN_STOP_TIMEOUT) {
            let own_timeout = self.read_own_stop_timeout(&properties).await;
            lines.push(format!("{OWN_TIMEOUT_NOTE}{own_timeout}"));
            lines.push(format!("TimeoutStopSec={}", MIN_STOP_TIMEOUT.as_secs()));
        }
        if matches!(guard, StopGuard::Wrapper | StopGuard::StopCommand) {
            // A shell exits with these if SIGINT or SIGTERM has ended its child.
            lines.push("SuccessExitStatus=130 143".to_owned());
        }
        if guard == StopGuard::StopCommand
            && let Some(pid) = self.query_status(install).await?.pid
            && let Some(process) = ProcessIdentity::from_pid(pid)
        {
            let script = script_path(&self.unit);
            self.check_reloadable().await?;
            super::drop_in::write(&script, SCRIPT)?;
            let parent = wrappers(&self.unit, pid).first().copied();
            let wrapper = parent.filter(|_| install.shared().is_some());
            lines.extend(stop_command(&script, process, install.program(), wrapper));
        }
        self.add(DropIn::Stop, &(lines.join("\n") + "\n")).await
    }

    /// Returns the unit's stop timeout without a plan's drop-in, as systemd prints it.
    pub(super) async fn read_own_stop_timeout(&self, properties: &Properties) -> String {
        let path = DropIn::Stop.path(&self.unit);
        let drop_in = run_blocking(move || std::fs::read_to_string(path)).await;
        let loaded = properties.get("TimeoutStopUSec");
        own_stop_timeout(loaded, &drop_in.unwrap_or_default()).to_owned()
    }

    /// Whether a plan has left a file beside the unit.
    pub(super) fn has_stop_guard(&self) -> bool {
        DropIn::Stop.path(&self.unit).exists() || script_path(&self.unit).exists()
    }

    pub(crate) async fn remove_stop_guard(&self) -> Result<(), ChangeError> {
        let script = script_path(&self.unit);
        if script.exists() {
            files::remove_durably(&script)?;
        }
        self.remove(DropIn::Stop).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn own_timeout_is_the_noted_one_only_while_the_drop_in_applies() {
        let drop_in = format!("[Service]\n{OWN_TIMEOUT_NOTE}1min 30s\nTimeoutStopSec=300\n");
        assert_eq!(own_stop_timeout("5min", &drop_in), "1min 30s");
        assert_eq!(own_stop_timeout("10min", &drop_in), "10min");
        assert_eq!(own_stop_timeout("infinity", &drop_in), "infinity");
        assert_eq!(own_stop_timeout("5min", ""), "5min");
    }
}

//! Keeps systemd from running a unit's start commands while the start lock is held.
//!
//! A start that executes the locked binary fails, which triggers `OnFailure=` and `StartLimitAction=`.
//! `ConditionFileIsExecutable=` skips such a start, but from systemd 254 an automatic restart tests no
//! conditions. An `ExecCondition=` therefore delays that restart, until the daemon stops the unit.
//!
//! The command waits, and its status is ignored. If it skipped the start instead, systemd would also skip
//! a good start whenever it cannot execute the command, as with `NoExecPaths=` or a missing
//! `WorkingDirectory=`. It has no prefix `+`, with which the unit's variables would control a process of root.

use aegis_updates_host_os::{Install, start_lock};

use super::drop_in::{DropIn, plain_path, quote_argument};

const SCRIPT: &str = include_str!("hold_start.sh");
const COMMAND_NAME: &str = "aegis-updates-hold-start";

/// Returns the sections of a drop-in, unless a unit cannot hold the paths.
pub(super) fn settings(install: &Install) -> Option<String> {
    let path = plain_path(install.program())?;
    let binary = quote_argument(install.program())?;
    let lock_file = quote_argument(&start_lock::lock_file_path(install))?;
    let script = SCRIPT.lines().last()?.replace('$', "$$");
    Some(format!(
        "[Unit]\nConditionFileIsExecutable={path}\n\
         [Service]\nExecCondition=-/bin/sh -c '{script}' {COMMAND_NAME} {lock_file} {binary}\n"
    ))
}

/// Whether the drop-in of a private copy has these settings. A unit must not have them twice: a stop
/// would end the first command, and then wait for the second. Blocking.
pub(super) fn is_permanent(unit: &str) -> bool {
    std::fs::read_to_string(DropIn::Bind.path(unit)).is_ok_and(|it| it.contains(COMMAND_NAME))
}

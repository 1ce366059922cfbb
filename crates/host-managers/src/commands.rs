//! Runs a process manager's commands with a timeout.

use std::process::Output;
use std::time::Duration;

use aegis_updates_model::base::duration::Millis;
use tokio::process::Command;
use tokio::time::timeout;

use crate::error::Error;

/// Keeps a hung `systemctl`, `pm2` or configured command from blocking the daemon.
pub(crate) const COMMAND_TIMEOUT: Duration = Duration::from_secs(20);
/// How long a health probe may inspect the process. It makes up to four queries, and must outlast
/// them all: an abandoned probe reports nothing, not even the manager's timeout.
pub const INSPECTION_MAX: Millis = Millis::seconds(4 * COMMAND_TIMEOUT.as_secs() + 10);

/// Runs a process manager's command and returns its standard output. A non-zero exit status is an
/// error. `manager` names the manager in error messages.
pub async fn run(manager: &str, command: Command) -> Result<String, Error> {
    let program = command.as_std().get_program().to_owned();
    let output = run_unchecked(manager, command).await?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    let (program, status) = (program.display(), output.status);
    let stderr = String::from_utf8_lossy(&output.stderr);
    Err(Error::manager(
        manager,
        format!("`{program}` failed ({status}): {}", stderr.trim()),
    ))
}

/// Runs a command with a timeout, and leaves its exit status for the caller to interpret.
pub(crate) async fn run_unchecked(manager: &str, mut command: Command) -> Result<Output, Error> {
    let manager_error = |why: String| Error::manager(manager, why);
    let output = aegis_updates_host_os::capture_output(&mut command);
    let program = command.as_std().get_program().display();
    timeout(COMMAND_TIMEOUT, output)
        .await
        .map_err(|_| manager_error(format!("`{program}` timed out after {COMMAND_TIMEOUT:?}")))?
        .map_err(|error| manager_error(format!("failed to run `{program}`: {error}")))
}

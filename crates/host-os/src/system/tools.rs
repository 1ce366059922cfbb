//! Runs system tools such as `ip` and `nft`.

use std::process::Stdio;

use aegis_updates_model::data::error::DataError;
use tokio::process::Command;

/// The search path for `ip`, `nft` and similar tools, which are not on every user's `PATH`.
const PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// Returns a command for a system tool such as `ip` or `nft`.
pub fn tool_command(name: &str) -> Command {
    let mut command = Command::new(name);
    command
        .env("PATH", PATH)
        .env("LC_ALL", "C")
        .stdin(Stdio::null());
    command
}

/// Runs a tool, and returns its error output if it fails.
pub async fn run_tool(command: &mut Command) -> Result<(), DataError> {
    let output = command.output().await;
    let name = command.as_std().get_program().to_string_lossy();
    Err(DataError::unavailable(match output {
        Ok(output) if output.status.success() => return Ok(()),
        Ok(output) => describe_failure(&name, &output),
        Err(error) => format!("cannot run {name}: {error}"),
    }))
}

/// Runs `ip` with arguments that are separated by spaces.
pub async fn run_ip(arguments: &str) -> Result<(), DataError> {
    run_tool(tool_command("ip").args(arguments.split(' '))).await
}

pub fn describe_failure(name: &str, output: &std::process::Output) -> String {
    let stderr = String::from_utf8_lossy(&output.stderr);
    match stderr.lines().next() {
        Some(first) => format!("{name} failed: {first}"),
        None => format!("{name} failed ({})", output.status),
    }
}

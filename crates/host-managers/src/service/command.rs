//! Controls a database whose process manager has no dedicated support, by running the `start` and
//! `status` commands from the host's configuration file. This is one of the backends of
//! `ExternalManager`.

use std::time::Duration;

use aegis_updates_host_os::{Install, excerpts, proc, run_blocking};
use futures_util::future::BoxFuture;

use super::backend::{ServiceBackend, ServiceState, ServiceStatus};
use crate::commands::run_unchecked;
use crate::error::Error;

/// Controls the database through two configured commands.
///
/// `start` starts the database. `status` exits with 0 while the manager keeps the database running,
/// and with 3 if an operator stopped it, like an init script.
pub struct CommandBackend {
    pub start: Vec<String>,
    pub status: Vec<String>,
    /// The database's port, which distinguishes several databases that run the same binary.
    pub port: u16,
}

const STOPPED_EXIT_CODE: i32 = 3;
const STOP_UNSUPPORTED: &str = "`manager = \"command\"` cannot keep the database stopped, which is required for a release that \
                       changes the data format";

impl CommandBackend {
    fn build_command(command_line: &[String]) -> tokio::process::Command {
        let (program, arguments) = command_line
            .split_first()
            .map_or(("", command_line), |(first, rest)| (first.as_str(), rest));
        let mut command = tokio::process::Command::new(program);
        command.args(arguments);
        command
    }
}

impl ServiceBackend for CommandBackend {
    fn name(&self) -> String {
        format!("command ({})", self.start.join(" "))
    }

    fn query_status<'a>(
        &'a self,
        install: &'a Install,
    ) -> BoxFuture<'a, Result<ServiceStatus, Error>> {
        Box::pin(async move {
            let (install, port) = (install.clone(), self.port);
            let pid = run_blocking(move || proc::find_database(&install, port)).await;
            let status = run_unchecked(&self.name(), Self::build_command(&self.status)).await?;
            let state = match status.status.code() {
                Some(0) if pid.is_some() => ServiceState::Up,
                Some(0) => ServiceState::AwaitingRestart,
                Some(STOPPED_EXIT_CODE) => ServiceState::Stopped,
                _ => ServiceState::Failed,
            };
            Ok(ServiceStatus {
                pid,
                stop_blocker: Some(STOP_UNSUPPORTED.to_owned()),
                // A wrapper script may not have executed the binary yet.
                is_start_pending: state == ServiceState::AwaitingRestart,
                ..ServiceStatus::new(state)
            })
        })
    }

    fn start(&self, _state: ServiceState) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            // Unlike a request to systemd or PM2, an init script fails if the database crashes.
            let why = match run_unchecked(&self.name(), Self::build_command(&self.start)).await {
                Ok(output) if output.status.success() => return Ok(()),
                // The database may share the script's error output.
                Ok(output) => excerpts::refer(
                    format!("{} failed ({})", self.name(), output.status),
                    "the start command",
                    &String::from_utf8_lossy(&output.stderr),
                ),
                Err(error) => error.to_string(),
            };
            Err(Error::StartFailed { why })
        })
    }

    fn restart(&self) -> BoxFuture<'_, Result<(), Error>> {
        self.start(ServiceState::Stopped)
    }

    fn stop(&self) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move { Err(Error::manager(self.name(), STOP_UNSUPPORTED)) })
    }

    fn status_cache_ttl(&self) -> Duration {
        Duration::from_secs(30)
    }
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use super::*;

    fn command(status: &str) -> CommandBackend {
        let words = |text: &str| text.split_whitespace().map(str::to_owned).collect();
        CommandBackend {
            start: words("true"),
            status: words(status),
            port: 1,
        }
    }

    #[tokio::test]
    async fn exit_code_determines_the_service_state() {
        let install = Install::from(PathBuf::from("/no/such/program"));
        assert_eq!(
            command("true").query_status(&install).await.unwrap().state,
            ServiceState::AwaitingRestart
        );
        assert_eq!(
            command("false").query_status(&install).await.unwrap().state,
            ServiceState::Failed
        );
    }

    #[tokio::test]
    async fn failed_start_command_is_a_failed_start() {
        let mut backend = command("true");
        let script = "printf %s-%s jane doe >&2; false";
        backend.start = ["sh", "-c", script].map(str::to_owned).to_vec();
        let error = backend.start(ServiceState::Stopped).await.unwrap_err();
        assert!(matches!(error, Error::StartFailed { .. }), "{error}");
        assert!(!error.to_string().contains("jane-doe"), "{error}");
        assert!(excerpts::list().iter().any(|it| it.lines == ["jane-doe"]));
    }
}

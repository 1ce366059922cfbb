//! The backend of `ExternalManager` for any process manager without dedicated support. It runs the
//! `start` and `status` commands from the host's configuration file.

use std::time::Duration;

use futures_util::future::BoxFuture;

use super::outside::{Seen, State, Unit, ended, run};
use super::{Error, proc};
use crate::files;
use crate::install::Install;

/// Controls the database through two configured commands.
///
/// `start` starts the database. `status` exits with 0 while the manager keeps the database running,
/// and with 3 if an operator stopped it, like an init script.
pub struct Command {
    pub start: Vec<String>,
    pub status: Vec<String>,
    pub install: Install,
    /// The database's port, which distinguishes several databases that run the same binary.
    pub port: u16,
}

const STOPPED: i32 = 3;
const NO_STOP: &str = "`manager = \"command\"` cannot keep the database stopped, which is required for a release that \
                       changes the data format";

impl Command {
    fn of(words: &[String]) -> tokio::process::Command {
        let (program, arguments) = words
            .split_first()
            .map_or(("", words), |(first, rest)| (first.as_str(), rest));
        let mut command = tokio::process::Command::new(program);
        command.args(arguments);
        command
    }
}

impl Unit for Command {
    fn name(&self) -> String {
        format!("command ({})", self.start.join(" "))
    }

    fn look(&self) -> BoxFuture<'_, Result<Seen, Error>> {
        Box::pin(async move {
            let (install, port) = (self.install.clone(), self.port);
            let pid = files::off_runtime(move || proc::serving(&install, port)).await;
            let status = ended(&self.name(), Self::of(&self.status)).await?;
            let state = match status.status.code() {
                Some(0) if pid.is_some() => State::Up,
                Some(0) => State::Waits,
                Some(STOPPED) => State::Stopped,
                _ => State::GaveUp,
            };
            Ok(Seen {
                pid,
                state,
                restarts: true,
                drift: None,
                no_stop: Some(NO_STOP.to_owned()),
                restarted: 0,
            })
        })
    }

    fn start(&self) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move { run(&self.name(), Self::of(&self.start)).await.map(drop) })
    }

    fn restart(&self) -> BoxFuture<'_, Result<(), Error>> {
        self.start()
    }

    fn stop(&self) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            Err(Error::Manager {
                manager: self.name(),
                why: NO_STOP.to_owned(),
            })
        })
    }

    fn look_age_max(&self) -> Duration {
        Duration::from_secs(30)
    }
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use super::*;

    fn command(status: &str) -> Command {
        let words = |text: &str| text.split_whitespace().map(str::to_owned).collect();
        Command {
            start: words("true"),
            status: words(status),
            install: PathBuf::from("/nobody/runs/this").into(),
            port: 1,
        }
    }

    #[tokio::test]
    async fn the_status_of_the_program_is_the_answer() {
        assert_eq!(command("true").look().await.unwrap().state, State::Waits);
        assert_eq!(command("false").look().await.unwrap().state, State::GaveUp);
    }
}

//! Sends requests to a running PM2 daemon, through its socket or the `pm2` command.

use aegis_updates_host_os::run_blocking;
use tokio::process::Command;
use tokio::time::Instant;

use super::{Pm2, STATUS_CACHE_TTL, kill_timeout, pm2_daemon, pm2_shell_command, rpc};
use crate::commands::run;
use crate::error::Error;
use crate::service::backend::ServiceBackend as _;

/// What `pm2` prints when it finds no daemon. See `Pm2Daemon::cli_command`.
const NO_DAEMON_NOTICE: &str = "Spawning PM2 daemon with pm2_home=";

impl Pm2 {
    /// Returns the process list. A restart needs about ten of them while clients wait, so this asks
    /// the daemon directly. It runs `pm2` now and then, to notice early if that no longer works.
    pub(super) async fn list(&self) -> Result<String, Error> {
        let command = self.pm2_command(&["jlist"]).await?;
        let has_worked = self
            .listed_at
            .borrow()
            .is_some_and(|at| at.elapsed() < STATUS_CACHE_TTL);
        let home = self.home.clone();
        if has_worked
            && let Some(daemon) = run_blocking(move || pm2_daemon(&home)).await
            && let Ok(list) = rpc::list(&self.home, daemon.pid).await
        {
            return Ok(list);
        }
        let list = self.run_pm2(command).await?;
        self.listed_at.send_replace(Some(Instant::now()));
        Ok(list)
    }

    /// Runs a `pm2` command. Fails if the daemon had exited, although `pm2` then exits with 0.
    pub(super) async fn run_pm2(&self, command: Command) -> Result<String, Error> {
        let output = run(&self.name(), command).await?;
        if output.contains(NO_DAEMON_NOTICE) {
            return Err(self.not_running());
        }
        Ok(output)
    }

    /// Does what `pm2 stop` or `pm2 restart` does, without starting Node.js. The database's exit can
    /// outlast the timeout. PM2 completes the request anyway, and the caller has its own deadline.
    pub(super) async fn request(&self, verb: &str) -> Result<(), Error> {
        let (app, daemon) = self.listed().await?;
        let result = match verb {
            "stop" => rpc::stop(&self.home, daemon, app.pm_id).await,
            _ => self.send_restart(&app, daemon, app.pm2_env.clone()).await,
        };
        let could_cut_save =
            verb == "restart" && app.has_process() && kill_timeout::is_short(&app.pm2_env);
        let result = match result {
            Err(error) if could_cut_save => {
                Err(self.error(format!("failed to request the restart: {error}")))
            }
            // The command explains a refusal, and may work where the socket does not.
            Err(error) if error.kind() != std::io::ErrorKind::TimedOut => self
                .run_pm2(self.pm2_command(&[verb, &self.name]).await?)
                .await
                .map(drop),
            result => result.map_err(|_| self.error(format!("the {verb} timed out"))),
        };
        let Err(error) = result else {
            return Ok(());
        };
        let list = self.list().await.unwrap_or_default();
        if self.has_accepted(verb, &list) {
            Ok(())
        } else {
            Err(error)
        }
    }

    pub(super) async fn pm2_command(&self, arguments: &[&str]) -> Result<Command, Error> {
        let home = self.home.clone();
        let pm2_daemon = run_blocking(move || pm2_daemon(&home)).await;
        let pm2_daemon = pm2_daemon.ok_or_else(|| self.not_running())?;
        let program = pm2_daemon.find_cli();
        let program = program.ok_or_else(|| self.error(pm2_daemon.describe_missing_cli()))?;
        let mut command = pm2_daemon.cli_command(&program, &self.home);
        command.args(arguments);
        Ok(command)
    }

    pub(super) fn not_running(&self) -> Error {
        self.error(format!(
            "PM2 is not running in {}; unless it is still starting, run `{} resurrect` to start it with its saved processes",
            self.home.display(),
            pm2_shell_command(&self.home)
        ))
    }
}

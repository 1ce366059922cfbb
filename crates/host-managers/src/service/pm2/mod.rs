//! Queries and controls a database that runs under the PM2 process manager. This is one of the
//! backends of `ExternalManager`.
//!
//! It runs `pm2` as the user who owns the PM2 daemon, and only while that daemon is running.
//! It never starts a PM2 daemon.

pub(crate) mod adoption;
mod advice;
mod daemon;
pub(crate) mod dump;
pub(crate) mod ecosystem;
pub(crate) mod edits;
pub(crate) mod home;
mod kill_timeout;
mod log;
pub(crate) mod migration;
pub(crate) mod namesake;
pub(crate) mod program;
mod recreate;
mod rpc;
pub(crate) mod saved_entry;
mod stop;
mod stored;

use std::path::{Path, PathBuf};
use std::time::Duration;

use aegis_updates_model::settings::Edit;
use futures_util::future::BoxFuture;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::process::Command;
use tokio::sync::watch;
use tokio::time::Instant;

pub(crate) use self::advice::{DRAIN_FIRST, pm2_shell_command};
pub(crate) use self::daemon::is_pm2;
use self::daemon::pm2_daemon;
pub(crate) use self::dump::boot_warning;
use self::ecosystem::EcosystemFile;
pub(crate) use self::program::started_binary;
pub use self::recreate::Recreation;
pub use self::stored::{App, StoredApp};
use aegis_updates_host_os::{Install, Launch, ProcessIdentity, proc, run_blocking, shell_quote};

use super::backend::{ServiceBackend, ServiceState, ServiceStatus, Wrapping};
use super::detect::DetectedManager;
use super::obstacle::Obstacle;
use super::relocation::Relocation;
use crate::commands::{run, run_unchecked};
use crate::error::Error;
use crate::launch_inputs::LaunchInputs;
use crate::service::change::ServiceChange;
use crate::service::declared::Declared;

/// Running `pm2` costs a large fraction of a CPU second, so its status is cached for a long time.
/// In between, the process is checked through `/proc`.
const STATUS_CACHE_TTL: Duration = Duration::from_secs(600);

/// A shell that runs the database survives PM2's SIGINT, so after `pm2 stop` it has this long for its
/// remaining commands.
const CLEANUP_TIME: Duration = kill_timeout::DEFAULT;

/// What Node.js prints when it runs with `--jitless`.
const JITLESS_WARNING: &str = "Warning: disabling flag";
/// What `pm2` prints when it finds no daemon. See `Pm2Daemon::cli_command`.
const NO_DAEMON_NOTICE: &str = "Spawning PM2 daemon with pm2_home=";

pub struct Pm2 {
    /// The database's process name in PM2.
    name: String,
    /// The `PM2_HOME` directory.
    home: PathBuf,
    ecosystem: Option<EcosystemFile>,
    /// What the saved list was last found to agree with.
    compared: watch::Sender<Option<saved_entry::Revision>>,
    /// When the saved list was last found to start the database.
    bootable: watch::Sender<Option<saved_entry::Revision>>,
    /// When `pm2 jlist` last worked.
    listed_at: watch::Sender<Option<Instant>>,
}

/// One entry in the output of `pm2 jlist`.
#[derive(Debug, Deserialize)]
struct ProcessEntry {
    name: String,
    pid: Option<u32>,
    pm2_env: Pm2Env,
}

#[derive(Debug, Deserialize)]
struct Pm2Env {
    status: String,
    #[serde(default = "default_true")]
    autorestart: bool,
    /// A boolean or a list of directories.
    #[serde(default)]
    watch: Value,
    /// PM2 stores this as it was written in the ecosystem file, so it can be a string.
    #[serde(default)]
    restart_delay: Value,
    /// The current delay under `exp_backoff_restart_delay`.
    #[serde(default)]
    prev_restart_delay: Value,
    /// `pm2 restart` resets this.
    #[serde(default)]
    created_at: Value,
    exit_code: Option<i64>,
    /// The number of restarts, despite its name.
    #[serde(default)]
    restart_time: u64,
}

const fn default_true() -> bool {
    true
}

/// Whether the database's process `pid` runs under a wrapper, or writes its output to a reader other
/// than PM2, which uses sockets. Blocking.
pub(crate) fn has_wrapper(pid: u32) -> bool {
    proc::parent(pid).is_some_and(|it| !is_pm2(it)) || proc::writes_to_pipe(pid)
}

/// Finds a `cron_restart` of the application `name`, or of one that starts its shared binary, which a roll
/// replaces. Blocking.
fn find_scheduled<'a>(entries: &'a [Value], name: &str, install: &Install) -> Option<&'a str> {
    let is_scheduled = |entry: &&Value| {
        let settings = &entry["pm2_env"];
        let schedule = settings["cron_restart"].as_str();
        schedule.is_some_and(|it| !matches!(it, "" | "0"))
            && (entry["name"] == name || install.is_shared(&program::binary_of(settings)))
    };
    entries.iter().find(is_scheduled)?["name"].as_str()
}

fn as_number(value: &Value) -> Option<u64> {
    value.as_u64().or_else(|| value.as_str()?.parse().ok())
}

impl Pm2 {
    pub fn new(name: String, home: PathBuf) -> Self {
        Self {
            name,
            home,
            ecosystem: None,
            compared: watch::Sender::default(),
            bootable: watch::Sender::default(),
            listed_at: watch::Sender::default(),
        }
    }

    pub fn with_ecosystem(self, ecosystem: Option<EcosystemFile>) -> Self {
        Self { ecosystem, ..self }
    }

    /// Returns the process list. A restart needs about ten of them while clients wait, so this asks
    /// the daemon directly. It runs `pm2` now and then, to notice early if that no longer works.
    async fn list(&self) -> Result<String, Error> {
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
    async fn run_pm2(&self, command: Command) -> Result<String, Error> {
        let output = run(&self.name(), command).await?;
        if output.contains(NO_DAEMON_NOTICE) {
            return Err(self.not_running());
        }
        Ok(output)
    }

    /// Does what `pm2 stop` or `pm2 restart` does, without starting Node.js. The database's exit can
    /// outlast the timeout. PM2 completes the request anyway, and the caller has its own deadline.
    async fn request(&self, verb: &str) -> Result<(), Error> {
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

    /// Whether the process list shows that PM2 has acted on a `stop` or `restart` request.
    fn has_accepted(&self, verb: &str, list: &str) -> bool {
        self.find_entry(list).is_ok_and(|entry: ProcessEntry| {
            let status = entry.pm2_env.status.as_str();
            matches!((verb, status), (_, "stopping") | ("stop", "stopped"))
        })
    }

    async fn pm2_command(&self, arguments: &[&str]) -> Result<Command, Error> {
        let home = self.home.clone();
        let pm2_daemon = run_blocking(move || pm2_daemon(&home)).await;
        let pm2_daemon = pm2_daemon.ok_or_else(|| self.not_running())?;
        let program = pm2_daemon.find_cli();
        let program = program.ok_or_else(|| self.error(pm2_daemon.describe_missing_cli()))?;
        let mut command = pm2_daemon.cli_command(&program, &self.home);
        command.args(arguments);
        Ok(command)
    }

    fn not_running(&self) -> Error {
        self.error(format!(
            "PM2 is not running in {}; unless it is still starting, run `{} resurrect` to start it with its saved processes",
            self.home.display(),
            pm2_shell_command(&self.home)
        ))
    }

    fn error(&self, why: String) -> Error {
        Error::manager(self.name(), why)
    }

    fn parse_process_list(&self, output: &str) -> Result<ServiceStatus, Error> {
        let entry: ProcessEntry = self.find_entry(output)?;
        let listed: stored::Listed = self.find_entry(output)?;
        let status = entry.into_status(&pm2_shell_command(&self.home));
        // After one of these exit codes, PM2 leaves the application stopped.
        let has_stop_codes = !listed.pm2_env["stop_exit_codes"].is_null();
        // PM2 itself stops an application that exceeds this limit, which is the release's fault.
        let has_memory_limit = !listed.pm2_env["max_memory_restart"].is_null();
        Ok(ServiceStatus {
            is_stop_requested: status.is_stop_requested && !has_stop_codes,
            is_stopping: status.is_stopping && !has_memory_limit,
            program: Some(program::binary_of(&listed.pm2_env)).filter(|it| it.is_absolute()),
            kills_early: kill_timeout::is_short(&listed.pm2_env),
            ..status
        })
    }

    fn parse_entries(&self, output: &str) -> Result<Vec<Value>, Error> {
        // PM2 may print notices before the JSON.
        let list = output.find("[{").or_else(|| output.find("[]"));
        let list = list.and_then(|at| output.get(at..)).unwrap_or_default();
        serde_json::from_str(list.trim()).map_err(|error| self.parse_error(&error))
    }

    fn parse_error(&self, error: &serde_json::Error) -> Error {
        self.error(format!("failed to parse the process list: {error}"))
    }

    fn find_entry<T: DeserializeOwned>(&self, output: &str) -> Result<T, Error> {
        let entries = self.parse_entries(output)?;
        // Decode only the database's entry, because other applications can have any settings.
        let mut matching = entries
            .into_iter()
            .filter(|entry| entry["name"] == self.name);
        match (matching.next(), matching.next()) {
            (Some(only), None) => T::deserialize(only).map_err(|error| self.parse_error(&error)),
            (None, _) => Err(self.error(
                "no process has this name; if you deleted the application, start it again, and then run \
                 `aegis-updates status` for the next step"
                    .to_owned(),
            )),
            (Some(_), Some(_)) => Err(self.error("several processes have this name".to_owned())),
        }
    }
}

impl ProcessEntry {
    /// `pm2` is the start of the commands that the status suggests.
    fn into_status(self, pm2: &str) -> ServiceStatus {
        let Pm2Env {
            status,
            autorestart,
            watch,
            restart_delay,
            prev_restart_delay,
            exit_code,
            created_at,
            restart_time,
        } = self.pm2_env;
        let pid = self.pid.filter(|pid| *pid != 0);
        let state = match status.as_str() {
            "waiting restart" => ServiceState::AwaitingRestart,
            // PM2 reports this indefinitely after it failed to execute the binary.
            "online" if self.pid.is_none() => ServiceState::Failed,
            // PM2 also reports "stopped" between an exit and an immediate restart. It clears the
            // PID only if the process stays down.
            "stopped" if pid.is_some() => ServiceState::AwaitingRestart,
            "stopped" => ServiceState::Stopped,
            "errored" => ServiceState::Failed,
            _ => ServiceState::Up,
        };
        let watches_files = !matches!(watch, Value::Null | Value::Bool(false));
        let name = shell_quote(&self.name);
        // Drift is a setting that makes a restart unsafe, so that it needs an operator's consent.
        let drift = watches_files.then(|| {
            format!(
                "PM2 watches the database's files and would restart it as soon as the binary is replaced; run \
                 `{pm2} restart {name} --watch` to turn watching off. {DRAIN_FIRST}"
            )
        });
        ServiceStatus {
            pid,
            state,
            is_stop_requested: state == ServiceState::Stopped && autorestart,
            is_stopping: status == "stopping",
            program: None,
            unit_command: None,
            unit_to_reload: None,
            request_mark: as_number(&created_at),
            auto_restart: autorestart,
            restart_delay: Duration::from_millis(
                as_number(&restart_delay)
                    .max(as_number(&prev_restart_delay))
                    .unwrap_or(0),
            ),
            launch_inputs: LaunchInputs::default(),
            // PM2 also reports 0 for a process that a signal killed.
            last_exit: exit_code
                .filter(|code| *code != 0)
                .map(|code| format!("exit status {code}")),
            drift,
            obstacle: None,
            stop_blocker: None,
            kills_early: false,
            wrapping: Wrapping::None,
            stop_signal: None,
            missing_guard: None,
            restart_count: restart_time,
            is_start_pending: false,
            setup_failure: None,
            command_pid: pid,
            stop_command_group: None,
        }
    }
}

impl ServiceBackend for Pm2 {
    fn name(&self) -> String {
        format!("PM2 ({})", self.name)
    }

    fn log_command(&self) -> String {
        format!(
            "{} logs {}",
            pm2_shell_command(&self.home),
            shell_quote(&self.name)
        )
    }

    fn log_tail(&self, lines: usize) -> BoxFuture<'_, Result<String, Error>> {
        // `pm2` reads the files as its own user. The daemon must not open paths that this user
        // chose.
        Box::pin(async move {
            let count = log::lines_to_request(lines).to_string();
            let command = self
                .pm2_command(&["logs", &self.name, "--nostream", "--raw", "--lines", &count])
                .await?;
            // The application's error log is written to standard error.
            let output = run_unchecked(&self.name(), command).await?;
            Ok(log::merge(&output.stdout, &output.stderr, lines))
        })
    }

    fn is_replaced_by(&self, actual: &DetectedManager) -> bool {
        // The name is empty if a process title has overwritten the environment.
        matches!(actual, DetectedManager::Pm2 { name, .. } if !name.is_empty() && *name != self.name)
    }

    fn start_command(&self) -> Option<String> {
        Some(format!(
            "{} restart {}",
            pm2_shell_command(&self.home),
            shell_quote(&self.name)
        ))
    }

    fn query_status<'a>(
        &'a self,
        install: &'a Install,
    ) -> BoxFuture<'a, Result<ServiceStatus, Error>> {
        Box::pin(async move {
            let list = self.list().await?;
            let mut status = self.parse_process_list(&list)?;
            let entries = self.parse_entries(&list)?;
            let (name, home, install) = (self.name.clone(), self.home.clone(), install.clone());
            let status = run_blocking(move || {
                let scheduled = find_scheduled(&entries, &name, &install);
                status.obstacle = scheduled.map(|name| Obstacle::ScheduledRestart {
                    pm2: pm2_shell_command(&home),
                    name: name.to_owned(),
                });
                let programs = install.executable_paths();
                let is_wrapped =
                    |pid| !proc::is_executing(pid, &programs) || proc::writes_to_pipe(pid);
                if status.pid.is_some_and(is_wrapped) {
                    status.wrapping = Wrapping::Exposed;
                }
                status
            });
            Ok(status.await)
        })
    }

    fn start(&self, state: ServiceState) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            // Only `pm2 stop` cancels a delayed restart. Until then, `pm2 restart` is rejected.
            // After a failed execution, the stop keeps PM2 from counting another restart.
            if state != ServiceState::Stopped {
                self.stop().await?;
            }
            self.restart().await
        })
    }

    fn restart(&self) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(self.request("restart"))
    }

    fn own_stop_timeout(&self) -> BoxFuture<'_, Result<Duration, Error>> {
        Box::pin(async move {
            let entry = self.listed().await?.0.pm2_env;
            let value = self.operators_kill_timeout(&entry).await;
            // If the operator's value is lost, the stored one applies to a stop by hand too.
            let value = value.as_ref().unwrap_or(kill_timeout::of(&entry));
            Ok(kill_timeout::to_duration(value))
        })
    }

    fn cleanup_time(&self) -> Duration {
        CLEANUP_TIME
    }

    fn would_signal_again(&self) -> BoxFuture<'_, Result<bool, Error>> {
        Box::pin(async move {
            let entry: ProcessEntry = self.find_entry(&self.list().await?)?;
            Ok(entry.pm2_env.status == "stopping")
        })
    }

    fn relocation(&self) -> Option<Relocation> {
        let (name, home) = (self.name.clone(), self.home.clone());
        Some(Relocation::Pm2 { name, home })
    }

    fn outdated_saved_entry<'a>(
        &'a self,
        install: &'a Install,
        process: Option<ProcessIdentity>,
    ) -> BoxFuture<'a, Option<ServiceChange>> {
        Box::pin(self.find_outdated_entry(install, process))
    }

    fn boot_warning(&self, process: ProcessIdentity) -> BoxFuture<'_, Option<String>> {
        Box::pin(self.find_boot_warning(process))
    }

    fn declared<'a>(
        &'a self,
        install: &'a Install,
        _running: &'a Launch,
    ) -> BoxFuture<'a, Result<Declared, Error>> {
        Box::pin(async move { Ok(Declared::Pm2(Box::new(self.stored_app(install).await?))) })
    }

    fn restart_with<'a>(
        &'a self,
        program: Option<&'a Path>,
        edit: &'a Edit,
    ) -> BoxFuture<'a, Result<bool, Error>> {
        Box::pin(self.change_entry(program, edit))
    }

    fn stop(&self) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(self.stop_application())
    }

    fn counts_restarts(&self) -> bool {
        true
    }

    fn status_cache_ttl(&self) -> Duration {
        STATUS_CACHE_TTL
    }

    /// Warns if the database's PM2 daemon has died. The database's output then goes to a pipe
    /// without a reader. In that state, the Aegis database reports itself as healthy but drops
    /// client writes.
    fn orphan_warning(&self, pid: u32) -> Option<String> {
        let orphaned = !proc::ancestors(pid).any(is_pm2);
        orphaned.then(|| {
            format!(
                "the PM2 daemon that started the database (PID {pid}) has exited, and writes may be lost; stop process \
                 {pid}, then run `{} resurrect`",
                pm2_shell_command(&self.home)
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_process_list_and_reports_unsafe_settings() {
        let pm2 = Pm2::new("db".to_owned(), PathBuf::from("/srv/.pm2"));
        let list = |settings: &str| {
            format!(
                ">>>> out of date\n[{{\"name\":\"db\",\"pm_id\":0,\"pid\":7,\"pm2_env\":{{{settings}}}}}]"
            )
        };
        let status_of = |settings: &str| pm2.parse_process_list(&list(settings)).unwrap();
        let online_status = status_of(
            "\"status\":\"online\",\"watch\":false,\"kill_timeout\":1600,\"restart_time\":4",
        );
        let expected = ServiceStatus {
            unit_to_reload: None,
            request_mark: None,
            unit_command: None,
            pid: Some(7),
            program: None,
            state: ServiceState::Up,
            is_stop_requested: false,
            is_stopping: false,
            auto_restart: true,
            restart_delay: Duration::ZERO,
            launch_inputs: LaunchInputs::default(),
            last_exit: None,
            drift: None,
            obstacle: None,
            stop_blocker: None,
            kills_early: true,
            wrapping: Wrapping::None,
            stop_signal: None,
            missing_guard: None,
            restart_count: 4,
            is_start_pending: false,
            setup_failure: None,
            command_pid: Some(7),
            stop_command_group: None,
        };
        assert!(!status_of("\"status\":\"online\",\"kill_timeout\":300000").kills_early);
        assert_eq!(online_status, expected);
        assert_eq!(
            status_of("\"status\":\"waiting restart\"").state,
            ServiceState::AwaitingRestart
        );
        assert_eq!(
            status_of("\"status\":\"errored\"").state,
            ServiceState::Failed
        );
        let drift = status_of("\"status\":\"online\",\"watch\":[\".\"]").drift;
        assert!(drift.unwrap().contains("--watch"));
        let drift = status_of("\"status\":\"online\",\"autorestart\":false").drift;
        assert_eq!(drift, None);
        assert!(pm2.parse_process_list("[]").is_err());
    }

    #[test]
    fn renamed_application_explains_a_failed_query() {
        let pm2 = Pm2::new("db".to_owned(), PathBuf::from("/srv/.pm2"));
        for (name, is_renamed) in [("db", false), ("", false), ("db-9090", true)] {
            let actual = DetectedManager::Pm2 {
                name: name.to_owned(),
                home: pm2.home.clone(),
            };
            assert_eq!(pm2.is_replaced_by(&actual), is_renamed, "{name}");
        }
    }

    #[test]
    fn schedule_counts_for_the_node_and_for_users_of_its_shared_binary() {
        let install = Install::new("/own/db".into(), None).with_shared(Some("/all/db".into()));
        for (name, program, schedule, is_found) in [
            ("db", "/own/db", "0 3 * * *", true),
            ("db", "/own/db", "0", false),
            ("peer", "/all/db", "0 3 * * *", true),
            ("web", "/srv/web", "0 3 * * *", false),
        ] {
            let settings = serde_json::json!({"pm_exec_path": program, "cron_restart": schedule});
            let entries = [serde_json::json!({"name": name, "pm2_env": settings})];
            let found = find_scheduled(&entries, "db", &install);
            assert_eq!(found, is_found.then_some(name), "{name} {schedule}");
        }
    }

    #[test]
    fn suggested_commands_quote_the_name() {
        let pm2 = Pm2::new("my db".to_owned(), PathBuf::from("/srv/.pm2"));
        let list = r#"[{"name":"my db","pm_id":0,"pm2_env":{"status":"online","watch":true}}]"#;
        let drift = pm2.parse_process_list(list).unwrap().drift;
        for command in [drift, pm2.start_command(), Some(pm2.log_command())] {
            assert!(command.unwrap().contains(" 'my db'"));
        }
    }

    #[test]
    fn odd_settings_do_not_break_the_process_list() {
        let pm2 = Pm2::new("db".to_owned(), PathBuf::from("/srv/.pm2"));
        let list = r#"[{"name":"web","pm2_env":{"status":"online","kill_timeout":"5s","autorestart":"no"}},
            {"name":"db","pm_id":1,"pid":7,"pm2_env":{"status":"online","kill_timeout":"300000","restart_delay":"2000"}}]"#;
        let status = pm2.parse_process_list(list).unwrap();
        assert_eq!(
            (status.kills_early, status.restart_delay),
            (false, Duration::from_secs(2))
        );
    }

    #[test]
    fn slow_stop_counts_as_an_accepted_request() {
        let pm2 = Pm2::new("db".to_owned(), PathBuf::from("/srv/.pm2"));
        let list = |status: &str| format!(r#"[{{"name":"db","pm2_env":{{"status":"{status}"}}}}]"#);
        for verb in ["stop", "restart"] {
            assert!(pm2.has_accepted(verb, &list("stopping")));
            assert_eq!(pm2.has_accepted(verb, &list("stopped")), verb == "stop");
            assert!(!pm2.has_accepted(verb, &list("online")));
            assert!(!pm2.has_accepted(verb, ""));
        }
    }

    #[test]
    fn pid_shows_whether_a_restart_is_pending() {
        let pm2 = Pm2::new("db".to_owned(), PathBuf::from("/srv/.pm2"));
        for (status, pid, state) in [
            ("stopped", "7", ServiceState::AwaitingRestart),
            ("stopped", "0", ServiceState::Stopped),
            ("online", "null", ServiceState::Failed),
        ] {
            let list = format!(
                r#"[{{"name":"db","pm_id":0,"pid":{pid},"pm2_env":{{"status":"{status}"}}}}]"#
            );
            assert_eq!(pm2.parse_process_list(&list).unwrap().state, state);
        }
    }
}

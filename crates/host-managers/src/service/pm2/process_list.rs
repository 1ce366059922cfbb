//! Reads the database's status from the output of `pm2 jlist`.

use std::time::Duration;

use aegis_updates_host_os::{Install, shell_quote};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::{DRAIN_FIRST, Pm2, kill_timeout, pm2_shell_command, program, stored};
use crate::error::Error;
use crate::service::backend::{ServiceState, ServiceStatus};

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

/// Finds a `cron_restart` of the application `name`, or of one that starts its shared binary, which a roll
/// replaces. Blocking.
pub(super) fn find_scheduled<'a>(
    entries: &'a [Value],
    name: &str,
    install: &Install,
) -> Option<&'a str> {
    let is_scheduled = |entry: &&Value| {
        let settings = &entry["pm2_env"];
        let schedule = settings["cron_restart"].as_str();
        schedule.is_some_and(|it| !matches!(it, "" | "0"))
            && (entry["name"] == name || install.is_shared(&program::binary_of(settings)))
    };
    entries.iter().find(is_scheduled)?["name"].as_str()
}

pub(super) fn as_number(value: &Value) -> Option<u64> {
    value.as_u64().or_else(|| value.as_str()?.parse().ok())
}

impl Pm2 {
    /// Whether the process list shows that PM2 has acted on a `stop` or `restart` request.
    pub(super) fn has_accepted(&self, verb: &str, list: &str) -> bool {
        self.find_entry(list).is_ok_and(|entry: ProcessEntry| {
            let status = entry.pm2_env.status.as_str();
            matches!((verb, status), (_, "stopping") | ("stop", "stopped"))
        })
    }

    pub(super) fn parse_process_list(&self, output: &str) -> Result<ServiceStatus, Error> {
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

    pub(super) fn parse_entries(&self, output: &str) -> Result<Vec<Value>, Error> {
        // PM2 may print notices before the JSON.
        let list = output.find("[{").or_else(|| output.find("[]"));
        let list = list.and_then(|at| output.get(at..)).unwrap_or_default();
        serde_json::from_str(list.trim()).map_err(|error| self.parse_error(&error))
    }

    fn parse_error(&self, error: &serde_json::Error) -> Error {
        self.error(format!("failed to parse the process list: {error}"))
    }

    pub(super) fn find_entry<T: DeserializeOwned>(&self, output: &str) -> Result<T, Error> {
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
        let settings = self.pm2_env;
        let pid = self.pid.filter(|pid| *pid != 0);
        let state = match settings.status.as_str() {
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
        let watches_files = !matches!(settings.watch, Value::Null | Value::Bool(false));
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
            is_stop_requested: state == ServiceState::Stopped && settings.autorestart,
            is_stopping: settings.status == "stopping",
            request_mark: as_number(&settings.created_at),
            auto_restart: settings.autorestart,
            restart_delay: Duration::from_millis(
                as_number(&settings.restart_delay)
                    .max(as_number(&settings.prev_restart_delay))
                    .unwrap_or(0),
            ),
            // PM2 also reports 0 for a process that a signal killed.
            last_exit: settings
                .exit_code
                .filter(|code| *code != 0)
                .map(|code| format!("exit status {code}")),
            drift,
            restart_count: settings.restart_time,
            command_pid: pid,
            ..ServiceStatus::new(state)
        }
    }
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use super::*;
    use crate::service::backend::ServiceBackend as _;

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
            pid: Some(7),
            kills_early: true,
            restart_count: 4,
            command_pid: Some(7),
            ..ServiceStatus::new(ServiceState::Up)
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

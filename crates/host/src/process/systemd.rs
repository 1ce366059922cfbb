//! Queries and controls a database that runs as a systemd unit, using `systemctl`. This is one of
//! the backends of `ExternalManager`.
//!
//! It also detects drift: changes to the unit that a restart would apply and a rollback could not
//! undo.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::process::Command;

use super::external::{ServiceBackend, ServiceState, ServiceStatus, run};
use super::{Error, proc};

/// The shortest safe `TimeoutStopSec`. The database may need this long to save its data.
const MIN_STOP_TIMEOUT: Duration = Duration::from_secs(300);
const PROPERTIES: &str = "LoadState,ActiveState,SubState,MainPID,NRestarts,Restart,TimeoutStopUSec,ExecStart,Environment,EnvironmentFiles";

pub struct Systemd {
    unit: String,
}

impl Systemd {
    /// Takes a unit name such as `aegis.service`. The suffix is optional.
    pub fn new(unit: &str) -> Self {
        let unit = if unit.contains('.') {
            unit.to_owned()
        } else {
            format!("{unit}.service")
        };
        Self { unit }
    }

    async fn run_systemctl(&self, arguments: &[&str]) -> Result<(), Error> {
        let mut command = systemctl();
        command.args(arguments).arg(&self.unit);
        run(&self.name(), command).await.map(drop)
    }

    async fn properties(&self) -> Result<BTreeMap<String, String>, Error> {
        let mut command = systemctl();
        command.args(["show", "--property", PROPERTIES, &self.unit]);
        let output = run(&self.name(), command).await?;
        let values: BTreeMap<_, _> = output
            .lines()
            .filter_map(|line| line.split_once('='))
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
            .collect();
        match values.get("LoadState").map(String::as_str) {
            Some("loaded") => Ok(values),
            Some("masked") => Err(Error::Manager {
                manager: self.name(),
                why: format!("the unit is masked; run `systemctl unmask {}`", self.unit),
            }),
            state => Err(Error::Manager {
                manager: self.name(),
                why: format!(
                    "unit not found ({}); check `database.unit`",
                    state.unwrap_or("no load state reported")
                ),
            }),
        }
    }
}

fn systemctl() -> Command {
    let mut command = Command::new("systemctl");
    command.env("LC_ALL", "C").arg("--no-pager");
    command
}

/// Describes how the unit's command line differs from that of the running process, as in "with `2`
/// instead of `1`".
fn describe_argument_change(running: &[String], unit_args: &str) -> String {
    let unit_args: Vec<&str> = unit_args.split(' ').collect();
    let running: Vec<&str> = running.iter().flat_map(|word| word.split(' ')).collect();
    let difference = |these: &[&str], those: &[&str]| {
        let difference = these.iter().filter(|word| !those.contains(word));
        difference.copied().collect::<Vec<_>>().join(" ")
    };
    match (
        difference(&unit_args, &running),
        difference(&running, &unit_args),
    ) {
        (added, removed) if added.is_empty() && removed.is_empty() => {
            "with its arguments in a different order".to_owned()
        }
        (added, removed) if removed.is_empty() => {
            format!("with the additional arguments `{added}`")
        }
        (added, removed) if added.is_empty() => format!("without `{removed}`"),
        (added, removed) => format!("with `{added}` instead of `{removed}`"),
    }
}

/// Derives the service status from the output of `systemctl show`, and from the command line and
/// environment of the running process.
fn service_status(
    unit: &str,
    properties: &BTreeMap<String, String>,
    running_args: Option<Vec<String>>,
    process_env: Option<&BTreeMap<String, String>>,
) -> ServiceStatus {
    let lookup = |name: &str| properties.get(name).map_or("", String::as_str);
    let state = match (lookup("ActiveState"), lookup("SubState")) {
        (_, "auto-restart" | "auto-restart-queued") => ServiceState::AwaitingRestart,
        ("failed", _) => ServiceState::Failed,
        ("inactive", _) => ServiceState::Stopped,
        _ => ServiceState::Up,
    };
    // systemd treats death by SIGTERM, or exit status 0 after it, as a clean exit.
    let restarts_automatically = matches!(lookup("Restart"), "always" | "on-success");
    let stop_timeout = parse_time_span(lookup("TimeoutStopUSec"));
    let kills_early = stop_timeout.is_some_and(|after| after < MIN_STOP_TIMEOUT);
    let stop_blocker = kills_early.then(|| {
        let after = lookup("TimeoutStopUSec");
        format!(
            "systemd would kill the database {after} into a shutdown, possibly while it is saving data; edit {unit} \
             and set TimeoutStopSec=300"
        )
    });
    // Report the first of: a restart that could kill the database early, changed arguments, and
    // changed environment variables.
    let drift = match argv(lookup("ExecStart")).zip(running_args) {
        _ if !restarts_automatically && kills_early => stop_blocker
            .as_ref()
            .map(|why| format!("{why} or Restart=always")),
        Some((unit_args, running_args)) if unit_args != running_args.join(" ") => Some(format!(
            "{unit} would restart the database {}, which a rollback cannot undo",
            describe_argument_change(&running_args, &unit_args)
        )),
        // `EnvironmentFile=` overrides `Environment=`, so a unit that has one cannot be compared.
        _ => process_env
            .filter(|_| lookup("EnvironmentFiles").is_empty())
            .map(|process_env| changed_variables(&words(lookup("Environment")), process_env).join("`, `"))
            .filter(|names| !names.is_empty())
            .map(|names| {
                format!(
                    "{unit} would restart the database with different values for `{names}`, which a rollback cannot undo"
                )
            }),
    };
    let pid = lookup("MainPID").parse().ok();
    ServiceStatus {
        pid: pid.filter(|pid| *pid != 0),
        state,
        auto_restart: restarts_automatically,
        drift,
        stop_blocker,
        restart_count: lookup("NRestarts").parse().unwrap_or(0),
    }
}

/// Returns the names of the unit's variables that are missing or different in the process. The
/// values are left out because they may be secrets.
fn changed_variables(
    unit_variables: &[String],
    process_env: &BTreeMap<String, String>,
) -> Vec<String> {
    let pairs = unit_variables
        .iter()
        .filter_map(|word| word.split_once('='));
    let differs = |(name, value): &(&str, &str)| {
        process_env
            .get(*name)
            .is_none_or(|process_env| process_env != value)
    };
    pairs
        .filter(differs)
        .map(|(name, _)| name.to_owned())
        .collect()
}

/// Splits a list that systemd printed. It quotes words that contain spaces, and escapes quotes and
/// backslashes with a backslash.
fn words(text: &str) -> Vec<String> {
    let (mut words, mut word, mut quoted) = (Vec::new(), String::new(), false);
    let mut characters = text.chars();
    while let Some(character) = characters.next() {
        match character {
            '"' => quoted = !quoted,
            '\\' => word.extend(characters.next()),
            ' ' if !quoted => words.push(std::mem::take(&mut word)),
            character => word.push(character),
        }
    }
    words.push(word);
    words.retain(|word| !word.is_empty());
    words
}

/// Extracts the command line from an `ExecStart` property, which looks like `{ path=/x/db ;
/// argv[]=/x/db --port 1 ; ignore_errors=no ; … }`.
///
/// Returns `None` if it contains variables, because systemd only expands them at start.
fn argv(command: &str) -> Option<String> {
    let (_, rest) = command.split_once("argv[]=")?;
    let (argv, _) = rest.split_once(" ; ")?;
    (!argv.contains('$')).then(|| argv.to_owned())
}

/// Parses a systemd time span such as `1min 30s`. Returns `None` for `infinity`.
fn parse_time_span(text: &str) -> Option<Duration> {
    let units = [
        ("us", 0.000_001),
        ("ms", 0.001),
        ("min", 60.0),
        ("s", 1.0),
        ("h", 3_600.0),
        ("d", 86_400.0),
        ("w", 604_800.0),
    ];
    let seconds = text.split_whitespace().map(|part| {
        let (_, unit_seconds) = units.iter().find(|(unit, _)| {
            let number = part.strip_suffix(unit);
            number.is_some_and(|number| number.parse::<f64>().is_ok())
        })?;
        let number = part.trim_end_matches(|char: char| char.is_ascii_alphabetic());
        Some(number.parse::<f64>().ok()? * unit_seconds)
    });
    let seconds: Option<f64> = seconds.sum();
    seconds.map(|seconds| Duration::try_from_secs_f64(seconds).unwrap_or(Duration::MAX))
}

impl ServiceBackend for Systemd {
    fn name(&self) -> String {
        format!("systemd ({})", self.unit)
    }

    fn log_command(&self) -> String {
        format!("journalctl -u {}", self.unit)
    }

    fn query_status(&self) -> BoxFuture<'_, Result<ServiceStatus, Error>> {
        Box::pin(async move {
            let properties = self.properties().await?;
            let pid = properties.get("MainPID").and_then(|pid| pid.parse().ok());
            let running = pid.and_then(proc::command_line);
            let process_env = pid.and_then(proc::environment);
            Ok(service_status(
                &self.unit,
                &properties,
                running,
                process_env.as_ref(),
            ))
        })
    }

    fn start(&self) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            // This fails if systemd has unloaded the unit, but then there is nothing to reset.
            let _ = self.run_systemctl(&["reset-failed"]).await;
            // `start` would wait for a pending automatic restart. `restart` does not, and it is
            // safe because the database is not running.
            self.run_systemctl(&["restart", "--no-block"]).await
        })
    }

    fn restart(&self) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(self.run_systemctl(&["restart", "--no-block"]))
    }

    fn stop(&self) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(self.run_systemctl(&["stop", "--no-block"]))
    }

    fn status_cache_ttl(&self) -> Duration {
        Duration::from_secs(30)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the status for the `systemctl show` output `text` and a process with this command
    /// line.
    fn lookup(text: &str, command_line: &str) -> ServiceStatus {
        let pairs = text.lines().filter_map(|line| line.trim().split_once('='));
        let properties = pairs.map(|(name, value)| (name.to_owned(), value.to_owned()));
        let command_line = command_line.split_whitespace().map(str::to_owned).collect();
        let process_env = [("A", "1"), ("B", "two \"words\"")];
        let process_env = process_env.map(|(name, value)| (name.to_owned(), value.to_owned()));
        service_status(
            "aegis.service",
            &properties.collect(),
            Some(command_line),
            Some(&process_env.into()),
        )
    }

    #[test]
    fn parses_systemctl_show_output() {
        let active_unit = "ActiveState=active\nSubState=running\nMainPID=12\nNRestarts=2\nRestart=always\nTimeoutStopUSec=1min 30s\n\
                    ExecStart={ path=/x/db ; argv[]=/x/db --port 1 ; ignore_errors=no ; pid=12 }";
        let status = lookup(active_unit, "/x/db --port 1");
        assert_eq!(
            (
                status.pid,
                status.state,
                status.auto_restart,
                status.restart_count
            ),
            (Some(12), ServiceState::Up, true, 2)
        );
        assert_eq!(status.drift, None);
        // A changed environment is drift, unless the unit has an environment file.
        let drift_with_env = |environment| {
            lookup(
                &format!("{active_unit}\nEnvironment={environment}"),
                "/x/db --port 1",
            )
            .drift
        };
        assert_eq!(drift_with_env("A=1 \"B=two \\\"words\\\"\""), None);
        assert_eq!(
            drift_with_env("A=2\nEnvironmentFiles=/etc/aegis (ignore_errors=no)"),
            None
        );
        let drift = drift_with_env("A=2 C=3").unwrap();
        assert!(drift.contains("different values for `A`, `C`"), "{drift}");
        // So are changed arguments.
        let drift = lookup(active_unit, "/x/db --port 2").drift.unwrap();
        assert!(drift.contains("with `1` instead of `2`"), "{drift}");
        // Without automatic restarts, a short stop timeout is drift too.
        let no_restart = active_unit.replace("always", "no");
        let drift = lookup(&no_restart, "/x/db --port 1").drift.unwrap();
        assert!(drift.contains("TimeoutStopSec=300"), "{drift}");
        let no_timeout = no_restart.replace("1min 30s", "infinity");
        assert_eq!(lookup(&no_timeout, "/x/db --port 1").drift, None);
        for (text, state) in [
            (
                "ActiveState=activating\nSubState=auto-restart",
                ServiceState::AwaitingRestart,
            ),
            ("ActiveState=failed\nMainPID=0", ServiceState::Failed),
            ("ActiveState=inactive\nMainPID=0", ServiceState::Stopped),
        ] {
            let status = lookup(text, "");
            assert_eq!((status.pid, status.state), (None, state));
        }
    }

    #[test]
    fn parses_time_spans() {
        assert_eq!(parse_time_span("1min 30s"), Some(Duration::from_secs(90)));
        assert_eq!(parse_time_span("1.5s"), Some(Duration::from_millis(1_500)));
        assert_eq!(parse_time_span("500ms"), Some(Duration::from_millis(500)));
        assert_eq!(parse_time_span("infinity"), None);
    }
}

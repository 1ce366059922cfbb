//! Queries and controls a database that runs as a systemd unit, using `systemctl`. This is one of
//! the backends of `ExternalManager`.
//!
//! `ownership` decides which processes belong to a unit, and `drift` detects changes to the unit.
//! `setup` recognizes a start that failed before the database was executed.

pub(crate) mod credentials;
mod dependents;
mod drift;
pub(crate) mod drop_in;
mod next_start;
mod ownership;
pub(crate) mod program;
mod setup;
pub(crate) mod stop_guard;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::process::Command;

use self::drift::DirectProcess;
pub use self::drift::words;
pub use self::next_start::Sight;
pub use self::ownership::unit_of;
pub(crate) use self::ownership::{find_rival, started_process};
use aegis_updates_host_os::{Install, Launch, proc, run_blocking, shell_quote};

use self::stop_guard::StopGuard;
use super::backend::{ServiceBackend, ServiceState, ServiceStatus, Wrapping};
use super::detect::DetectedManager;
use super::obstacle::{MIN_WATCHDOG, Obstacle};
use super::relocation::Relocation;
use crate::commands::run;
use crate::error::Error;
use crate::launch_inputs::LaunchInputs;
use crate::service::change::ServiceChange;
use crate::service::declared::Declared;
use crate::stop::StopSignal;

/// The daemon creates these units again after every stop. See `stop_unit`.
pub const SECRETS_UNIT_PREFIX: &str = "aegis-updates-secrets-";
/// The shortest safe `TimeoutStopSec`. The database may need this long to save its data.
const MIN_STOP_TIMEOUT: Duration = Duration::from_secs(300);
const PROPERTIES: &str = "LoadState,ActiveState,SubState,Job,MainPID,NRestarts,Restart,RestartUSec,KillMode,TimeoutStopUSec,\
    Result,ExecStartPre,ExecStart,ExecMainCode,ExecMainStatus,Environment,EnvironmentFiles,BindPaths,BindReadOnlyPaths,DropInPaths,\
    ExecStartEx,Transient,RefuseManualStart,RefuseManualStop,RuntimeDirectoryPreserve,ControlPID,ControlGroup,ExecStop,KillSignal,\
    ConditionResult,ConditionTimestampMonotonic,NeedDaemonReload,WatchdogUSec,\
    InactiveExitTimestampMonotonic,ActiveExitTimestampMonotonic,ExecMainExitTimestampMonotonic";

/// The output of `systemctl show`.
struct Properties(BTreeMap<String, String>);

impl Properties {
    /// A property that is printed several times gets one line per value.
    fn parse(output: &str) -> Self {
        let mut values: BTreeMap<String, String> = BTreeMap::new();
        for (name, value) in output.lines().filter_map(|line| line.split_once('=')) {
            let entry = values.entry(name.to_owned());
            entry
                .and_modify(|earlier| *earlier = format!("{earlier}\n{value}"))
                .or_insert_with(|| value.to_owned());
        }
        Self(values)
    }

    /// Blocking.
    fn query(unit: &str, properties: &str) -> Option<Self> {
        let mut command = systemctl();
        command.args(["show", "--property", properties, "--", unit]);
        let output = command.as_std_mut().output().ok()?;
        Some(Self::parse(&String::from_utf8_lossy(&output.stdout)))
    }

    /// Returns an empty string for a missing property.
    fn get(&self, name: &str) -> &str {
        self.0.get(name).map_or("", String::as_str)
    }

    fn main_pid(&self) -> Option<u32> {
        self.get("MainPID").parse().ok().filter(|pid| *pid != 0)
    }

    /// Whether a condition has failed. The result is also `no` before the unit's first start.
    fn was_start_skipped(&self) -> bool {
        self.get("ConditionResult") == "no" && self.get("ConditionTimestampMonotonic") != "0"
    }

    /// systemd treats death by SIGTERM, or exit status 0 after it, as a clean exit.
    fn restarts_automatically(&self) -> bool {
        matches!(self.get("Restart"), "always" | "on-success") && self.get("SubState") != "exited"
    }

    /// Whether the unit's last run began to stop before its main process exited, which shows a request.
    /// The times are zero if systemd has unloaded the unit since.
    fn stopped_before_exit(&self) -> bool {
        let time = |name: &str| self.get(name).parse::<u64>().unwrap_or(0);
        let stop = time("ActiveExitTimestampMonotonic");
        time("InactiveExitTimestampMonotonic") < stop
            && stop < time("ExecMainExitTimestampMonotonic")
    }

    /// Before the main process, a wrapper or `ExecStartPre=` runs. `ExecStartPost=` delays nothing.
    fn command_pid(&self) -> Option<u32> {
        let control = self.get("ControlPID").parse().ok().filter(|pid| *pid != 0);
        match self.get("SubState") {
            "start-post" => self.main_pid(),
            state if state.starts_with("stop") => control,
            _ => control.or(self.main_pid()),
        }
    }

    /// Describes how the main process ended. `ExecMainCode` is a `CLD_*` value from waitid(2).
    fn last_exit(&self) -> Option<String> {
        let status = self.get("ExecMainStatus");
        match self.get("ExecMainCode") {
            "1" => Some(format!("exit status {status}")),
            "2" | "3" => Some(format!("signal {status}")),
            _ => None,
        }
    }
}

pub struct Systemd {
    pub unit: String,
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

    async fn show(&self, unit: &str, properties: &str) -> Result<Properties, Error> {
        let mut command = systemctl();
        command.args(["show", "--property", properties, "--", unit]);
        Ok(Properties::parse(&run(&self.name(), command).await?))
    }

    async fn properties(&self) -> Result<Properties, Error> {
        let properties = self.show(&self.unit, PROPERTIES).await?;
        let why = match properties.get("LoadState") {
            "loaded" => return Ok(properties),
            "masked" => format!(
                "the unit is masked; run `systemctl unmask {}`",
                shell_quote(&self.unit)
            ),
            state => format!("unit not found ({state}); check `database.unit`"),
        };
        Err(Error::manager(self.name(), why))
    }
}

pub fn systemctl() -> Command {
    let mut command = Command::new("systemctl");
    command.env("LC_ALL", "C").arg("--no-pager");
    command
}

/// What `/proc` shows of a unit's processes.
#[derive(Default)]
struct UnitProcesses {
    /// Whether any process is in the unit's control group.
    any: bool,
    /// The database's PID.
    database: Option<u32>,
    /// See `stop_guard::has_wrapper`.
    has_wrapper: bool,
    direct: Option<DirectProcess>,
    launch_inputs: LaunchInputs,
    setup_failure: Option<String>,
    /// Whether this process may add a drop-in.
    is_root: bool,
}

impl UnitProcesses {
    /// `programs` are the paths that the database may be executing. Blocking.
    fn read(unit: &str, properties: &Properties, programs: &[PathBuf]) -> Self {
        let main = properties.main_pid();
        // The database is outside the main process's tree if a script put it in the background.
        let in_unit = || {
            let pids = proc::processes().unwrap_or_default().into_iter();
            pids.filter(|pid| ownership::is_in_unit(*pid, unit))
        };
        let database = main.and_then(|main| proc::find_in_process_tree(main, programs));
        let database =
            database.or_else(|| in_unit().find(|pid| proc::is_executing(*pid, programs)));
        // `ExecStartPre=` may run the same binary, for example to check its configuration.
        let database = database.filter(|_| properties.get("SubState") != "start-pre");
        let direct = database.and_then(|pid| DirectProcess::read(properties, pid, programs));
        let inputs = database.map(|pid| drift::launch_inputs(properties, pid, direct.is_some()));
        Self {
            any: main.or(database).or_else(|| in_unit().next()).is_some(),
            database,
            has_wrapper: database.is_some_and(|pid| stop_guard::has_wrapper(unit, pid)),
            direct,
            launch_inputs: inputs.unwrap_or_default(),
            setup_failure: setup::failure(properties, programs),
            is_root: rustix::process::geteuid().is_root(),
        }
    }
}

fn service_status(unit: &str, properties: &Properties, processes: UnitProcesses) -> ServiceStatus {
    let state = match (properties.get("ActiveState"), properties.get("SubState")) {
        (_, "auto-restart" | "auto-restart-queued") => ServiceState::AwaitingRestart,
        // A `Type=oneshot` unit stays active after the database that it started has exited.
        ("active", "exited") if !processes.any && properties.get("Job").is_empty() => {
            ServiceState::Failed
        }
        ("failed", _) => ServiceState::Failed,
        // No operator has stopped a unit whose restart the start lock prevented.
        ("inactive", _) if properties.was_start_skipped() => ServiceState::Failed,
        ("inactive", _) => ServiceState::Stopped,
        _ => ServiceState::Up,
    };
    let auto_restart = properties.restarts_automatically();
    let is_child = processes.database.is_some() && processes.database != properties.main_pid();
    let gets_signal = gets_signal(properties, is_child);
    let can_guard = processes.is_root && !properties.must_stay_active();
    let is_wrapped = can_guard && (processes.has_wrapper || !gets_signal);
    let wrapping = match processes.database {
        _ if !is_wrapped => Wrapping::None,
        // systemd skips `ExecStop=` if the unit is still starting or reloading.
        Some(pid)
            if properties.has_stop_command_for(pid)
                && properties.get("ActiveState") == "active" =>
        {
            Wrapping::Guarded
        }
        _ => Wrapping::Exposed,
    };
    // A wrapped database exits before systemd's own signal and timeout apply.
    let stop_blocker = stop_blocker(unit, properties, is_child).filter(|_| !is_wrapped);
    let is_blocked = stop_blocker.is_some();
    let missing_guard =
        StopGuard::missing(unit, properties, processes.database, is_wrapped, is_blocked)
            .filter(|_| can_guard);
    // Without automatic restarts, every update stops the database through systemd.
    let unsafe_restart = stop_blocker
        .clone()
        .filter(|_| !auto_restart && missing_guard != Some(StopGuard::LongerTimeout));
    let changes = || processes.direct.as_ref()?.drift(unit, properties);
    ServiceStatus {
        pid: processes.database,
        request_mark: None,
        program: properties.program(),
        unit_command: properties
            .program()
            .zip(drift::command_line(properties).map(str::to_owned)),
        state,
        is_stop_requested: match state {
            ServiceState::Stopped => auto_restart || properties.stopped_before_exit(),
            // The stop has outlasted `TimeoutStopSec=`, so systemd has killed the database.
            ServiceState::Failed => {
                properties.get("Result") == "timeout" && properties.stopped_before_exit()
            }
            _ => false,
        },
        // A unit also deactivates after a crash, a watchdog timeout or a failed start. It then has no job,
        // or another result.
        is_stopping: properties.get("ActiveState") == "deactivating"
            && !properties.get("Job").is_empty()
            && properties.get("Result") == "success",
        auto_restart,
        restart_delay: parse_time_span(properties.get("RestartUSec")).unwrap_or_default(),
        drift: unsafe_restart.or_else(changes),
        obstacle: short_watchdog(unit, properties),
        unit_to_reload: drop_in::has_unloaded_edit(unit, properties).then(|| unit.to_owned()),
        launch_inputs: processes.launch_inputs,
        stop_blocker,
        kills_early: false,
        wrapping,
        stop_signal: StopSignal::from_number(properties.get("KillSignal")).filter(|_| gets_signal),
        missing_guard,
        restart_count: properties.get("NRestarts").parse().unwrap_or(0),
        last_exit: properties.last_exit(),
        is_start_pending: !properties.get("Job").is_empty(),
        setup_failure: processes.setup_failure,
        command_pid: properties.command_pid(),
        stop_command_group: (processes.database.is_some() && properties.has_own_stop_command())
            .then(|| properties.get("ControlGroup").to_owned()),
    }
}

/// `WatchdogUSec` is the limit of the current run, and zero or `infinity` without a watchdog.
fn short_watchdog(unit: &str, properties: &Properties) -> Option<Obstacle> {
    let limit = properties.get("WatchdogUSec");
    let is_short = parse_time_span(limit).is_some_and(|it| !it.is_zero() && it < MIN_WATCHDOG);
    is_short.then(|| Obstacle::Watchdog {
        unit: unit.to_owned(),
        limit: limit.to_owned(),
    })
}

/// Whether `systemctl stop` sends SIGTERM to the database.
fn gets_signal(properties: &Properties, is_child: bool) -> bool {
    match properties.get("KillMode") {
        "none" => false,
        "process" | "mixed" => !is_child,
        _ => true,
    }
}

/// Returns the settings without which `systemctl stop` would not let the database exit cleanly.
/// `is_child` is set if the database is not the unit's main process.
fn missing_stop_settings(properties: &Properties, is_child: bool) -> Vec<String> {
    let mut settings = Vec::new();
    if !gets_signal(properties, is_child) {
        settings.push("KillMode=control-group".to_owned());
    }
    let timeout = parse_time_span(properties.get("TimeoutStopUSec"));
    if timeout.is_some_and(|it| it < MIN_STOP_TIMEOUT) {
        settings.push(format!("TimeoutStopSec={}", MIN_STOP_TIMEOUT.as_secs()));
    }
    settings
}

/// Explains what the unit lacks for a clean stop, with the command that corrects it.
fn stop_blocker(unit: &str, properties: &Properties, is_child: bool) -> Option<String> {
    let settings = missing_stop_settings(properties, is_child);
    if settings.is_empty() {
        return None;
    }
    let (timeout, kill_mode) = (
        properties.get("TimeoutStopUSec"),
        properties.get("KillMode"),
    );
    let why = match gets_signal(properties, is_child) {
        false => {
            format!("with KillMode={kill_mode}, systemd would not send SIGTERM to the database")
        }
        true => format!(
            "systemd would kill the database {timeout} into a shutdown, possibly while it is saving data"
        ),
    };
    let command = drop_in_command(unit, "stop", &settings.join("\n"));
    Some(format!("{why}; run `{command}`"))
}

/// Returns a shell command that appends `[Service]` settings, one per line, to the drop-in file
/// `name.conf` of a unit and reloads systemd.
pub fn drop_in_command(unit: &str, name: &str, settings: &str) -> String {
    let directory = shell_quote(&format!("/etc/systemd/system/{unit}.d"));
    let lines: Vec<String> = settings.lines().map(shell_quote).collect();
    format!(
        "mkdir -p {directory} && printf '%s\\n' '[Service]' {} >> {directory}/{name}.conf && systemctl daemon-reload",
        lines.join(" ")
    )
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

    fn log_tail(&self, lines: usize) -> BoxFuture<'_, Result<String, Error>> {
        let mut command = Command::new("journalctl");
        command.args(["--no-pager", "--quiet", "--output=cat"]);
        // Unlike `--unit`, this leaves out the messages of systemd itself.
        command.arg(format!("_SYSTEMD_UNIT={}", self.unit));
        command.arg(format!("--lines={lines}"));
        Box::pin(async move { run(&self.name(), command).await })
    }

    fn is_replaced_by(&self, actual: &DetectedManager) -> bool {
        matches!(actual, DetectedManager::Systemd { unit } if *unit != self.unit)
    }

    fn start_command(&self) -> Option<String> {
        let unit = shell_quote(&self.unit);
        Some(format!(
            "systemctl reset-failed {unit}; systemctl restart {unit}"
        ))
    }

    fn query_status<'a>(
        &'a self,
        install: &'a Install,
    ) -> BoxFuture<'a, Result<ServiceStatus, Error>> {
        Box::pin(async move {
            let mut properties = self.properties().await?;
            let (unit, install) = (self.unit.clone(), install.clone());
            let status = run_blocking(move || {
                properties.hide_relocation(&install);
                let processes =
                    UnitProcesses::read(&unit, &properties, &install.executable_paths());
                let program = properties.started_binary(&install, processes.database);
                let status = service_status(&unit, &properties, processes);
                // A wrapper may start the database again itself, and so without the unit's new mount.
                let is_wrapped = status.pid.is_some() && status.pid != properties.main_pid();
                let needs_unit_restart = is_wrapped && install.shared().is_some();
                ServiceStatus {
                    program,
                    auto_restart: status.auto_restart && !needs_unit_restart,
                    ..status
                }
            });
            Ok(status.await)
        })
    }

    fn declared<'a>(
        &'a self,
        install: &'a Install,
        running: &'a Launch,
    ) -> BoxFuture<'a, Result<Declared, Error>> {
        Box::pin(async move {
            Ok(Declared::Unit(Box::new(
                self.next_start(install, running, Sight::Sandboxed).await?,
            )))
        })
    }

    fn active_dependents(&self) -> BoxFuture<'_, Result<BTreeSet<String>, Error>> {
        Box::pin(async move {
            let mut units = self.stopped_with(&self.unit).await?;
            units.remove(&self.unit);
            Ok(units)
        })
    }

    fn stop_dependents<'a>(
        &'a self,
        units: &'a BTreeSet<String>,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(self.stop_units(units))
    }

    fn start_dependents<'a>(
        &'a self,
        units: &'a BTreeSet<String>,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(self.start_units(units))
    }

    fn start(&self, _state: ServiceState) -> BoxFuture<'_, Result<(), Error>> {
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

    fn relocation(&self) -> Option<Relocation> {
        let unit = self.unit.clone();
        Some(Relocation::Systemd { unit })
    }

    fn pending_cleanup(&self) -> Option<ServiceChange> {
        let unit = self.unit.clone();
        self.has_stop_guard()
            .then_some(ServiceChange::RemoveStopGuard { unit })
    }

    fn stop(&self) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(self.run_systemctl(&["stop", "--no-block"]))
    }

    fn own_stop_timeout(&self) -> BoxFuture<'_, Result<Duration, Error>> {
        Box::pin(async move {
            let properties = self.properties().await?;
            let timeout = self.read_own_stop_timeout(&properties).await;
            Ok(parse_time_span(&timeout).unwrap_or(Duration::MAX))
        })
    }

    fn counts_restarts(&self) -> bool {
        true
    }

    fn status_cache_ttl(&self) -> Duration {
        Duration::from_secs(30)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ACTIVE: &str = "ActiveState=active\nSubState=running\nMainPID=12\nNRestarts=2\nRestart=always\nKillMode=control-group\n\
        TimeoutStopUSec=1min 30s\nExecStart={ path=/x/db ; argv[]=/x/db --port 1 ; ignore_errors=no ; pid=12 }";

    /// Returns the status for the `systemctl show` output `text` and a main process with this
    /// command line.
    fn direct_status(text: &str, command_line: &str) -> ServiceStatus {
        let environment = [("A", "1"), ("B", "two \"words\"")];
        let direct = DirectProcess {
            arguments: command_line.split(' ').map(str::to_owned).collect(),
            environment: environment
                .map(|(name, value)| (name.to_owned(), value.to_owned()))
                .into(),
        };
        let processes = UnitProcesses {
            any: true,
            database: Some(12),
            direct: Some(direct),
            ..UnitProcesses::default()
        };
        service_status("aegis.service", &Properties::parse(text), processes)
    }

    #[test]
    fn unit_that_changed_on_disk_is_reported() {
        let status = |extra: &str| direct_status(&format!("{ACTIVE}\n{extra}"), "/x/db --port 1");
        assert_eq!(status("NeedDaemonReload=no").unit_to_reload, None);
        assert!(status("NeedDaemonReload=yes").unit_to_reload.is_some());
        // This tool has removed its drop-in, and is about to reload.
        let own_edit = "NeedDaemonReload=yes\nDropInPaths=/run/x/zz-aegis-updates-stop.conf";
        assert_eq!(status(own_edit).unit_to_reload, None);
    }

    #[test]
    fn short_watchdog_is_an_obstacle() {
        let obstacle = |limit: &str| {
            direct_status(&format!("{ACTIVE}\nWatchdogUSec={limit}"), "/x/db --port 1").obstacle
        };
        for limit in ["", "0", "infinity", "5min"] {
            assert_eq!(obstacle(limit), None, "{limit}");
        }
        let advice = obstacle("1min 30s").unwrap().to_string();
        assert!(advice.contains("WatchdogSec=300 >> "), "{advice}");
    }

    #[test]
    fn changed_arguments_and_variables_are_drift() {
        let drift =
            |extra: &str| direct_status(&format!("{ACTIVE}\n{extra}"), "/x/db --port 1").drift;
        assert_eq!(drift("Environment=A=1 \"B=two \\\"words\\\"\""), None);
        assert_eq!(
            drift("Environment=A=2\nEnvironmentFiles=/etc/aegis (ignore_errors=no)"),
            None
        );
        let variables = drift("Environment=A=2 C=3").unwrap();
        assert!(
            variables.contains("different values for `A`, `C`"),
            "{variables}"
        );
        let arguments = direct_status(ACTIVE, "/x/db --port 2").drift.unwrap();
        assert!(
            arguments.contains("with `--port 1` instead of `--port 2`"),
            "{arguments}"
        );
    }

    #[test]
    fn short_stop_timeout_is_drift_without_root_and_automatic_restarts() {
        let status = direct_status(ACTIVE, "/x/db --port 1");
        assert_eq!((status.drift, status.restart_count), (None, 2));
        for policy in ["no", "on-failure", "on-abnormal"] {
            let unit = ACTIVE.replace("always", policy);
            let drift = direct_status(&unit, "/x/db --port 1").drift.unwrap();
            assert!(
                drift.contains("TimeoutStopSec=300 >> /etc/systemd/system/aegis.service.d/"),
                "{drift}"
            );
            let unit = unit.replace("1min 30s", "infinity");
            assert_eq!(direct_status(&unit, "/x/db --port 1").drift, None);
        }
    }

    #[test]
    fn kill_mode_must_reach_a_wrapped_database() {
        for (kill_mode, is_blocked) in
            [("control-group", false), ("mixed", true), ("process", true)]
        {
            let unit = ACTIVE
                .replace("control-group", kill_mode)
                .replace("1min 30s", "infinity");
            let blocker = stop_blocker("aegis.service", &Properties::parse(&unit), true);
            assert_eq!(blocker.is_some(), is_blocked, "{kill_mode}");
        }
    }

    #[test]
    fn wrapper_decides_the_guard_and_the_fence_ignores_our_command() {
        use StopGuard::{LongerTimeout, StopCommand, Wrapper};
        use Wrapping::{Exposed, Guarded};
        let own = "ExecStop={ path=/x/flush ; argv[]=/x/flush }";
        let ours = |pid| {
            format!("ExecStop={{ argv[]=/bin/sh /run/zz-aegis-updates-stop.sh {pid} 5 /x/db }}")
        };
        let loaded = "DropInPaths=/run/systemd/system/aegis.service.d/zz-aegis-updates-stop.conf";
        let status_of = |unit: &str, has_wrapper| {
            let processes = UnitProcesses {
                database: Some(12),
                has_wrapper,
                is_root: true,
                ..UnitProcesses::default()
            };
            service_status("aegis.service", &Properties::parse(unit), processes)
        };
        for (extra, wrapping, guard, opens_fence) in [
            (String::new(), Exposed, Some(Wrapper), false),
            (loaded.to_owned(), Exposed, None, false),
            (own.to_owned(), Exposed, Some(StopCommand), true),
            (format!("{loaded}\n{own}"), Exposed, Some(StopCommand), true),
            (
                format!("{loaded}\n{own}\n{}", ours(12)),
                Guarded,
                None,
                true,
            ),
            (
                format!("{loaded}\n{own}\n{}", ours(123)),
                Exposed,
                Some(StopCommand),
                true,
            ),
            (format!("{loaded}\n{}", ours(12)), Guarded, None, false),
            ("Transient=yes".to_owned(), Wrapping::None, None, false),
        ] {
            let status = status_of(&format!("{ACTIVE}\n{extra}"), true);
            assert_eq!(
                (status.wrapping, status.missing_guard),
                (wrapping, guard),
                "{extra}"
            );
            assert_eq!(status.stop_command_group.is_some(), opens_fence, "{extra}");
            assert_eq!(status.stop_blocker.is_some(), wrapping == Wrapping::None);
        }
        let plain = status_of(&format!("{ACTIVE}\n{own}"), false);
        assert_eq!(
            (plain.wrapping, plain.missing_guard),
            (Wrapping::None, Some(LongerTimeout))
        );
        let starting = ACTIVE.replace("=active", "=activating");
        let starting = status_of(&format!("{starting}\n{own}\n{}", ours(12)), true);
        assert_eq!(starting.wrapping, Exposed);
    }

    #[test]
    fn state_without_a_process() {
        for (text, state) in [
            (
                "ActiveState=activating\nSubState=auto-restart",
                ServiceState::AwaitingRestart,
            ),
            ("ActiveState=failed\nMainPID=0", ServiceState::Failed),
            ("ActiveState=active\nSubState=exited", ServiceState::Failed),
            ("ActiveState=inactive\nMainPID=0", ServiceState::Stopped),
            (
                "ActiveState=inactive\nConditionResult=no\nConditionTimestampMonotonic=0",
                ServiceState::Stopped,
            ),
            (
                "ActiveState=inactive\nConditionResult=no\nConditionTimestampMonotonic=7",
                ServiceState::Failed,
            ),
        ] {
            let status = service_status(
                "aegis.service",
                &Properties::parse(text),
                UnitProcesses::default(),
            );
            assert_eq!((status.pid, status.state), (None, state));
        }
    }

    #[test]
    fn clean_exit_is_not_a_requested_stop() {
        for (state, restart, [start, stop, exit], is_requested) in [
            ("inactive", "always", [0, 0, 0], true),
            ("inactive", "on-failure", [1, 2, 3], true),
            ("inactive", "on-failure", [1, 3, 2], false),
            ("inactive", "on-failure", [2, 1, 3], false),
            ("inactive", "on-failure", [0, 0, 0], false),
            ("failed", "always", [1, 2, 3], false),
            ("failed\nResult=timeout", "always", [1, 2, 3], true),
            ("failed\nResult=timeout", "no", [2, 1, 3], false),
        ] {
            let text = format!(
                "ActiveState={state}\nRestart={restart}\nInactiveExitTimestampMonotonic={start}\n\
                 ActiveExitTimestampMonotonic={stop}\nExecMainExitTimestampMonotonic={exit}"
            );
            let properties = Properties::parse(&text);
            let status = service_status("aegis.service", &properties, UnitProcesses::default());
            assert_eq!(status.is_stop_requested, is_requested, "{text}");
        }
    }

    #[test]
    fn unit_is_stopping_only_on_request() {
        for (text, is_stopping) in [
            ("ActiveState=deactivating\nJob=12\nResult=success", true),
            ("ActiveState=deactivating\nJob=12\nResult=timeout", false),
            ("ActiveState=deactivating\nJob=\nResult=success", false),
            ("ActiveState=activating\nJob=12\nResult=success", false),
        ] {
            let properties = Properties::parse(text);
            let status = service_status("aegis.service", &properties, UnitProcesses::default());
            assert_eq!(status.is_stopping, is_stopping, "{text}");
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

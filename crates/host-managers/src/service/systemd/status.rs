//! Derives the status of a unit from its properties and its processes.

use std::path::PathBuf;

use aegis_updates_host_os::{Install, proc};

use super::drift::{self, DirectProcess};
use super::properties::parse_time_span;
use super::stop_guard::{self, StopGuard};
use super::stop_settings::{gets_signal, stop_blocker};
use super::{Properties, drop_in, ownership, setup};
use crate::launch_inputs::LaunchInputs;
use crate::service::backend::{ServiceState, ServiceStatus, Wrapping};
use crate::service::obstacle::{MIN_WATCHDOG, Obstacle};
use crate::stop::StopSignal;

/// Blocking.
pub(super) fn read(unit: &str, mut properties: Properties, install: &Install) -> ServiceStatus {
    properties.hide_relocation(install);
    let processes = UnitProcesses::read(unit, &properties, &install.executable_paths());
    let program = properties.started_binary(install, processes.database);
    let status = service_status(unit, &properties, processes);
    // A wrapper may start the database again itself, and so without the unit's new mount.
    let is_wrapped = status.pid.is_some() && status.pid != properties.main_pid();
    let needs_unit_restart = is_wrapped && install.shared().is_some();
    ServiceStatus {
        program,
        auto_restart: status.auto_restart && !needs_unit_restart,
        ..status
    }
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
}

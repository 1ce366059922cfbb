//! Parses the output of `systemctl show`.

use std::collections::BTreeMap;
use std::time::Duration;

use super::systemctl;

/// The properties from which a unit's status is derived.
pub(super) const PROPERTIES: &str = "LoadState,ActiveState,SubState,Job,MainPID,NRestarts,Restart,RestartUSec,KillMode,TimeoutStopUSec,\
    Result,ExecStartPre,ExecStart,ExecMainCode,ExecMainStatus,Environment,EnvironmentFiles,BindPaths,BindReadOnlyPaths,DropInPaths,\
    ExecStartEx,Transient,RefuseManualStart,RefuseManualStop,RuntimeDirectoryPreserve,ControlPID,ControlGroup,ExecStop,KillSignal,\
    ConditionResult,ConditionTimestampMonotonic,NeedDaemonReload,WatchdogUSec,\
    InactiveExitTimestampMonotonic,ActiveExitTimestampMonotonic,ExecMainExitTimestampMonotonic";

/// The output of `systemctl show`.
pub(super) struct Properties(pub(super) BTreeMap<String, String>);

impl Properties {
    /// A property that is printed several times gets one line per value.
    pub(super) fn parse(output: &str) -> Self {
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
    pub(super) fn query(unit: &str, properties: &str) -> Option<Self> {
        let mut command = systemctl();
        command.args(["show", "--property", properties, "--", unit]);
        let output = command.as_std_mut().output().ok()?;
        Some(Self::parse(&String::from_utf8_lossy(&output.stdout)))
    }

    /// Returns an empty string for a missing property.
    pub(super) fn get(&self, name: &str) -> &str {
        self.0.get(name).map_or("", String::as_str)
    }

    pub(super) fn main_pid(&self) -> Option<u32> {
        self.get("MainPID").parse().ok().filter(|pid| *pid != 0)
    }

    /// Whether a condition has failed. The result is also `no` before the unit's first start.
    pub(super) fn was_start_skipped(&self) -> bool {
        self.get("ConditionResult") == "no" && self.get("ConditionTimestampMonotonic") != "0"
    }

    /// systemd treats death by SIGTERM, or exit status 0 after it, as a clean exit.
    pub(super) fn restarts_automatically(&self) -> bool {
        matches!(self.get("Restart"), "always" | "on-success") && self.get("SubState") != "exited"
    }

    /// Whether the unit's last run began to stop before its main process exited, which shows a request.
    /// The times are zero if systemd has unloaded the unit since.
    pub(super) fn stopped_before_exit(&self) -> bool {
        let time = |name: &str| self.get(name).parse::<u64>().unwrap_or(0);
        let stop = time("ActiveExitTimestampMonotonic");
        time("InactiveExitTimestampMonotonic") < stop
            && stop < time("ExecMainExitTimestampMonotonic")
    }

    /// Before the main process, a wrapper or `ExecStartPre=` runs. `ExecStartPost=` delays nothing.
    pub(super) fn command_pid(&self) -> Option<u32> {
        let control = self.get("ControlPID").parse().ok().filter(|pid| *pid != 0);
        match self.get("SubState") {
            "start-post" => self.main_pid(),
            state if state.starts_with("stop") => control,
            _ => control.or(self.main_pid()),
        }
    }

    /// Describes how the main process ended. `ExecMainCode` is a `CLD_*` value from waitid(2).
    pub(super) fn last_exit(&self) -> Option<String> {
        let status = self.get("ExecMainStatus");
        match self.get("ExecMainCode") {
            "1" => Some(format!("exit status {status}")),
            "2" | "3" => Some(format!("signal {status}")),
            _ => None,
        }
    }
}

/// Parses a systemd time span such as `1min 30s`. Returns `None` for `infinity`.
pub(super) fn parse_time_span(text: &str) -> Option<Duration> {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_time_spans() {
        assert_eq!(parse_time_span("1min 30s"), Some(Duration::from_secs(90)));
        assert_eq!(parse_time_span("1.5s"), Some(Duration::from_millis(1_500)));
        assert_eq!(parse_time_span("500ms"), Some(Duration::from_millis(500)));
        assert_eq!(parse_time_span("infinity"), None);
    }
}

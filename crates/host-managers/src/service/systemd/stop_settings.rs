//! Decides whether a unit's settings let `systemctl stop` end the database cleanly.

use std::time::Duration;

use super::Properties;
use super::drop_in::drop_in_command;
use super::properties::parse_time_span;

/// The shortest safe `TimeoutStopSec`. The database may need this long to save its data.
pub(super) const MIN_STOP_TIMEOUT: Duration = Duration::from_secs(300);

/// Whether `systemctl stop` sends SIGTERM to the database.
pub(super) fn gets_signal(properties: &Properties, is_child: bool) -> bool {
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
pub(super) fn stop_blocker(unit: &str, properties: &Properties, is_child: bool) -> Option<String> {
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

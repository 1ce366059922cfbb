//! Lets the database finish its save when PM2 stops it for a plan, and otherwise leaves
//! `kill_timeout` at the operator's value (R21).
//!
//! PM2 changes a setting only in a restart request. It stores the setting, stops the process with
//! it, and copies the entry's `env` over the settings as it starts the next process. One request
//! can therefore carry a long timeout for the stop, and the operator's value in `env`. The next
//! start of a stopped application removes that variable, which would override `--kill-timeout`.

use std::time::Duration;

use serde_json::Value;

use super::process_list::as_number;

pub(super) const KEY: &str = "kill_timeout";
/// What PM2 uses if the setting is missing.
pub(super) const DEFAULT: Duration = Duration::from_millis(1_600);
/// The database may need this long to save its data.
pub(super) const SAFE_MS: u64 = 300_000;

/// Returns the value that the application's next process gets. Null selects PM2's default.
pub(super) fn of(entry: &Value) -> &Value {
    entry["env"].get(KEY).unwrap_or(&entry[KEY])
}

pub(super) fn to_duration(value: &Value) -> Duration {
    as_number(value).map_or(DEFAULT, Duration::from_millis)
}

/// Whether a plain stop could kill the database while it saves. PM2's default is 1.6 s.
pub(super) fn is_short(entry: &Value) -> bool {
    [&entry[KEY], of(entry)]
        .into_iter()
        .any(|value| as_number(value).is_none_or(|ms| ms < SAFE_MS))
}

/// Gives the next stop enough time, and the process after it the current value.
pub(super) fn raise_for_stop(entry: &mut Value) {
    if is_short(entry) {
        entry["env"][KEY] = of(entry).clone();
        entry[KEY] = SAFE_MS.into();
    }
}

/// Stores `value` as PM2 itself would.
pub(super) fn set(entry: &mut Value, value: Value) {
    super::stored::set(entry, KEY, None);
    if !value.is_null() {
        entry[KEY] = value;
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::service::pm2::migration::was_overwritten;

    #[test]
    fn operators_timeout_is_readable_while_it_is_raised() {
        for (mut entry, ms) in [
            (json!({"env": {}}), 1_600),
            (json!({"env": {}, "kill_timeout": "45000"}), 45_000),
        ] {
            raise_for_stop(&mut entry);
            assert_eq!(to_duration(of(&entry)), Duration::from_millis(ms));
        }
    }

    #[test]
    fn raised_timeout_is_undone_exactly() {
        for original in [
            json!({"env": {}}),
            json!({"env": {}, "kill_timeout": 5_000}),
            json!({"env": {}, "kill_timeout": "5000"}),
            json!({"env": {}, "kill_timeout": 300_000}),
            json!({"env": {}, "kill_timeout": 600_000}),
        ] {
            let mut entry = original.clone();
            for _ in 0..2 {
                raise_for_stop(&mut entry);
                assert!(as_number(&entry[KEY]) >= Some(SAFE_MS), "{entry}");
                assert_eq!(of(&entry), of(&original));
                assert_eq!(is_short(&entry), is_short(&original));
                assert!(!was_overwritten(&entry));
            }
            let value = of(&entry).clone();
            set(&mut entry, value);
            assert_eq!(entry, original);
        }
    }
}

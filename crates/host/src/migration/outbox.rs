//! Moves the unreported findings of releases up to 0.7.0 into the outbox of the data checks.

use serde_json::Value;

/// Each list in `records`, by the object that held it. The outbox uses the same name for it.
const LISTS: [(&str, &str); 2] = [("crash_watch", "findings"), ("replacement", "overwritten")];

/// Converts the content of `state.json`, and returns whether it had any such finding.
pub(super) fn collect_unreported(file: &mut Value) -> bool {
    let Some(records) = file.get_mut("records") else {
        return false;
    };
    let mut has_changed = false;
    for (owner, list) in LISTS {
        let stored = records.get_mut(owner).and_then(|it| it.get_mut(list));
        let entries = stored.and_then(Value::as_array_mut).map(std::mem::take);
        if let Some(entries) = entries.filter(|it| !it.is_empty()) {
            records["outbox"][list] = Value::Array(entries);
            has_changed = true;
        }
    }
    has_changed
}

//! Moves the unreported findings in a `state.json` of releases up to 0.7.0 into `records.outbox`.
//!
//! A *finding* is a result of the data checks, such as records that a crash has lost. Those
//! releases queued findings in one list for each check. The daemon now reports only from a single
//! queue, the *outbox*, so a loss that stayed in an old list would never be reported.

use serde_json::Value;

/// The old lists, as `(owner, list)`. Each moves from `records.OWNER.LIST` to
/// `records.outbox.LIST`.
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

//! Migrates `state.json`, in which the host stores the state of its data checks, from the format of
//! aegis-updates 0.7.0 and earlier. The migration moves unreported findings into `records.outbox`.
//!
//! A *finding* is a result of the data checks, such as records that a crash has lost. Those
//! releases queued findings in one list for each check. The daemon now reports only from a single
//! queue, the *outbox*, so a loss that stayed in an old list would never be reported.

use serde_json::Value;

/// The old lists, as `(owner, list)`, where the owner is the check that kept the list. Each moves from
/// `records.OWNER.LIST` to `records.outbox.LIST`.
const LISTS: [(&str, &str); 2] = [("crash_watch", "findings"), ("replacement", "overwritten")];

/// Moves the findings from the old lists of `file`, the parsed `state.json`, into its outbox. Returns
/// whether there were any.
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

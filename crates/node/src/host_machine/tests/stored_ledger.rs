//! Tests the stored names of the ledger's fields that are usually absent. The fixtures of earlier
//! releases cover the others.

use serde_json::{Value, json};

use super::harness::{Harness, old, update};
use crate::host_machine::Ledger;

fn insert_all(object: &mut Value, fields: Value) {
    for (name, value) in fields.as_object().unwrap() {
        object[name] = value.clone();
    }
}

#[test]
fn optional_fields_are_loaded_and_stored_again() {
    let mut harness = Harness::new();
    harness.apply_intent(update());
    harness.finish();
    let digest = old().digest;
    let process = json!({ "pid": 7, "started": 8, "kept": true });
    let recoveries = [
        json!({ "Restoring": { "part": 3, "digest": digest } }),
        json!({ "Undoing": { "part": 1, "digest": digest } }),
    ];
    for recovery in recoveries {
        let mut stored = json!(harness.disk);
        let ledger_fields = json!({
            "unrestored": digest, "foreign": digest, "accepted": digest,
            "holds_writes": true, "is_unverified": true, "missing_data": "rows are missing",
            "crashes": { "binary": digest, "count": 2, "latest": process },
            "alone": recovery,
        });
        insert_all(&mut stored, ledger_fields);
        let work_fields = json!({
            "working_binary": digest, "last_attempt": "Due", "part": 2, "tries": 1,
            "failure": { "kind": "Passing", "detail": "it exited" },
        });
        insert_all(&mut stored["work"], work_fields);
        let ledger: Ledger = serde_json::from_str(&stored.to_string()).unwrap();
        assert_eq!(json!(ledger), stored);
    }
}

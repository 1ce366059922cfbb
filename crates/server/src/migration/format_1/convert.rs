//! Converts data in the old on-disk format (format 1) to the current types: state rows, log
//! entries, journal facts and the ledger.
//!
//! Each document is read as a JSON value, edited where the names differ, and then parsed as the
//! current type. A field that is new in format 2 gets its serde default. The strings in this file
//! are stored names, which can differ from the Rust names.

use aegis_updates_cluster::journal::fact::Fact;
use aegis_updates_cluster::migration::stored_version;
use aegis_updates_cluster::state_machine::persistence;
use aegis_updates_cluster::state_machine::state::State;
use aegis_updates_cluster::state_machine::table::{Stored, decode};
use aegis_updates_model::base::version::Cluster;
use aegis_updates_node::host_machine::Ledger;
use anyhow::{Context as _, bail};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

/// Old and new names of enum variants.
type Renames = [(&'static str, &'static str)];

const COMMAND_RENAMES: &Renames = &[
    ("Execute", "ExecutePlan"),
    ("Pause", "PausePlan"),
    ("Resume", "ResumePlan"),
    ("Cancel", "CancelPlan"),
    ("Rollback", "RollBackPlan"),
    ("Finalize", "RaiseVersion"),
    ("Form", "FormCluster"),
    ("Join", "JoinCluster"),
    ("Begin", "AcceptPermit"),
    ("Take", "Grant"),
    ("StandDown", "RevertNode"),
    ("HandoffFailed", "FailHandoff"),
];
const FACT_RENAMES: &Renames = &[
    ("taken", "granted"),
    ("stood_down", "reverted"),
    ("begun", "permitted"),
    ("unknown_hands", "external_change"),
];
const RESULT_RENAMES: &Renames = &[("GivenBack", "Returned"), ("StoodDown", "Reverted")];

/// Decodes the state rows.
pub(super) fn state(rows: Vec<Stored>) -> anyhow::Result<State> {
    // An earlier release has converted the rows, and was interrupted before it finished the files.
    if stored_version(&rows)? > Some(Cluster(1)) {
        return Ok(persistence::restore(rows.into_iter())?);
    }
    let mut state = State::default();
    for (key, bytes) in rows {
        let key = String::from_utf8_lossy(&key);
        let row: Value = decode(&key, &bytes)?;
        add_row(&mut state, &key, row).with_context(|| format!("row {key}"))?;
    }
    Ok(state)
}

/// Converts one row and adds it to `state`. The first segment of `key` names its table.
fn add_row(state: &mut State, key: &str, mut row: Value) -> anyhow::Result<()> {
    match key.split('/').next().unwrap_or_default() {
        "head" => state.head = parse(row)?,
        "token" => state.tokens.insert(parse(row)?),
        "node" => {
            edit(&mut row, "/intent", intent);
            edit_each(&mut row, "/open", permit);
            edit(&mut row, "/answered/answer", answer);
            state.nodes.insert(parse(row)?);
        }
        "plan" => {
            edit(&mut row, "/strategy/deadlines", deadlines);
            edit_each(&mut row, "/nodes", |node| {
                rename_field(node, "begun", "permitted");
                edit(node, "/reached", |reached| {
                    rename_variant(reached, &[("Taken", "Granted")])
                });
            });
            state.plans.insert(parse(row)?);
        }
        "request" => {
            let (actor, request): (Value, Value) = parse(row)?;
            // These rows hold the replies for idempotency keys. Format 1 also stored rejections.
            // Those are dropped, because a rejected request changed nothing and is safe to run
            // again.
            if let Some(reply) = request.pointer("/result/Ok") {
                state.requests.insert(parse(json!({
                    "actor": actor,
                    "key": request["key"],
                    "wall_ms": request["wall_ms"],
                    "reply": reply,
                }))?);
            }
        }
        _ => bail!("format 1 has no such row"),
    }
    Ok(())
}

/// Gives the command of a format 1 log entry its current names.
pub(crate) fn rename_command(command: &mut Value) {
    rename_variant(command, COMMAND_RENAMES);
    edit(command, "/CreatePlan/strategy/deadlines", deadlines);
    edit(command, "/Observe", observation);
    edit(command, "/AcceptPermit", |request| {
        rename_field(request, "begin", "permit");
        edit(request, "/permit", permit);
    });
}

/// Parses the fact of a format 1 journal record.
pub(crate) fn parse_fact(stored: &Value) -> Result<Fact, serde_json::Error> {
    let mut fact = stored.clone();
    edit(&mut fact, "/fact", |name| {
        rename_variant(name, FACT_RENAMES)
    });
    // A fact that records a permit has the permit's fields at its top level.
    permit(&mut fact);
    serde_json::from_value(fact)
}

/// Converts a format 1 ledger.
pub(crate) fn ledger(mut ledger: Value) -> serde_json::Result<Ledger> {
    edit(&mut ledger, "/work", |work| {
        edit(work, "/intent", intent);
        edit(work, "/ask", permit);
        edit(work, "/phase/PuttingBack", answer);
        edit(work, "/phase/Answered/answer", answer);
    });
    edit_each(&mut ledger, "/outbox", observation);
    // `flight` is the host operation that was running when the daemon stopped. A restarted daemon
    // reads only its kind and never resumes it, so the new fields get placeholder values.
    edit(&mut ledger, "/flight/act", |effect| {
        edit(effect, "/Stage", |stage| {
            set(stage, "back_up_data", json!(false))
        });
        edit(effect, "/Stop", |stop| {
            set(stop, "stays_down", json!(false))
        });
        edit(effect, "/Start", |start| {
            set(start, "with", json!({ "before": { "plan": null } }))
        });
    });
    // `alone` is the recovery that a host performs without a quorum. Its restore steps have a
    // different order in format 2, so clear it and let the host start over.
    if ledger.pointer("/alone/Restoring").is_some() {
        set(&mut ledger, "alone", Value::Null);
    }
    parse(ledger)
}

/// Converts an intent, the leader's instruction to a host.
fn intent(intent: &mut Value) {
    rename_field(intent, "taken", "granted");
    edit(intent, "/goal", |goal| {
        rename_variant(goal, &[("StandDown", "Revert")])
    });
    edit(intent, "/deadlines", deadlines);
}

fn deadlines(deadlines: &mut Value) {
    rename_field(deadlines, "drain_then", "in_flight");
    edit(deadlines, "/in_flight", |policy| {
        rename_variant(policy, &[("proceed", "drain"), ("fail", "finish")]);
    });
}

/// Converts a permit, the short lease that allows a host to drain or restart its database.
fn permit(permit: &mut Value) {
    rename_field(permit, "which", "kind");
    edit(permit, "/kind", |kind| {
        rename_variant(kind, &[("First", "Drain"), ("Second", "Restart")]);
    });
}

/// Converts an observation, a host's report to the leader.
fn observation(observation: &mut Value) {
    edit(observation, "/report/Answered/answer", answer);
    edit(observation, "/report/Noticed", |notice| {
        rename_variant(notice, &[("UnknownHands", "ExternalChange")]);
    });
}

/// Converts the final result that a host reports for an intent.
fn answer(answer: &mut Value) {
    rename_variant(answer, RESULT_RENAMES);
}

fn parse<T: DeserializeOwned>(value: Value) -> serde_json::Result<T> {
    serde_json::from_value(value)
}

/// Calls `change` on the value at a JSON pointer, if there is one.
fn edit(value: &mut Value, pointer: &str, change: impl FnOnce(&mut Value)) {
    if let Some(target) = value.pointer_mut(pointer) {
        change(target);
    }
}

/// Calls `change` on each element of the array or object at a JSON pointer.
fn edit_each(value: &mut Value, pointer: &str, change: impl FnMut(&mut Value)) {
    match value.pointer_mut(pointer) {
        Some(Value::Array(elements)) => elements.iter_mut().for_each(change),
        Some(Value::Object(fields)) => fields.values_mut().for_each(change),
        _ => {}
    }
}

fn set(object: &mut Value, field: &str, value: Value) {
    if let Some(fields) = object.as_object_mut() {
        fields.insert(field.to_owned(), value);
    }
}

fn rename_field(object: &mut Value, old: &str, new: &str) {
    if let Some(value) = object.as_object_mut().and_then(|fields| fields.remove(old)) {
        set(object, new, value);
    }
}

/// A variant without data is a string. One with data is an object with a single field.
fn rename_variant(variant: &mut Value, renames: &Renames) {
    for (old, new) in renames {
        if variant == old {
            *variant = json!(new);
        }
        rename_field(variant, old, new);
    }
}

//! Decodes samples of the log entries and rows that releases wrote, including values that no fixture
//! has. The samples in `encodings.json` are MessagePack shown as JSON. Add to them, and never change one.

use std::collections::BTreeSet;

use aegis_updates_cluster::state_machine::commands::Command;
use aegis_updates_cluster::state_machine::state::ClusterMeta;
use aegis_updates_cluster::state_machine::{persistence, table};
use aegis_updates_model::fleet::observation::Report;
use aegis_updates_model::plans::progress::Progress;
use aegis_updates_model::statements::Baseline;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value, json};

use crate::store::Rows;
use crate::{fields, stored_fields};

/// The first byte of a log entry that holds a command.
const LAYOUT: u8 = 1;
/// The stored names of the released commands, except `RaiseVersion`, which is read as a tick.
const RELEASED_COMMANDS: &str = "
    AbortSnapshot AcceptPermit AcknowledgeLoss AdvanceAuthority AdvanceEpoch ApprovePlan
    ApproveSnapshot ArmNode CancelPlan ChangeSettings ClearDrift CloseMembership CreatePlan
    CreateToken DropScope EditPlan EditScope ExecutePlan FailHandoff FailNode FormCluster GiveUpNode
    Grant HoldRolls InheritNode InvalidateCache JoinCluster KeepMetadata KeepNotified KeepScope
    KeepUpload LabelNode LeaveRevoked LiftQuarantine LoseQuorum MarkNodeDown MarkNodeUp MoveNode
    NoteBackup NoteCutOff Observe OpenMembership OpenTerm OverrideGate PausePlan ProposeSnapshot
    PruneJournal PublishPolicy QuarantineRelease RecordNoReturn RecoverCluster ReleaseHold
    ReleaseSlot ReplaceAdmin ReplaceAuthority RestoreBackups RestoreRecords ResumePlan RetryNode
    RevertNode RevokeToken RollBackPlan RollNewest RotateToken ScheduleRolls SkipNode Tick
    TrustRepository UndrainNode";

/// Returns the samples whose names start with `prefix`, by the rest of their names.
fn samples(prefix: &str) -> Rows {
    let samples: Map<String, Value> = serde_json::from_str(include_str!("encodings.json")).unwrap();
    let encode = |(name, value): (String, Value)| {
        Some((
            name.strip_prefix(prefix)?.into(),
            table::encode(&value).unwrap(),
        ))
    };
    let samples = Rows::from_iter(samples.into_iter().filter_map(encode));
    assert!(!samples.is_empty());
    samples
}

#[test]
fn released_entries_keep_every_field() {
    for body in samples("entry ").into_values() {
        stored_fields::assert_entry_kept(&[vec![LAYOUT], body].concat());
    }
}

#[test]
fn released_rows_keep_every_field() {
    let stored = samples("row ");
    let state = persistence::restore(stored.clone().into_iter()).unwrap();
    let written = Rows::from_iter(persistence::all_rows(&state).unwrap());
    fields::assert_kept(fields::of_rows(&stored), &fields::of_rows(&written));
}

/// The unapplied tail of a converted log may contain any of them.
#[test]
fn released_commands_keep_their_names() {
    // The error reads: unknown variant `?`, expected one of `a`, `b`.
    let error = serde_json::from_str::<Command>(r#"{"?": {}}"#)
        .unwrap_err()
        .to_string();
    let names: BTreeSet<_> = error.split('`').skip(3).step_by(2).collect();
    for name in RELEASED_COMMANDS.split_whitespace() {
        assert!(
            names.contains(name),
            "the released command {name} is missing"
        );
    }
}

/// No fixture has these values, because they need the real Aegis or a wrong clock.
#[test]
fn statement_and_clock_values_keep_their_encoding() {
    let counts = json!({ "total": 40, "failed": 9, "duration_ms": 70 });
    let judgement =
        |verdict: &str| json!({ "verdict": verdict, "before": counts, "after": counts });
    assert_round_trip::<Baseline>(&json!({ "overall": counts, "peak": counts }));
    for verdict in [
        "Steady",
        "Rose",
        "Inconclusive",
        "TooFew",
        "NoBaseline",
        "NoResponse",
    ] {
        assert_round_trip::<Report>(&json!({ "Statements": judgement(verdict) }));
    }
    for outlook in ["reboot_keeps_data", "reboot_may_lose_data", "falls_back"] {
        assert_round_trip::<Progress>(&json!({
            "status": "Updated",
            "since_run_ms": 1,
            "rollback_target": null,
            "target": null,
            "permitted": true,
            "outlook": outlook,
            "statements": judgement("Rose"),
            "paused_for_statements": true,
        }));
    }
    let mut head = json!(ClusterMeta::default());
    head["clock_history"] = json!({
        "jumps": [{ "to_ms": 90_000, "length_ms": 60_000, "age_ms": 5 }],
        "corrected_index": 7,
        "expired_metadata": [80_000],
    });
    assert_round_trip::<ClusterMeta>(&head);
}

/// A fixture's log may be compacted past the replacement, and the report needs firewall rules.
#[test]
fn replacement_and_firewall_values_keep_their_encoding() {
    assert_round_trip::<Command>(&json!({ "InheritNode": { "old": "a", "new": "b" } }));
    assert_round_trip::<Report>(&json!("SteppedAside"));
}

fn assert_round_trip<T: Serialize + DeserializeOwned>(stored: &Value) {
    let decoded: T = table::decode("sample", &table::encode(stored).unwrap()).unwrap();
    let bytes = table::encode(&decoded).unwrap();
    assert_eq!(rmp_serde::from_slice::<Value>(&bytes).unwrap(), *stored);
}

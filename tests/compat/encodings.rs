//! Compares the encodings of Raft log entries and of the cluster state's stored rows with the
//! golden file `encodings.json`.
//!
//! Members of different builds read each other's data, so a change here changes the storage format.
//! It must be deliberate. A new field needs a default value, or its command must declare the
//! cluster version that introduced it (`Apply::min_cluster_version`). Run with `UPDATE=1` to
//! accept the change.

use std::collections::BTreeSet;

use aegis_updates_cluster::state_machine::apply::apply;
use aegis_updates_cluster::state_machine::commands::{
    AcceptPermit, AcknowledgeLoss, Apply as _, Change, Command, CreateToken, EditScope,
    FormCluster, OpenMembership, OpenTerm, PausePlan, PublishPolicy, RaiseVersion, RecordNoReturn,
    Settings, Tick,
};
use aegis_updates_cluster::state_machine::state::{ClusterMeta, State};
use aegis_updates_cluster::state_machine::submission::{Position, RequestKey, Submission};
use aegis_updates_cluster::state_machine::{persistence, table};
use aegis_updates_model::access::principal::Principal;
use aegis_updates_model::access::token::Permission;
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::ids::{Generation, MemberId, PlanId};
use aegis_updates_model::base::version::{Cluster, Supported};
use aegis_updates_model::data::status::{LossCause, LostData};
use aegis_updates_model::fleet::intent::{Permit, PermitKind};
use aegis_updates_model::fleet::observation::{Database, Notice, Observation, Report};
use aegis_updates_model::plans::progress::Progress;
use aegis_updates_model::releases::distribution::SharingPolicy;
use aegis_updates_model::statements::Baseline;
use aegis_updates_server::testing::encode_submission;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value, json};

const GOLDEN: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/compat/encodings.json");
const ME: MemberId = MemberId(1);
/// The newest cluster version that a release supports.
const RELEASED_VERSION: Cluster = Cluster(6);
/// The stored names of that release's commands. Extend this list only when you record a release.
const RELEASED_COMMANDS: &str = "
    AbortSnapshot AcceptPermit AcknowledgeLoss AdvanceAuthority AdvanceEpoch ApprovePlan
    ApproveSnapshot ArmNode CancelPlan ChangeSettings ClearDrift CloseMembership CreatePlan
    CreateToken DropScope EditPlan ExecutePlan FailHandoff FailNode FormCluster GiveUpNode Grant
    HoldRolls InheritNode InvalidateCache JoinCluster KeepMetadata KeepNotified KeepScope KeepUpload
    LabelNode LeaveRevoked LiftQuarantine LoseQuorum MarkNodeDown MarkNodeUp MoveNode NoteBackup
    NoteCutOff Observe OpenMembership OpenTerm OverrideGate PausePlan ProposeSnapshot PruneJournal
    PublishPolicy QuarantineRelease RaiseVersion RecordNoReturn RecoverCluster ReleaseHold
    ReleaseSlot ReplaceAdmin ReplaceAuthority RestoreBackups RestoreRecords ResumePlan RetryNode
    RevertNode RevokeToken RollBackPlan RollNewest RotateToken ScheduleRolls SkipNode Tick
    TrustRepository UndrainNode";

/// Wraps a command in a log entry with fixed metadata.
fn submission(name: &str, command: Command) -> Submission {
    Submission {
        elapsed_ms: 3,
        run_ms: None,
        wall_ms: 1_700_000_000_000,
        actor: Principal::Member { member: ME },
        reason: Some("why".to_owned()),
        request: Some(RequestKey {
            key: format!("key of {name}"),
            body: Digest::of(b"body"),
        }),
        command,
    }
}

/// Returns the sample log entries, each with its name in the golden file.
fn entries() -> Vec<(&'static str, Submission)> {
    let founder = FormCluster {
        cluster: "c".to_owned(),
        node: "a".parse().unwrap(),
        member: ME,
        address: "http://127.0.0.1:1".to_owned(),
        api: "http://127.0.0.1:2".to_owned(),
        peer: "127.0.0.1:3".to_owned(),
        zone: None,
        key: None,
        observe_only: false,
        settings: Settings {
            url_allow: vec!["https://a.example/".to_owned()],
            ..Settings::default()
        },
        token: Some(("first".to_owned(), Digest::of(b"secret"))),
        version: None,
    };
    let permit = Permit {
        generation: Generation {
            incarnation: 1,
            number: 7,
        },
        kind: PermitKind::Drain,
        attempt: 2,
    };
    let raise = RaiseVersion {
        to: Some(Cluster(2)),
        supported: [("a".parse().unwrap(), Supported::FIRST)].into(),
    };
    let token = Command::CreateToken(CreateToken {
        id: "join".to_owned(),
        hash: Digest::of(b"join"),
        grants: Permission::Join,
        ttl_ms: 60_000,
        key: None,
    });
    let node = "a".parse().unwrap();
    let change = Change::Add {
        member: MemberId(2),
    };
    let loss = Observation {
        node: "a".parse().unwrap(),
        generation: Generation::default(),
        sequence: 1,
        database: Database::default(),
        report: Report::Noticed(Notice::DataLost(LostData {
            model: "vault".to_owned(),
            records: Some(23),
            cause: LossCause::Restart,
        })),
        outlook: None,
    };
    let commands = [
        ("open_term", Command::OpenTerm(OpenTerm { idle_ms: None })),
        ("form", Command::FormCluster(founder)),
        ("tick", Command::Tick(Tick { previous_ms: 4 })),
        ("create_token", token),
        (
            "open_membership",
            Command::OpenMembership(OpenMembership { change }),
        ),
        (
            "begin",
            Command::AcceptPermit(AcceptPermit { node, permit }),
        ),
        ("pause", Command::PausePlan(PausePlan { plan: PlanId(1) })),
        ("finalize", Command::RaiseVersion(raise)),
        (
            "no_return",
            RecordNoReturn {
                plan: PlanId(1),
                node: "a".parse().unwrap(),
            }
            .into(),
        ),
        ("data_lost", Command::Observe(loss)),
        (
            "acknowledge_loss",
            AcknowledgeLoss {
                node: "a".parse().unwrap(),
            }
            .into(),
        ),
        (
            "publish_policy",
            PublishPolicy::Sharing(SharingPolicy { enabled: false }).into(),
        ),
        (
            "edit_scope",
            EditScope {
                name: "west".parse().unwrap(),
                add: ["a".parse().unwrap()].into(),
                remove: ["b".parse().unwrap()].into(),
            }
            .into(),
        ),
    ];
    commands
        .map(|(name, command)| (name, submission(name, command)))
        .into()
}

/// Returns the rows of a state that has a row of every kind except a plan.
fn rows() -> Vec<table::Stored> {
    let mut state = State::default();
    for (index, (_, entry)) in (1..).zip(entries()) {
        let position = Position {
            index,
            term: 1,
            leader: ME,
        };
        // Some entries are rejected here. They are in the list only for their log encoding.
        apply(&mut state, position, &entry);
    }
    let rows = persistence::all_rows(&state).unwrap();
    for kind in ["head", "node/", "token/", "request/"] {
        let has_prefix = |(key, _): &table::Stored| key.starts_with(kind.as_bytes());
        assert!(
            rows.iter().any(has_prefix),
            "no row has the key prefix {kind}"
        );
    }
    rows
}

/// Encodes the samples with this build, and converts the MessagePack to JSON for the golden file.
fn current_encodings() -> Value {
    let decode = |bytes: &[u8]| rmp_serde::from_slice::<Value>(bytes).unwrap();
    let entries = entries().into_iter().map(|(name, entry)| {
        let bytes = encode_submission(&entry).unwrap();
        assert_eq!(bytes[0], 1, "the first byte is the encoding version");
        (format!("entry {name}"), decode(&bytes[1..]))
    });
    let rows = rows().into_iter().map(|(key, value)| {
        let key = String::from_utf8(key).unwrap();
        (format!("row {key}"), decode(&value))
    });
    Value::Object(entries.chain(rows).collect::<Map<_, _>>())
}

#[test]
fn encodings_match_golden_file() {
    let current = serde_json::to_string_pretty(&current_encodings()).unwrap() + "\n";
    if std::env::var_os("UPDATE").is_some() {
        std::fs::write(GOLDEN, &current).unwrap();
    }
    let golden = std::fs::read_to_string(GOLDEN).unwrap_or_default();
    assert!(
        current == golden,
        "the encoding of log entries or rows has changed; run with UPDATE=1 if that is intended:\n{current}"
    );
}

/// A released daemon exits on an entry that it does not know, so no cluster version that it
/// supports may allow one.
#[test]
fn new_commands_need_an_unreleased_cluster_version() {
    // The error reads: unknown variant `?`, expected one of `a`, `b`.
    let error = serde_json::from_str::<Command>(r#"{"?": {}}"#)
        .unwrap_err()
        .to_string();
    let mut names: BTreeSet<_> = error.split('`').skip(3).step_by(2).collect();
    for name in RELEASED_COMMANDS.split_whitespace() {
        assert!(names.remove(name), "the released command {name} is missing");
    }
    for name in names {
        let version = entries()
            .iter()
            .filter(|(_, entry)| json!(entry.command).get(name).is_some())
            .map(|(_, entry)| entry.command.min_cluster_version())
            .min()
            .unwrap_or_else(|| panic!("add a sample of the new command {name} to `entries`"));
        assert!(
            version > RELEASED_VERSION,
            "the new command {name} claims cluster version {version}, but needs one above {RELEASED_VERSION}"
        );
    }
}

/// Data that an older build wrote must decode to the same values.
#[test]
fn golden_file_decodes_to_same_values() {
    let golden = std::fs::read_to_string(GOLDEN).unwrap();
    let golden: Map<String, Value> = serde_json::from_str(&golden).unwrap();
    for (name, entry) in entries() {
        let bytes = rmp_serde::to_vec_named(&golden[&format!("entry {name}")]).unwrap();
        let decoded: Submission = rmp_serde::from_slice(&bytes).unwrap();
        assert_eq!(decoded, entry, "{name}");
    }
    let rows = golden.iter().filter_map(|(name, row)| {
        let key = name.strip_prefix("row ")?.as_bytes().to_vec();
        Some((key, rmp_serde::to_vec_named(row).unwrap()))
    });
    let decoded = persistence::restore(rows).unwrap();
    assert_eq!(persistence::all_rows(&decoded).unwrap(), self::rows());
}

/// No fixture has these values, because they need the real Aegis or a wrong clock.
#[test]
fn version_5_values_keep_their_encoding() {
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
fn version_6_values_keep_their_encoding() {
    assert_round_trip::<Command>(&json!({ "InheritNode": { "old": "a", "new": "b" } }));
    assert_round_trip::<Report>(&json!("SteppedAside"));
}

fn assert_round_trip<T: Serialize + DeserializeOwned>(stored: &Value) {
    let decoded: T = table::decode("sample", &table::encode(stored).unwrap()).unwrap();
    let bytes = table::encode(&decoded).unwrap();
    assert_eq!(rmp_serde::from_slice::<Value>(&bytes).unwrap(), *stored);
}

//! Compares each member's raw Raft store before and after its conversion. The constants here list
//! every deliberate difference.

use aegis_updates_model::base::version;
use aegis_updates_server::testing::{decode_submission, encode_submission};
use serde::Deserialize;
use serde::de::IgnoredAny;

use crate::cluster::{Cluster, NODES};
use crate::conversion::Conversion;
use crate::fields;
use crate::fixture::{Fixture, Log};
use crate::store::{Rows, Store};

/// The only field of the state that gets another value.
const VERSION: &str = "head/version = ";
/// The Raft metadata that changes: the store's version, the end of the purged log, the Raft snapshot,
/// and the times of the newest appends.
const REPLACED_META: [&str; 4] = ["format", "purged", "image", "appended"];
/// The old and new spelling of the state's fields, for stored format 1.
const FORMAT_1_RENAMES: [(&str, &str); 13] = [
    (r#"/answer = "StoodDown""#, r#"/answer = "Reverted""#),
    (r#"/goal = "StandDown""#, r#"/goal = "Revert""#),
    (r#"/drain_then = "proceed""#, r#"/in_flight = "drain""#),
    (r#"/which = "First""#, r#"/kind = "Drain""#),
    (r#"/which = "Second""#, r#"/kind = "Restart""#),
    ("/intent/taken", "/intent/granted"),
    ("/reached/Taken", "/reached/Granted"),
    ("/begun = ", "/permitted = "),
    // The row of an idempotency key was a pair of the actor and the request.
    ("/0/host/", "/actor/host/"),
    ("/0/token/", "/actor/token/"),
    ("/1/key/", "/key/"),
    ("/1/wall_ms = ", "/wall_ms = "),
    ("/1/result/Ok", "/reply"),
];
/// Format 1 copied a grant's health samples into the node's row. The journal's record of the grant has them.
const FORMAT_1_COPY: &str = "/intent/taken/evidence/";
/// The fields of log entries that chose a cluster version. `RaiseVersion` is read as a tick.
const DROPPED_FROM_ENTRIES: [&str; 2] =
    ["/command/RaiseVersion/", "/command/FormCluster/version = "];

/// A row of the log, as the Raft store encodes it.
#[derive(Deserialize)]
struct Entry {
    body: Body,
}

#[derive(Deserialize)]
enum Body {
    FirstOfTerm,
    Normal { bytes: Vec<u8> },
    Membership(IgnoredAny),
}

/// Converts a copy of each member's data directory, and leaves the original in place.
pub fn assert_kept(fixture: &Fixture, cluster: &Cluster) {
    for node in NODES {
        assert_member_kept(fixture, cluster, node);
    }
}

fn assert_member_kept(fixture: &Fixture, cluster: &Cluster, node: &str) {
    let before = Store::read(cluster, node);
    assert_matches_table(fixture, &before);
    let conversion = Conversion::prepare(cluster, node);
    conversion.finish();
    let after = Store::read(cluster, node);
    conversion.reset();

    assert_state_kept(fixture, &before, &after);
    assert!(after.journal == before.journal, "the journal has changed");
    assert_log_kept(fixture, &before, &after);
    for (key, value) in &before.meta {
        let name = String::from_utf8_lossy(key);
        let is_kept = after.meta.get(key) == Some(value);
        assert!(
            is_kept || REPLACED_META.contains(&&*name),
            "meta/{name} has changed"
        );
    }
}

fn assert_matches_table(fixture: &Fixture, store: &Store) {
    assert_eq!(store.head()["version"], fixture.version);
    let has_entry_1 = store.log.contains_key(1_u64.to_be_bytes().as_slice());
    assert_eq!(
        has_entry_1,
        fixture.log == Log::Whole,
        "whether the log has entry 1"
    );
    let has_snapshot = store.meta.contains_key(b"image".as_slice());
    assert_eq!(
        has_snapshot,
        fixture.log == Log::Purged,
        "whether there is a Raft snapshot"
    );
}

fn assert_state_kept(fixture: &Fixture, before: &Store, after: &Store) {
    assert!(
        after.state.keys().eq(before.state.keys()),
        "the state has other rows"
    );
    let renames: &[_] = if fixture.format == 1 {
        &FORMAT_1_RENAMES
    } else {
        &[]
    };
    let rename = |field: String| {
        renames
            .iter()
            .fold(field, |it, (old, new)| it.replace(old, new))
    };
    let stored = fields::of_rows(&before.state).into_iter();
    let stored = stored.filter(|field| !field.contains(FORMAT_1_COPY));
    let stored = stored
        .filter(|field| !field.starts_with(VERSION))
        .map(rename);
    fields::assert_kept(stored, &fields::of_rows(&after.state));
    let head = after.head();
    assert_eq!(head["version"], version::Cluster::CURRENT.0);
    assert_eq!(head["migrated_at"], head["applied"]);
}

/// Only the unapplied entries remain. Any entry could have been one of them, so all must decode.
fn assert_log_kept(fixture: &Fixture, before: &Store, after: &Store) {
    let first_unapplied = before.head()["applied"].as_u64().unwrap() + 1;
    let unapplied: Rows = before
        .log
        .clone()
        .split_off(first_unapplied.to_be_bytes().as_slice());
    assert!(
        after.log == unapplied,
        "the log is not the unapplied entries"
    );
    for row in before.log.values() {
        let entry: Entry = rmp_serde::from_slice(row).unwrap();
        match entry.body {
            Body::Normal { bytes } if fixture.format == 1 => {
                drop(decode_submission(&bytes).unwrap())
            }
            Body::Normal { bytes } => assert_entry_kept(&bytes),
            Body::FirstOfTerm | Body::Membership(_) => {}
        }
    }
}

/// Asserts that this build reads every field of a log entry's payload.
pub fn assert_entry_kept(payload: &[u8]) {
    let written = encode_submission(&decode_submission(payload).unwrap()).unwrap();
    // The first byte is the layout.
    let [stored, written] = [payload, &written].map(|bytes| fields::of("", &bytes[1..]));
    if stored
        .iter()
        .any(|field| field.starts_with("/command/RaiseVersion/"))
    {
        assert!(
            written.contains("/command/Tick/previous_ms = 0"),
            "{written:#?}"
        );
    }
    let is_dropped = |field: &str| DROPPED_FROM_ENTRIES.iter().any(|it| field.starts_with(it));
    fields::assert_kept(stored.into_iter().filter(|it| !is_dropped(it)), &written);
}

//! Types for the audit journal: records, cursors, pages, server-sent events, verification and
//! pruning.
//!
//! Each record holds one fact and a hash that chains it to the previous record. A record has two
//! times: `at` is the wall time, and `run_ms` is the replicated clock that advances only while the
//! cluster has a quorum. `told` is the wire name of the record's description.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use aegis_updates_cluster::journal::fact::Fact;
use aegis_updates_cluster::journal::family::Family;
use aegis_updates_cluster::journal::record;
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::format::Versioned;
use aegis_updates_model::base::ids::NodeName;
use aegis_updates_model::base::text::{described_as_text, serde_as_text};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::ToSchema;

use crate::timestamp::{rfc3339, wall_ms};

/// A record's position in the journal: its Raft log index and its ordinal within that entry.
/// Positions are the same on every member.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct JournalCursor(pub u64, pub u32);

serde_as_text!(JournalCursor);
described_as_text!(
    JournalCursor,
    "^[0-9]{1,15}\\.[0-9]{1,5}$",
    "1234.0",
    "A position in the journal: the Raft log index and the record's ordinal within that entry."
);

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Journal {
    /// The records in the requested order, oldest first by default.
    pub records: Vec<Record>,
    /// The cursor for the next page, or null on the last page. Each request scans a limited number
    /// of records, so a short or empty page is not necessarily the last.
    pub next_cursor: Option<JournalCursor>,
    /// The last position that was scanned. When reading oldest first, use it as the cursor to poll
    /// for new records.
    pub seen: Option<JournalCursor>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Record {
    pub index: u64,
    pub ordinal: u32,
    pub term: u64,
    pub at: Option<String>,
    pub run_ms: u64,
    pub actor: String,
    pub reason: Option<String>,
    /// The recorded event: its name in `fact`, and its fields.
    #[schema(value_type = Object)]
    pub fact: RawFact,
    pub family: Option<Family>,
    /// A human-readable description of the event. Null for minor events.
    #[serde(default)]
    pub told: Option<String>,
    // Omitted instead of null, because exports store the record.
    /// The SHA-256 of the previous record's chain hash and this record.
    pub chain: Digest,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct JournalVerification {
    /// The node whose copy of the journal was verified.
    pub node: NodeName,
    pub intact: bool,
    /// Why verification failed. Null if the journal is intact.
    pub broken: Option<String>,
    /// The number of records stored on that node.
    pub records: u64,
    /// The chain hash of the newest record, according to the Raft log. Members at the same log
    /// index have the same hash.
    pub chain: Digest,
    pub stale_ms: Option<u64>,
}

/// A journal fact as untyped JSON, so that a client can read facts that a newer member recorded.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct RawFact {
    #[serde(rename = "fact")]
    pub name: String,
    #[serde(flatten)]
    pub fields: BTreeMap<String, Value>,
}

/// A server-sent event that carries a journal record. `id` is the record's position and `data` is
/// the record. A plan's stream finishes with an `end` event, whose data is the plan's status.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Event {
    pub id: Option<JournalCursor>,
    pub event: Option<String>,
    pub data: Option<String>,
}

impl Event {
    /// Builds the last event of a plan's stream, which carries the plan's final status.
    pub fn end(status: &str) -> Self {
        Self {
            id: None,
            event: Some("end".to_owned()),
            data: Some(status.to_owned()),
        }
    }

    pub fn is_end(&self) -> bool {
        self.event.as_deref() == Some("end")
    }

    /// Returns the event's journal record, or `None` if it has none that this build can parse.
    pub fn record(&self) -> Option<Record> {
        serde_json::from_str(self.data.as_deref()?).ok()
    }
}

// Writes the wire format of a server-sent event, including the blank line that ends it.
impl fmt::Display for Event {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let id = self.id.map(|cursor| cursor.to_string());
        let fields = [("id", &id), ("event", &self.event), ("data", &self.data)];
        for (name, value) in fields {
            if let Some(value) = value {
                writeln!(f, "{name}: {value}")?;
            }
        }
        writeln!(f)
    }
}

impl RawFact {
    /// Converts to a typed `Fact`. Returns `None` if this build does not know the fact.
    pub fn to_fact(&self) -> Option<Fact> {
        serde_json::from_value(serde_json::to_value(self).ok()?).ok()
    }
}

impl From<&Fact> for RawFact {
    fn from(fact: &Fact) -> Self {
        // A `Fact` always serializes to an object with a `fact` tag, so neither step can fail.
        let json = serde_json::to_value(fact).unwrap_or_default();
        serde_json::from_value(json).unwrap_or_default()
    }
}

impl Record {
    pub const fn cursor(&self) -> JournalCursor {
        JournalCursor(self.index, self.ordinal)
    }

    /// Encodes the record as one line of a journal export. The first line has an `export_end`: the
    /// chain hash of the record that was the newest when the export began.
    pub fn export_line(&self, export_end: Option<Digest>) -> String {
        #[derive(Serialize)]
        struct Line<'a> {
            #[serde(flatten)]
            record: &'a Record,
            #[serde(skip_serializing_if = "Option::is_none")]
            export_end: Option<Digest>,
        }
        let line = Line {
            record: self,
            export_end,
        };
        // A record has only string keys, so encoding it cannot fail.
        serde_json::to_string(&Versioned::new(line)).unwrap_or_default()
    }

    /// Computes the chain hash that this record must have if it follows `previous`. This also works
    /// for facts that this build does not know.
    pub fn chain_hash_after(&self, previous: &Digest) -> Digest {
        // Rebuild the record in the form that the server hashed.
        let recorded_ms = self.at.as_deref().and_then(wall_ms);
        let recorded = record::Record {
            index: self.index,
            ordinal: self.ordinal,
            term: self.term,
            run_ms: self.run_ms,
            wall_ms: recorded_ms.unwrap_or_default(),
            actor: self.actor.clone(),
            reason: self.reason.clone(),
            fact: &self.fact,
            chain: self.chain,
            stored_fact: None,
        };
        recorded.chain_hash(previous)
    }
}

impl From<&record::Record> for Event {
    fn from(record: &record::Record) -> Self {
        let record = Record::from(record);
        Self {
            id: Some(record.cursor()),
            event: None,
            data: serde_json::to_string(&record).ok(),
        }
    }
}

impl From<&record::Record> for Record {
    fn from(record: &record::Record) -> Self {
        let told = record.fact.sentence();
        Self {
            index: record.index,
            ordinal: record.ordinal,
            term: record.term,
            at: rfc3339(record.wall_ms),
            run_ms: record.run_ms,
            actor: record.actor.clone(),
            reason: record.reason.clone(),
            // A fact is always an object with a `fact` tag, so this cannot fail.
            fact: serde_json::from_value(record.fact_json()).unwrap_or_default(),
            family: Family::from_fact(&record.fact),
            told,
            chain: record.chain,
        }
    }
}

impl FromStr for JournalCursor {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let parts = text.split_once('.');
        let parsed = parts
            .and_then(|(index, ordinal)| Some(Self(index.parse().ok()?, ordinal.parse().ok()?)));
        parsed.ok_or_else(|| "expected a journal position such as 1234.0".to_owned())
    }
}

impl fmt::Display for JournalCursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.0, self.1)
    }
}

#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct PruneJournal {
    /// The chain hash of an exported record. That record and all earlier ones are deleted.
    pub chain: Digest,
    /// The record's log index. It must be the last record with this index. If omitted, `chain` must
    /// be the hash of a retained state snapshot.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub index: Option<u64>,
}

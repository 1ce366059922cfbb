//! Records of the cluster's audit journal. A record is one fact with its Raft log position,
//! timestamps, actor and reason, linked to the previous record by a hash.
//!
//! This file also has the helpers that shorten and match a record's actor.

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::msgpack::INITIAL_CAPACITY;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::fact::Fact;

/// One record of the journal. Readers that may meet facts from a newer build use a raw type for
/// `F`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record<F = Fact> {
    /// The log index of the entry that produced the fact. `ordinal` is the fact's position within
    /// that entry.
    pub index: u64,
    pub ordinal: u32,
    /// The Raft term of that entry.
    pub term: u64,
    /// Milliseconds on the replicated run clock, which nearly stops while the cluster has no
    /// quorum.
    pub run_ms: u64,
    /// Milliseconds since the Unix epoch.
    pub wall_ms: u64,
    /// Who caused the fact, as a kind and a name, such as `token alice`, `person anna@db1`, `host
    /// db1` or `member db1`.
    pub actor: String,
    pub reason: Option<String>,
    pub fact: F,
    /// The SHA-256 of the previous record's chain hash and this record's other fields.
    pub chain: Digest,
    /// The fact as it is stored, if the record was read from the store.
    ///
    /// Hashing and export use this value. Encoding `fact` again would add the fields and names of
    /// this build, and a record from an older build would no longer match its hash.
    #[serde(skip)]
    pub stored_fact: Option<Value>,
}

impl Record<Value> {
    /// Parses the fact with `parse`, and keeps its stored form.
    pub fn parse_fact<E>(self, parse: impl FnOnce(&Value) -> Result<Fact, E>) -> Result<Record, E> {
        Ok(Record {
            index: self.index,
            ordinal: self.ordinal,
            term: self.term,
            run_ms: self.run_ms,
            wall_ms: self.wall_ms,
            actor: self.actor,
            reason: self.reason,
            fact: parse(&self.fact)?,
            chain: self.chain,
            stored_fact: Some(self.fact),
        })
    }
}

impl Record {
    /// Returns the record's storage key. It is big-endian, so that keys sort in journal order.
    pub fn key(index: u64, ordinal: u32) -> Vec<u8> {
        [&index.to_be_bytes()[..], &ordinal.to_be_bytes()].concat()
    }
}

impl<F: Serialize> Record<F> {
    /// Returns the fact as JSON, exactly as the chain hash covers it.
    pub fn fact_json(&self) -> Value {
        let stored = self.stored_fact.clone();
        stored.unwrap_or_else(|| serde_json::json!(self.fact))
    }

    /// Computes the chain hash that this record must have if it follows `previous`.
    pub fn chain_hash(&self, previous: &Digest) -> Digest {
        let Self {
            index,
            ordinal,
            term,
            run_ms,
            wall_ms,
            actor,
            reason,
            fact: _,
            chain: _,
            stored_fact: _,
        } = self;
        // The fact is hashed as a JSON value with sorted fields, so a build that does not know this
        // kind of fact computes the same bytes.
        let body = (
            index,
            ordinal,
            term,
            run_ms,
            wall_ms,
            actor,
            reason,
            self.fact_json(),
        );
        let mut bytes = Vec::with_capacity(INITIAL_CAPACITY);
        bytes.extend_from_slice(previous.as_bytes());
        // Serializing numbers, strings and JSON values cannot fail.
        let _ = serde_json::to_writer(&mut bytes, &body);
        Digest::of(&bytes)
    }
}

/// Shortens an actor for display: a token or person to its name, and a member to "the cluster".
pub fn actor_name(actor: &str) -> &str {
    match actor.split_once(' ') {
        Some(("token" | "person", id)) => id,
        Some(("member", _)) => "the cluster",
        _ => actor,
    }
}

/// Returns whether `name` is the token, person or host in `actor`.
pub fn actor_matches(actor: &str, name: &str) -> bool {
    match actor.split_once(' ') {
        Some(("token" | "host", id)) => id == name,
        Some(("person", person_at_host)) => {
            person_at_host == name
                || person_at_host
                    .rsplit_once('@')
                    .is_some_and(|(person, host)| person == name || host == name)
        }
        _ => false,
    }
}

/// Returns the index and ordinal of the first record whose chain hash is wrong.
#[cfg(any(test, feature = "testing"))]
pub fn first_break(start: Digest, records: &[Record]) -> Option<(u64, u32)> {
    let mut previous = start;
    for record in records {
        if record.chain != record.chain_hash(&previous) {
            return Some((record.index, record.ordinal));
        }
        previous = record.chain;
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn actor_matches_person_by_name_or_host() {
        let names = ["anna", "db1", "anna@db1", "bob", "db2"];
        let results = names.map(|name| actor_matches("person anna@db1", name));
        assert_eq!(results, [true, true, true, false, false]);
        assert!(actor_matches("host db1", "db1") && !actor_matches("member db1", "db1"));
    }

    #[test]
    fn a_changed_or_missing_record_breaks_the_chain() {
        let start = Digest::of(b"start");
        let mut previous = start;
        let mut records: Vec<Record> = Vec::new();
        for index in 1..=4 {
            let fact = Fact::MembershipClosed { done: true };
            let mut record = Record {
                index,
                ordinal: 0,
                term: 1,
                run_ms: 0,
                wall_ms: 0,
                actor: "a".into(),
                reason: None,
                fact,
                chain: start,
                stored_fact: None,
            };
            record.chain = record.chain_hash(&previous);
            previous = record.chain;
            records.push(record);
        }
        assert_eq!(first_break(start, &records), None);
        // Changing record 3 and removing record 2 both break the chain at record 3.
        let mut forged = records.clone();
        forged[2].actor = "b".into();
        assert_eq!(first_break(start, &forged), Some((3, 0)));
        records.remove(1);
        assert_eq!(first_break(start, &records), Some((3, 0)));
    }
}

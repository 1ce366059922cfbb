//! Verifies a journal export, or the journal in a cluster-state backup.
//!
//! Each record's hash covers the previous record's, so a modified or missing record breaks the
//! chain. The signatures on approvals and state snapshots are verified too. Records that are
//! missing from the end cannot be detected.

use std::fs::File;
use std::io::{BufRead as _, BufReader};
use std::path::Path;

use aegis_updates_api::journal::{Place, Record, Verified};
use aegis_updates_api::records::Records;
use aegis_updates_core::base::digest::Digest;
use aegis_updates_core::base::format;
use aegis_updates_core::base::ids::{NodeName, SnapshotId};
use aegis_updates_core::journal::fact::Fact;
use aegis_updates_core::releases::certificate::is_by;
use aegis_updates_core::snapshots::statement;
use aegis_updates_core::state_machine::state::JournalHead;
use serde::{Deserialize, Serialize};

use crate::args::Format;
use crate::exit::{Exit, Failure};
use crate::output::term::{data, note};
use crate::output::{Column, columns};
use crate::{Done, Session, output};

/// A summary of an export whose records have been verified.
pub struct Export {
    pub count: u64,
    pub first: Place,
    pub last: Place,
    /// The chain hash of the last record.
    pub chain: Digest,
    /// The number of approvals whose signatures were verified.
    pub signed: u64,
    pub snapshots: Vec<Taken>,
    /// The newest of the `wanted` chain hashes that occurs in the export.
    pub found: Option<Digest>,
}

/// A completed state snapshot that was found in an export.
pub struct Taken {
    pub snapshot: SnapshotId,
    /// The digest of the cluster state.
    pub records: Digest,
    /// The chain hash of the preceding record. Comparing hashes with the cluster's is the only way
    /// to detect a truncated export.
    pub chain: Digest,
    pub signers: Vec<NodeName>,
}

/// The first line of a cluster-state backup. A journal export follows it.
#[derive(Serialize, Deserialize)]
pub struct Head {
    pub backup: Records,
}

const VERIFIED: &[Column<Verified>] = columns![Verified: "node" node,];

/// Asks the connected member to verify its own journal, and prints the result.
pub async fn verify_kept(session: &Session) -> Done {
    let found: Verified = session.client.get("/journal/verify").await?;
    let Verified {
        node,
        records,
        chain,
        ..
    } = &found;
    match (session.globals.output, &found.broken) {
        (Format::Table, None) => data(&format!(
            "verified {records} records on {node}: none modified or missing\nchain: {chain}"
        )),
        (Format::Table, Some(what)) => note!(
            "the journal on {node} is corrupt: {what}\n  help: export the journal from another member, \
             then run `aegis-updates cluster remove {node}` and rejoin the host"
        ),
        (format, _) => output::fields(format, &found, &found, VERIFIED),
    }
    Ok(if found.intact {
        Exit::Reached
    } else {
        Exit::Refused
    })
}

/// Verifies an export and searches it for the `wanted` chain hashes.
///
/// The outer error means that the file cannot be read. The inner error describes a failed
/// verification.
pub fn check(path: &Path, wanted: &[Digest]) -> Result<Result<Export, String>, Failure> {
    let mut records = read(path)?;
    let unreadable = || Failure::usage(format!("{} contains no journal records", path.display()));
    let first = records.next().ok_or_else(unreadable)??;
    let Some(start) = beginning(path, &first)? else {
        return Ok(Err(format!(
            "record {} was modified, or earlier records are missing",
            first.place()
        )));
    };
    let mut export = Export {
        count: 0,
        first: first.place(),
        last: first.place(),
        chain: start,
        signed: 0,
        snapshots: Vec::new(),
        found: None,
    };
    for record in std::iter::once(Ok(first)).chain(records) {
        if let Err(what) = export.add(&record?) {
            return Ok(Err(format!("line {}: {what}", export.count + 1)));
        }
        export.found = if wanted.contains(&export.chain) {
            Some(export.chain)
        } else {
            export.found
        };
    }
    Ok(Ok(export))
}

/// Returns the chain hash that precedes the first record: the initial hash, or one that a later
/// `JournalPruned` record names. Returns `None` if neither matches.
fn beginning(path: &Path, first: &Record) -> Result<Option<Digest>, Failure> {
    let follows = |chain: &Digest| first.link(chain) == first.chain;
    let none = JournalHead::default().chain;
    if follows(&none) {
        return Ok(Some(none));
    }
    for record in read(path)? {
        if let Some(Fact::JournalPruned { chain, .. }) = record?.fact.known()
            && follows(&chain)
        {
            return Ok(Some(chain));
        }
    }
    Ok(None)
}

fn read(path: &Path) -> Result<impl Iterator<Item = Result<Record, Failure>>, Failure> {
    let unreadable = |what: String| Failure::usage(format!("{}: {what}", path.display()));
    let file = File::open(path).map_err(|error| unreadable(error.to_string()))?;
    let lines = (1_u64..).zip(BufReader::new(file).lines());
    // Skip the header line of a backup.
    let is_head = |line: &str| line.starts_with("{\"backup\"");
    let records = lines.filter(move |(_, line)| !line.as_deref().is_ok_and(is_head));
    Ok(records.map(move |(number, line)| {
        let line = line.map_err(|error| unreadable(error.to_string()))?;
        format::check(line.as_bytes()).map_err(|newer| unreadable(newer.to_string()))?;
        let record = serde_json::from_str(&line);
        record.map_err(|error| {
            unreadable(format!("invalid journal record on line {number}: {error}"))
        })
    }))
}

impl Export {
    /// Verifies a record's hash and signatures, and adds it to the summary.
    fn add(&mut self, record: &Record) -> Result<(), String> {
        if record.link(&self.chain) != record.chain {
            let place = record.place();
            return Err(format!(
                "record {place} was modified, or an earlier record is missing"
            ));
        }
        match record.fact.known() {
            Some(Fact::PlanApproved {
                plan,
                by,
                statement,
                key,
                signature,
            }) => {
                if !is_by(key.as_bytes(), statement.as_bytes(), signature.as_bytes()) {
                    return Err(format!(
                        "invalid signature from {by} on the approval of {plan}"
                    ));
                }
                self.signed += 1;
            }
            Some(Fact::SnapshotCompleted {
                snapshot,
                epoch,
                digest,
                cluster,
                signatures,
                ..
            }) => {
                let statement = statement(&cluster, snapshot, epoch, &digest);
                let mut all = signatures.iter();
                if let Some((node, _)) = all.find(|(_, signed)| !signed.is_of(&statement)) {
                    return Err(format!(
                        "invalid signature from {node} on state snapshot {snapshot}"
                    ));
                }
                self.snapshots.push(Taken {
                    snapshot,
                    records: digest,
                    chain: self.chain,
                    signers: signatures.into_keys().collect(),
                });
            }
            _ => {}
        }
        self.count += 1;
        (self.last, self.chain) = (record.place(), record.chain);
        Ok(())
    }
}

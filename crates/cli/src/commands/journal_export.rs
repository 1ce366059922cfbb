//! Implements `journal verify`: checks an exported audit journal or the journal in a cluster-state
//! backup, or asks a member to check its own.
//!
//! Each record's chain hash covers the previous record's, so a modified or missing record breaks
//! the chain. The signatures on plan approvals and state snapshots (digests of the cluster state,
//! signed by a majority of the members) are verified too. The first record names the chain hash
//! that the export must reach, which reveals an interrupted export or copy.

use std::fs::File;
use std::path::Path;

use aegis_updates_api::journal::{JournalCursor, JournalVerification, Record};
use aegis_updates_api::records::Records;
use aegis_updates_api::timestamp::wall_ms;
use aegis_updates_cluster::journal::fact::Fact;
use aegis_updates_cluster::snapshots::statement;
use aegis_updates_cluster::state_machine::state::JournalHead;
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::base::format;
use aegis_updates_model::base::ids::{NodeName, SnapshotId};
use aegis_updates_model::releases::certificate::verify_signature;
use serde::{Deserialize, Serialize};

use super::export_lines::{self, is_blank, is_header};
use crate::exit::{Exit, Failure};
use crate::globals::Format;
use crate::output;
use crate::output::term::{data, note};
use crate::output::{Column, columns};
use crate::session::{CommandResult, Session};

/// A summary of an export whose records have been verified.
pub(crate) struct VerifiedExport {
    pub count: u64,
    pub first: JournalCursor,
    pub last: JournalCursor,
    /// The chain hash of the last record.
    pub chain: Digest,
    /// The number of approvals whose signatures were verified.
    pub approvals: u64,
    pub snapshots: Vec<ExportedSnapshot>,
    /// The last record that is dated at or before the cutoff passed to `verify_export`.
    pub at_cutoff: Option<Record>,
    pub end: End,
}

/// Whether an export reaches the chain hash that its first line names.
#[derive(PartialEq)]
pub(crate) enum End {
    Reached,
    Missing(Digest),
    /// The first line names no hash.
    Unknown,
}

/// A line of an export. Only the first has an `end`.
struct Line {
    record: Record,
    end: Option<Digest>,
}

#[derive(Deserialize)]
struct FirstLine {
    export_end: Option<Digest>,
}

/// A completed state snapshot that was found in an export.
pub(crate) struct ExportedSnapshot {
    pub snapshot: SnapshotId,
    /// The digest of the cluster state.
    pub state_digest: Digest,
    /// The chain hash of the preceding record. Only a comparison with the cluster's hash detects a
    /// forged export.
    pub chain: Digest,
    pub signers: Vec<NodeName>,
}

/// The first line of a cluster-state backup. A journal export follows it.
#[derive(Serialize, Deserialize)]
pub(crate) struct BackupHeader {
    pub backup: Records,
}

const VERIFIED: &[Column<JournalVerification>] = columns![JournalVerification: "node" node,];

/// Asks the connected member to verify its own journal, and prints the result.
pub(crate) async fn verify_on_member(session: &Session) -> CommandResult {
    let verification: JournalVerification = session.client.verify_journal().await?;
    let JournalVerification {
        node,
        records,
        chain,
        ..
    } = &verification;
    match (session.globals.output, &verification.broken) {
        (Format::Table, None) => data(&format!(
            "verified {records} records on {node}: none modified or missing\nchain: {chain}"
        )),
        (Format::Table, Some(reason)) => note!(
            "the journal on {node} is corrupt: {reason}\n  help: export the journal from another member, \
             then run `aegis-updates cluster remove {node}` and rejoin the host"
        ),
        (format, _) => output::print_fields(format, &verification, &verification, VERIFIED),
    }
    Ok(if verification.intact {
        Exit::Reached
    } else {
        Exit::Refused
    })
}

/// Verifies an export and finds its last record at or before `cutoff_ms`.
///
/// The outer error means that the file cannot be read. The inner error describes a failed
/// verification.
pub(crate) fn verify_export(
    path: &Path,
    cutoff_ms: Option<u64>,
) -> Result<Result<VerifiedExport, String>, Failure> {
    let mut records = read_records(path)?;
    let empty_error = || Failure::usage(format!("{} contains no journal records", path.display()));
    let first = records.next().ok_or_else(empty_error)??;
    let cursor = first.record.cursor();
    let Some(start_chain) = initial_chain(path, &first.record)? else {
        return Ok(Err(format!(
            "record {cursor} was modified, or earlier records are missing"
        )));
    };
    let mut export = VerifiedExport {
        count: 0,
        first: cursor,
        last: cursor,
        chain: start_chain,
        approvals: 0,
        snapshots: Vec::new(),
        at_cutoff: None,
        end: first.end.map_or(End::Unknown, End::Missing),
    };
    for line in std::iter::once(Ok(first)).chain(records) {
        let record = line?.record;
        if let Err(reason) = export.add(&record) {
            return Ok(Err(format!("line {}: {reason}", export.count + 1)));
        }
        if let Some(cutoff_ms) = cutoff_ms
            && let Some(at_ms) = record.at.as_deref().and_then(wall_ms)
            && at_ms <= cutoff_ms
        {
            export.at_cutoff = Some(record);
        }
    }
    Ok(Ok(export))
}

/// Returns the chain hash that precedes the first record. For a complete journal this is the hash
/// of the empty journal. For a pruned one, it is the hash in a later `JournalPruned` record.
/// Returns `None` if neither matches.
fn initial_chain(path: &Path, first: &Record) -> Result<Option<Digest>, Failure> {
    let precedes_first = |chain: &Digest| first.chain_hash_after(chain) == first.chain;
    let empty_chain = JournalHead::default().chain;
    if precedes_first(&empty_chain) {
        return Ok(Some(empty_chain));
    }
    for line in read_records(path)? {
        if let Some(Fact::JournalPruned { chain, .. }) = line?.record.fact.to_fact()
            && precedes_first(&chain)
        {
            return Ok(Some(chain));
        }
    }
    Ok(None)
}

/// Parses an export lazily, one record per line.
fn read_records(path: &Path) -> Result<impl Iterator<Item = Result<Line, Failure>>, Failure> {
    let read_error = |reason: String| Failure::usage(format!("{}: {reason}", path.display()));
    let file = File::open(path).map_err(|error| read_error(error.to_string()))?;
    let lines = (1_u64..).zip(export_lines::read(file));
    let is_skipped = |line: &[u8]| is_header(line) || is_blank(line);
    let records = lines.filter(move |(_, line)| !line.as_deref().is_ok_and(is_skipped));
    let mut is_first = true;
    Ok(records.map(move |(number, line)| {
        let line = line.map_err(|error| read_error(error.to_string()))?;
        format::check(&line).map_err(|version_error| read_error(version_error.to_string()))?;
        let invalid = |error: serde_json::Error| {
            read_error(format!("invalid journal record on line {number}: {error}"))
        };
        let json = line.trim_ascii_end();
        let record = serde_json::from_slice(json).map_err(invalid)?;
        let mut end = None;
        if std::mem::take(&mut is_first) {
            let first: FirstLine = serde_json::from_slice(json).map_err(invalid)?;
            end = first.export_end;
        }
        Ok(Line { record, end })
    }))
}

impl VerifiedExport {
    /// Verifies a record's hash and signatures, and adds it to the summary.
    fn add(&mut self, record: &Record) -> Result<(), String> {
        if record.chain_hash_after(&self.chain) != record.chain {
            let cursor = record.cursor();
            return Err(format!(
                "record {cursor} was modified, or an earlier record is missing"
            ));
        }
        match record.fact.to_fact() {
            Some(Fact::PlanApproved {
                plan,
                by,
                statement,
                key,
                signature,
            }) => {
                if !verify_signature(key.as_bytes(), statement.as_bytes(), signature.as_bytes()) {
                    return Err(format!(
                        "invalid signature from {by} on the approval of {plan}"
                    ));
                }
                self.approvals += 1;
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
                let mut entries = signatures.iter();
                if let Some((node, _)) =
                    entries.find(|(_, signed)| !signed.is_valid_for(&statement))
                {
                    return Err(format!(
                        "invalid signature from {node} on state snapshot {snapshot}"
                    ));
                }
                self.snapshots.push(ExportedSnapshot {
                    snapshot,
                    state_digest: digest,
                    chain: self.chain,
                    signers: signatures.into_keys().collect(),
                });
            }
            _ => {}
        }
        if self.end == End::Missing(record.chain) {
            self.end = End::Reached;
        }
        self.count += 1;
        (self.last, self.chain) = (record.cursor(), record.chain);
        Ok(())
    }
}

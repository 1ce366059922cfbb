//! `cluster backup` and `cluster restore`.
//!
//! A cluster-state backup is one line with the operator-managed state, such as tokens, scopes and
//! settings, followed by an export of the journal. A state snapshot in that journal, signed by a
//! majority of the members, proves that the state is intact. A restore loads the state, without
//! plans, into a new cluster.

use std::fs::File;
use std::io::{self, IsTerminal as _, Read, Write as _};
use std::path::{Path, PathBuf};

use aegis_updates_api::cluster::Cluster;
use aegis_updates_api::records::{Records, Restore, Row};
use aegis_updates_api::scopes::{self, Scopes};
use aegis_updates_api::snapshots::{ProposeSnapshot, SnapshotStatus};
use aegis_updates_cluster::advice::restored_policy::confirm_command;
use aegis_updates_cluster::state_machine::managed_state::Backup;
use aegis_updates_model::base::format;
use aegis_updates_model::base::format::Versioned;
use aegis_updates_model::scopes::Scope;
use clap::Subcommand;
use tempfile::NamedTempFile;

use super::journal_export::{BackupHeader, verify_export};
use super::{export_lines, journal, snapshot};
use crate::confirm;
use crate::exit::{Exit, Failure, report_write_error};
use crate::output::term;
use crate::output::term::note;
use crate::session::Session;

/// Number of state snapshots to try. The connected member may have been unreachable when one was
/// taken.
const SNAPSHOT_ATTEMPTS: usize = 5;

#[derive(Debug, Subcommand)]
pub enum ArchiveVerb {
    /// Write a backup of the cluster state and the journal to stdout
    ///
    /// The backup is not encrypted. To encrypt it, pipe it through `age` or `gpg`.
    Backup,
    /// Restore a cluster-state backup into a new cluster
    ///
    /// Use this after losing every host. Membership is not restored, so the other hosts must join
    /// the new cluster.
    Restore {
        /// Backup written by `cluster backup`, or - for stdin
        file: PathBuf,
    },
}

pub(crate) async fn run(session: &Session, verb: ArchiveVerb) -> Result<Exit, Failure> {
    match verb {
        ArchiveVerb::Backup => return backup(session).await,
        ArchiveVerb::Restore { file } => restore(session, &file).await?,
    }
    Ok(Exit::Reached)
}

/// Writes the state as one line to stdout, followed by the journal export.
async fn backup(session: &Session) -> Result<Exit, Failure> {
    if io::stdout().is_terminal() {
        let message = "cannot write a backup to a terminal; run `aegis-updates cluster backup > FILE`, or \
                   `aegis-updates cluster backup | age -r KEY > FILE` to encrypt it";
        return Err(Failure::usage(message));
    }
    let Some(backup) = fetch_verified_state(session).await? else {
        note!("no backup was written");
        return Ok(Exit::StillRunning);
    };
    let (cluster, epoch) = (backup.cluster.clone(), backup.epoch);
    let header = serde_json::to_string(&Versioned::new(BackupHeader { backup }));
    let header = header.map_err(|error| Failure::usage(error.to_string()))?;
    if let Err(error) = term::written(&header) {
        return Ok(report_write_error("the backup", &error));
    }
    if let Err(error) = journal::write_records(session).await? {
        return Ok(report_write_error("the backup", &error));
    }
    note!(
        "backed up cluster {cluster} at snapshot epoch {epoch}; to restore it into a new cluster, \
         run `aegis-updates cluster restore FILE`"
    );
    Ok(Exit::Reached)
}

/// Takes a state snapshot and returns the state that it covers, on which a majority of the members
/// agree. Returns `None` if `--timeout` expires first.
async fn fetch_verified_state(session: &Session) -> Result<Option<Records>, Failure> {
    for _ in 0..SNAPSHOT_ATTEMPTS {
        let state_snapshot = snapshot::take(session, ProposeSnapshot::default()).await?;
        if state_snapshot.status.is_open() {
            return Ok(None);
        }
        if state_snapshot.status != SnapshotStatus::Committed {
            let why = state_snapshot.detail.as_deref().unwrap_or("it was aborted");
            return Err(Failure::usage(format!(
                "failed to take a state snapshot: {why}"
            )));
        }
        let records: Records = session.client.records().await?;
        if records.snapshot == Some(state_snapshot.id) {
            return Ok(Some(records));
        }
    }
    let why = "this member's cluster state differs from the majority's; \
               use `--endpoint` to back up from another member";
    Err(Failure::usage(why))
}

async fn restore(session: &Session, file: &Path) -> Result<(), Failure> {
    let backup = read_backup(file)?;
    let without_plans = backup
        .rows
        .iter()
        .filter(|row| !row.key.starts_with("plan/"));
    let body = Restore {
        cluster: backup.cluster.clone(),
        epoch: backup.epoch,
        rows: without_plans.cloned().collect(),
    };
    let to_stored = |row: &Row| (row.key.as_bytes().to_vec(), row.value.as_bytes().to_vec());
    // If this build cannot read the rows, the daemon decides whether they are valid.
    let contents = Backup::read(&Vec::from_iter(body.rows.iter().map(to_stored))).ok();
    let cluster: Cluster = session.client.cluster().await?;
    let unconfirmed_policy = contents.as_ref().and_then(Backup::unconfirmed_policy);
    if let Some(contents) = &contents {
        let Scopes { scopes, .. } = session.client.scopes().await?;
        let scopes = Vec::from_iter(scopes.into_iter().map(stored_scope));
        for restriction in contents.lifted(cluster.settings.as_ref(), scopes.iter()) {
            note!("warning: this removes a restriction: {restriction}");
        }
    }
    let taken_at = backup.at.unwrap_or_default();
    let question = format!(
        "Restore the state of cluster {} as of {taken_at}?",
        backup.cluster
    );
    confirm::yes_no(session, &question)?;
    session.client.restore_records(&body).await?;
    note!(
        "restored the tokens, scopes, settings, holds, labels, cache epochs, and the trusted release \
         repository with its update policy. Plans are not restored, so earlier updates cannot be \
         rolled back"
    );
    if let Some(command) = unconfirmed_policy.and_then(confirm_command) {
        note!(
            "warning: automatic rolls wait, because this backup is too old to carry over the \
             rejected releases. Run `aegis-updates release quarantine VERSION --reason REASON` for \
             each release that must not be rolled, and then `{command}`. Manual rolls are unaffected"
        );
    }
    note!("to join the other hosts, create a token for each: `aegis-updates cluster join-token`");
    Ok(())
}

/// Returns a scope as the cluster stores it, with the nodes that have left the cluster.
fn stored_scope(scope: scopes::Scope) -> Scope {
    Scope {
        name: scope.name,
        nodes: &scope.nodes | &scope.removed_nodes,
        approvers: scope.approvers,
        rollback: scope.rollback,
    }
}

/// Reads the state from a backup. Fails unless the journal is intact and contains a state snapshot
/// with the state's digest.
fn read_backup(file: &Path) -> Result<Records, Failure> {
    let is_stdin = file == Path::new("-");
    let name = if is_stdin { Path::new("stdin") } else { file };
    let invalid = |reason: String| Failure::usage(format!("{}: {reason}", name.display()));
    let io_error = |error: io::Error| invalid(error.to_string());
    let source: Box<dyn Read> = if is_stdin {
        Box::new(io::stdin())
    } else {
        Box::new(File::open(file).map_err(io_error)?)
    };
    let mut lines = export_lines::read(source)
        .skip_while(|line| line.as_deref().is_ok_and(export_lines::is_blank));
    let first_line = lines.next().transpose().map_err(io_error)?;
    let first_line = first_line.unwrap_or_default();
    format::check(&first_line).map_err(|version_error| invalid(version_error.to_string()))?;
    let header = serde_json::from_slice(&first_line);
    let BackupHeader { backup } = header.map_err(|error| {
        invalid(if export_lines::is_header(&first_line) {
            format!("not a complete backup: {error}")
        } else {
            "not a complete backup, or still encrypted".to_owned()
        })
    })?;
    let digest = backup.digest();
    // Verification reads the backup more than once, so copy a pipe to a file.
    let mut copy;
    let file = if is_stdin || !file.is_file() {
        let copy_error = |error| invalid(format!("failed to write a temporary copy: {error}"));
        copy = NamedTempFile::new().map_err(copy_error)?;
        for line in std::iter::once(Ok(first_line)).chain(lines) {
            copy.write_all(&line.map_err(io_error)?)
                .map_err(copy_error)?;
        }
        copy.path()
    } else {
        file
    };
    // The outer error is a read failure, and the inner one a failed verification.
    let export = verify_export(file, None)?
        .map_err(|reason| invalid(format!("the backup was modified: {reason}")))?;
    if export
        .snapshots
        .iter()
        .any(|state_snapshot| state_snapshot.state_digest == digest)
    {
        Ok(backup)
    } else {
        Err(invalid(
            "the backup was modified: its cluster state matches no state snapshot in its journal"
                .to_owned(),
        ))
    }
}

//! The `snapshot` commands. A state snapshot is a digest of the operator-managed cluster state,
//! signed by a majority of the members. It is unrelated to Raft snapshots.
//!
//! Each snapshot closes one snapshot epoch, which is its sequence number. While the members compute
//! the digest, a write fence blocks changes to that state.

use std::collections::BTreeMap;
use std::time::Duration;

use aegis_updates_api as api;
use aegis_updates_api::snapshots::{
    ProposeSnapshot, Snapshot, SnapshotStatus, Snapshots, StateSnapshotResponse,
};
use aegis_updates_cluster::journal::record::actor_name;
use aegis_updates_model::base::ids::{NodeName, SnapshotId};
use aegis_updates_model::base::text::format_names;
use clap::Subcommand;
use tokio::time::{Instant, sleep};

use crate::exit::{Exit, Failure};
use crate::globals::Format;
use crate::output;
use crate::output::term::{data, note};
use crate::output::{Column, columns};
use crate::session::{CommandResult, Session};

/// Interval between polls for the result. Members usually respond within milliseconds.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Debug, Subcommand)]
pub enum Verbs {
    /// Take and inspect snapshots of the cluster state
    #[command(subcommand)]
    Snapshot(SnapshotVerb),
}

#[derive(Debug, Subcommand)]
pub enum SnapshotVerb {
    /// Take a state snapshot to verify that the members agree on the cluster state
    ///
    /// Also prunes old finished plans. Changes to the cluster state are blocked briefly.
    Propose {
        /// Snapshot epoch that this snapshot ends [default: the next one]
        #[arg(long)]
        epoch: Option<u64>,
        /// Take a database backup on every node first
        #[arg(long)]
        databases: bool,
    },
    /// List state snapshots, including aborted ones, newest first
    List,
    /// Abort a state snapshot that is waiting or in progress
    Abort {
        /// ID of the state snapshot
        snapshot: SnapshotId,
    },
    /// Show the last snapshot epoch, pending snapshots and whether writes are blocked
    Status,
}

const SNAPSHOTS: &[Column<Snapshot>] = &[
    ("SNAPSHOT", |one| output::cell(&one.id)),
    ("EPOCH", |one| output::cell(&one.epoch)),
    ("STATUS", |one| output::cell(&one.status)),
    ("PROPOSED", |one| output::cell(&one.proposed_at)),
    ("BY", |one| actor_name(&one.proposer).to_owned()),
    ("CLUSTER STATE", format_agreement),
];
const SNAPSHOT: &[Column<Snapshot>] = columns![Snapshot:
    "snapshot" id, "epoch" epoch, "status" status, "state matches" members, "state differs" differ,
    "no response yet" missing, "digest" digest, "journal chain" chain, "database backups" backups as backups,
    "detail" detail,
];

pub(crate) async fn run(session: &Session, Verbs::Snapshot(verb): Verbs) -> CommandResult {
    let (client, format) = (&session.client, session.globals.output);
    match verb {
        SnapshotVerb::Propose { epoch, databases } => {
            let result = take(
                session,
                ProposeSnapshot {
                    epoch,
                    databases,
                    digest: None,
                    limits: None,
                },
            )
            .await?;
            output::print_fields(format, &result, &result, SNAPSHOT);
            if result.status.is_open() {
                return Ok(Exit::StillRunning);
            }
            if result.status == SnapshotStatus::Aborted {
                return Ok(Exit::Refused);
            }
        }
        SnapshotVerb::List => {
            let response: Snapshots = client.snapshots().await?;
            output::print_rows(format, &response, &response.snapshots, SNAPSHOTS);
            output::warn_if_stale(response.stale_ms);
        }
        SnapshotVerb::Abort { snapshot } => {
            let api::WriteOutcome { changed } = client.abort_snapshot(&snapshot).await?;
            if changed {
                note!("aborted state snapshot {snapshot}")
            } else {
                note!("state snapshot {snapshot} has already ended")
            }
        }
        SnapshotVerb::Status => {
            let response: Snapshots = client.snapshots().await?;
            match format {
                Format::Table => data(&format!(
                    "Last snapshot: epoch {}\nPending proposals: {}\nWriter fence active: {}",
                    response.last_epoch, response.pending, response.fenced
                )),
                _ => output::print_rows(format, &response, &response.snapshots, SNAPSHOTS),
            }
        }
    }
    Ok(Exit::Reached)
}

/// Lists the members whose state matches, differs or is not reported yet, with a line per group.
fn format_agreement(snapshot: &Snapshot) -> String {
    let groups = [
        ("matches on", &snapshot.members),
        ("DIFFERS on", &snapshot.differ),
        ("no response from", &snapshot.missing),
    ];
    let groups = groups.into_iter().filter(|(_, nodes)| !nodes.is_empty());
    let lines = groups.map(|(label, nodes)| {
        let names: Vec<&str> = nodes.iter().map(NodeName::as_str).collect();
        format!("{label} {}", format_names(&names))
    });
    let lines = lines.chain(snapshot.detail.clone());
    output::cell(&lines.reduce(|all, line| all + "\n" + &line))
}

fn backups(backups: &BTreeMap<NodeName, Option<String>>) -> String {
    let lines = backups
        .iter()
        .map(|(node, backup)| format!("{node}: {}", output::cell(backup)));
    output::cell(&lines.reduce(|all, line| all + "\n" + &line))
}

/// Proposes a state snapshot and waits until it ends or `--timeout` expires.
pub(crate) async fn take(session: &Session, body: ProposeSnapshot) -> Result<Snapshot, Failure> {
    let response: StateSnapshotResponse = session.client.propose_snapshot(&body).await?;
    let proposed = response.snapshot;
    if proposed.status == SnapshotStatus::Waiting {
        let backup_clause = if body.databases {
            "every database backup has finished and "
        } else {
            ""
        };
        note!(
            "state snapshot {} is waiting until {backup_clause}no node is out of service",
            proposed.id
        );
    }
    let snapshot = wait_for_end(session, proposed).await?;
    if snapshot.status.is_open() {
        note!(
            "timed out, but the state snapshot is still in progress; to abort it, run \
             `aegis-updates snapshot abort {}`",
            snapshot.id
        );
    }
    Ok(snapshot)
}

/// Polls until the snapshot ends or `--timeout` expires, and returns its last known state.
async fn wait_for_end(session: &Session, mut snapshot: Snapshot) -> Result<Snapshot, Failure> {
    let deadline = session
        .globals
        .timeout
        .map(|timeout| Instant::now() + timeout.as_duration());
    while snapshot.status.is_open() && deadline.is_none_or(|deadline| Instant::now() < deadline) {
        sleep(POLL_INTERVAL).await;
        let response: Snapshots = session.client.snapshots().await?;
        let mut listed = response.snapshots.into_iter();
        let latest = listed.find(|listed| listed.id == snapshot.id);
        snapshot = latest.ok_or_else(|| {
            Failure::usage(format!("state snapshot {} no longer exists", snapshot.id))
        })?;
    }
    Ok(snapshot)
}

//! Maintenance snapshots: what the cluster's records were, proven by a majority of the members.

use std::collections::BTreeMap;
use std::time::Duration;

use clap::Subcommand;
use tokio::time::{Instant, sleep};

use super::args::Format;
use super::exit::{Exit, Failure};
use super::output::{self, Column, columns};
use super::say::{data, note};
use super::{Done, Session};
use crate::api;
use crate::api::snapshots::{ProposeSnapshot, ShownSnapshot, Snapshot, SnapshotStatus, Snapshots};
use crate::base::ids::{NodeName, SnapshotId};
use crate::base::text::few;
use crate::journal::record::who;

/// Members answer within milliseconds.
const PAUSE: Duration = Duration::from_millis(200);

#[derive(Debug, Subcommand)]
pub enum Verbs {
    /// Snapshots of the cluster's records
    #[command(subcommand)]
    Snapshot(SnapshotVerb),
}

#[derive(Debug, Subcommand)]
pub enum SnapshotVerb {
    /// Have the members agree on what the records are now, and forget old plans; writes wait for a moment
    Propose {
        /// Which epoch ends with it; the next where absent
        #[arg(long)]
        epoch: Option<u64>,
        /// Every node's database makes a backup of its own first
        #[arg(long)]
        databases: bool,
    },
    /// All that were taken or given up, newest first
    List,
    /// Give up one that waits or is being taken
    Abort { snapshot: SnapshotId },
    /// The last one, how many wait, and whether writes wait now
    Status,
}

const SNAPSHOTS: &[Column<Snapshot>] = &[
    ("SNAPSHOT", |one| output::cell(&one.id)),
    ("EPOCH", |one| output::cell(&one.epoch)),
    ("STATUS", |one| output::cell(&one.status)),
    ("PROPOSED", |one| output::cell(&one.proposed_at)),
    ("BY", |one| who(&one.proposer).to_owned()),
    ("RECORDS", found),
];
const SNAPSHOT: &[Column<Snapshot>] = columns![Snapshot:
    "snapshot" id, "epoch" epoch, "status" status, "same records" members, "other records" differ,
    "not heard yet" missing, "digest" digest, "journal" chain, "backups" backups as backups,
    "detail" detail,
];

pub async fn run(session: &Session, Verbs::Snapshot(verb): Verbs) -> Done {
    let (client, format) = (&session.client, session.globals.output);
    match verb {
        SnapshotVerb::Propose { epoch, databases } => {
            let taken = take(
                session,
                ProposeSnapshot {
                    epoch,
                    databases,
                    digest: None,
                },
            )
            .await?;
            output::fields(format, &taken, &taken, SNAPSHOT);
            if taken.status.is_open() {
                note!(
                    "the time is up; it goes on: `aegis-updates snapshot abort {}` ends it",
                    taken.id
                );
                return Ok(Exit::StillRunning);
            }
            if taken.status == SnapshotStatus::Aborted {
                return Ok(Exit::Refused);
            }
        }
        SnapshotVerb::List => {
            let answer: Snapshots = client.get("/snapshots").await?;
            output::rows(format, &answer, &answer.snapshots, SNAPSHOTS);
            output::note_age(answer.stale_ms);
        }
        SnapshotVerb::Abort { snapshot } => {
            let path = format!("/snapshots/{snapshot}");
            let api::Done { changed } = client.delete(&path).await?;
            match changed {
                true => note!("{snapshot} is given up"),
                false => note!("{snapshot} had ended already"),
            }
        }
        SnapshotVerb::Status => {
            let answer: Snapshots = client.get("/snapshots").await?;
            match format {
                Format::Table => data(&format!(
                    "Last snapshot: epoch {}\nPending proposals: {}\nWriter fence active: {}",
                    answer.last_epoch, answer.pending, answer.fenced
                )),
                _ => output::rows(format, &answer, &answer.snapshots, SNAPSHOTS),
            }
        }
    }
    Ok(Exit::Reached)
}

/// A line for each thing that is to be said of it.
fn found(snapshot: &Snapshot) -> String {
    let groups = [
        ("the same on", &snapshot.members),
        ("OTHERS on", &snapshot.differ),
        ("not heard:", &snapshot.missing),
    ];
    let groups = groups.into_iter().filter(|(_, nodes)| !nodes.is_empty());
    let lines = groups.map(|(what, nodes)| {
        let names: Vec<&str> = nodes.iter().map(NodeName::as_str).collect();
        format!("{what} {}", few(&names))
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

/// Waits for its end, or until `--timeout`.
pub(super) async fn take(session: &Session, body: ProposeSnapshot) -> Result<Snapshot, Failure> {
    let answer: ShownSnapshot = session.client.post("/snapshots", &body).await?;
    let proposed = answer.snapshot;
    if proposed.status == SnapshotStatus::Waiting {
        let first = if body.databases {
            "each database has made its backup, and "
        } else {
            ""
        };
        note!(
            "{} waits until {first}no node is out of service",
            proposed.id
        );
    }
    ended(session, proposed).await
}

async fn ended(session: &Session, mut snapshot: Snapshot) -> Result<Snapshot, Failure> {
    let end = session
        .globals
        .timeout
        .map(|timeout| Instant::now() + timeout.as_duration());
    while snapshot.status.is_open() && end.is_none_or(|end| Instant::now() < end) {
        sleep(PAUSE).await;
        let answer: Snapshots = session.client.get("/snapshots").await?;
        let mut known = answer.snapshots.into_iter();
        let found = known.find(|known| known.id == snapshot.id);
        snapshot = found.ok_or_else(|| Failure::usage(format!("{} is forgotten", snapshot.id)))?;
    }
    Ok(snapshot)
}

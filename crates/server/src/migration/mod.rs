//! Converts the Raft store of an earlier release to this build's cluster version.
//!
//! Each daemon converts its own store when it starts, before Raft opens it. Members of different
//! versions do not talk to each other, so the hosts can be upgraded in any order. The first leader
//! of this version then commits a `checkpoint`, which makes the state identical on all members.
//!
//! Two kinds of data are never rewritten and are converted when they are read: audit journal
//! records, whose hashes cover their stored form, and log entries that were not yet applied.
//!
//! `format_1` also converts the other files of the first stored format.

pub(crate) mod checkpoint;
pub(crate) mod format_1;

use std::io;
use std::path::Path;

use aegis_updates_cluster::journal::record::Record;
use aegis_updates_cluster::migration::{stored_version, upgrade};
use aegis_updates_cluster::state_machine::persistence;
use aegis_updates_cluster::state_machine::state::State;
use aegis_updates_cluster::state_machine::submission::Submission;
use aegis_updates_cluster::state_machine::table::Stored;
use aegis_updates_host_os::{LockError, files};
use aegis_updates_model::base::msgpack;
use aegis_updates_model::base::version::Cluster;
use aegis_updates_raft::store::{self, Converted, Identity, OpenError};
use serde_json::{Value, json};

const _: () = assert!(Cluster::CURRENT.0 == aegis_updates_raft::CLUSTER_VERSION);

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("{0}: {cause}", cause = .0.source)]
    File(#[from] files::Error),
    #[error("cannot migrate the data directory: {0}; stop that daemon first")]
    InUse(#[from] LockError),
    #[error("cannot migrate the Raft store: {0}")]
    Store(#[from] OpenError),
}

/// Converts the Raft store in `directory`, unless it has this build's version. Blocking.
pub(crate) fn convert_store(directory: &Path, member: Identity) -> Result<(), Error> {
    convert_store_with(directory, member, |rows| {
        Ok(persistence::restore(rows.into_iter())?)
    })
}

/// `decode` reads the stored rows, whatever their cluster version.
fn convert_store_with(
    directory: &Path,
    member: Identity,
    decode: impl FnOnce(Vec<Stored>) -> anyhow::Result<State>,
) -> Result<(), Error> {
    let convert = |rows| convert_state(rows, decode);
    let to_io_error = |error| io::Error::other(format!("{error:#}"));
    store::migrate(directory, member, |rows| convert(rows).map_err(to_io_error))?;
    Ok(())
}

fn convert_state(
    rows: Vec<Stored>,
    decode: impl FnOnce(Vec<Stored>) -> anyhow::Result<State>,
) -> anyhow::Result<Option<Converted>> {
    let version = stored_version(&rows)?;
    if version >= Some(Cluster::CURRENT) {
        return Ok(None);
    }
    let mut state = decode(rows)?;
    tracing::info!(from = %state.head.version, to = %Cluster::CURRENT, "migrating the Raft store");
    upgrade(&mut state);
    state.head.version = Cluster::CURRENT;
    state.checkpoint.clear();
    // The checkpoint of an earlier migration may be outstanding too.
    state.head.migrated_at.get_or_insert(state.head.applied);
    Ok(Some(Converted {
        rows: persistence::all_rows(&state)?,
        journal_end: Record::key(state.head.applied + 1, 0),
    }))
}

/// Parses the body of a log entry whose command or names only earlier releases wrote.
pub(crate) fn parse_submission(body: &[u8]) -> Option<Submission> {
    let mut entry: Value = msgpack::decode(body).ok()?;
    let command = entry.get_mut("command")?;
    format_1::rename_command(command);
    // The migration has raised the version further. A tick changes only the clocks.
    if command.get("RaiseVersion").is_some() {
        *command = json!({ "Tick": { "previous_ms": 0 } });
    }
    serde_json::from_value(entry).ok()
}

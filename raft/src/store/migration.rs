//! Migrates a Raft store of an earlier cluster version, while no member has it open.

use std::io;
use std::path::Path;

use super::columns::{self, AFTER_ALL, JOURNAL, LOG, STATE, index_key, key};
use super::database::Database;
use super::identity::{Identity, OpenError, Presence};
use super::inspect::check_layout;
use super::open::{DATABASE, Store, read_format_file, unreadable, write_format_file};
use super::state::AppliedRow;
use crate::CLUSTER_VERSION;
use crate::fatal::Fatal;
use crate::platform::rocks::WriteBatch;

/// The keys and values of the application's state, in key order.
pub type StateRows = Vec<(Vec<u8>, Vec<u8>)>;

/// The application's state in the form of this build.
pub struct Converted {
    pub rows: StateRows,
    /// The first journal key after those of the applied entries. The journal can be ahead of the
    /// stored state, and this build may write other rows when it applies those entries again.
    pub journal_end: Vec<u8>,
}

/// Atomically replaces the state of an older store by what `convert` returns. `None` means that an
/// interrupted migration has already done so.
///
/// The same write purges the applied log entries and drops the Raft snapshot, because a member that
/// received either would compute another state. The member builds a new snapshot when it starts. The
/// vote, the journal and the unapplied entries, which may be committed, are kept.
pub fn migrate(
    dir: &Path,
    identity: Identity,
    convert: impl FnOnce(StateRows) -> io::Result<Option<Converted>>,
) -> Result<(), OpenError> {
    if read_format_file(dir)?.is_none_or(|format| format == CLUSTER_VERSION) {
        return Ok(());
    }
    // Opening the database would hide a missing write-ahead log.
    check_layout(dir).map_err(|file| unreadable(dir, file.reason))?;
    // Every failure is also returned as an error, so the fatal hook has nothing to do.
    let fatal = Fatal::new(|_| {});
    forget_append_times(dir, fatal.clone()).map_err(|error| unreadable(dir, error))?;
    let store = Store::open(dir, identity, Presence::MustExist, fatal)?;
    replace(&store, convert).map_err(|error| unreadable(dir, error))?;
    write_format_file(dir).map_err(|error| unreadable(dir, error))
}

/// Deletes the times of the newest appends, which format 1 stored in another form. The checkpoint
/// records new ones.
fn forget_append_times(dir: &Path, fatal: Fatal) -> io::Result<()> {
    // `false`: do not create a missing database.
    let db = columns::open(&dir.join(DATABASE), false).map_err(io::Error::other)?;
    let database = Database::new(db, fatal);
    let mut batch = WriteBatch::default();
    database.delete_meta(&mut batch, key::APPENDED)?;
    database.write(batch)?;
    database.sync()
}

fn replace(
    store: &Store,
    convert: impl FnOnce(StateRows) -> io::Result<Option<Converted>>,
) -> io::Result<()> {
    let database = &store.disk.database;
    let applied = database.meta::<AppliedRow>(key::APPLIED)?;
    let last_applied = applied.and_then(|applied| applied.meta.last_log_id);
    // This member has received nothing yet.
    if last_applied.is_none() && store.last_term_and_index().is_none() {
        return Ok(());
    }
    let rows = database.all_rows(STATE)?;
    let rows = rows.map(|row| row.map(|(key, value)| (key.into_vec(), value.into_vec())));
    let Some(converted) = convert(rows.collect::<io::Result<_>>()?)? else {
        return Ok(());
    };
    let mut batch = WriteBatch::default();
    let state = database.column(STATE)?;
    batch.delete_range_cf(state, &[] as &[u8], AFTER_ALL);
    for (key, value) in converted.rows {
        batch.put_cf(state, key, value);
    }
    let journal = database.column(JOURNAL)?;
    batch.delete_range_cf(journal, converted.journal_end.as_slice(), AFTER_ALL);
    if let Some(last) = last_applied {
        let log = database.column(LOG)?;
        batch.delete_range_cf(log, index_key(0), index_key(last.index + 1));
        database.put_meta(&mut batch, key::PURGED, &last)?;
    }
    database.delete_meta(&mut batch, key::SNAPSHOT)?;
    database.put_meta(&mut batch, key::FORMAT, &CLUSTER_VERSION)?;
    database.write(batch)?;
    database.sync()
}

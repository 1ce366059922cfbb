//! Replaces the application's state in a Raft store that no member has open, for migrations between
//! stored formats.

use std::io;
use std::path::Path;

use super::columns::{self, AFTER_ALL, LOG, STATE, index_key, key};
use super::database::Database;
use super::identity::{Identity, OpenError, Presence};
use super::open::{DATABASE, Store, read_format_file, unreadable};
use super::state::AppliedRow;
use crate::fatal::Fatal;
use crate::platform::rocks::WriteBatch;

/// The keys and values of the application's state, in key order.
pub type StateRows = Vec<(Vec<u8>, Vec<u8>)>;

/// Atomically replaces the state by the rows that `convert` returns, unless it returns `None`.
///
/// The same write purges the applied log entries and drops the Raft snapshot, because replaying
/// either would produce the old rows again. The member builds a new snapshot when it starts.
/// Unapplied entries, the vote and the journal are kept. A directory without a store or without
/// any log entry is left as it is.
pub fn rewrite_state(
    dir: &Path,
    identity: Identity,
    convert: impl FnOnce(StateRows) -> io::Result<Option<StateRows>>,
) -> Result<(), OpenError> {
    if read_format_file(dir)?.is_none() {
        return Ok(());
    }
    // Every failure is also returned as an error, so the fatal hook has nothing to do.
    let fatal = Fatal::new(|_| {});
    forget_append_times(dir, fatal.clone()).map_err(|error| unreadable(dir, error))?;
    let store = Store::open(dir, identity, Presence::MustExist, fatal)?;
    if store.last_term_and_index().is_none() {
        return Ok(());
    }
    replace(&store.disk.database, convert).map_err(|error| unreadable(dir, error))
}

/// Deletes the row with the times of the newest appends, whose layout depends on the format. The
/// row is optional: without it, the next leader does not report how long the cluster was down.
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
    database: &Database,
    convert: impl FnOnce(StateRows) -> io::Result<Option<StateRows>>,
) -> io::Result<()> {
    let rows = database.all_rows(STATE)?;
    let rows = rows.map(|row| row.map(|(key, value)| (key.into_vec(), value.into_vec())));
    let Some(rows) = convert(rows.collect::<io::Result<_>>()?)? else {
        return Ok(());
    };
    let mut batch = WriteBatch::default();
    let state = database.column(STATE)?;
    batch.delete_range_cf(state, &[] as &[u8], AFTER_ALL);
    for (key, value) in rows {
        batch.put_cf(state, key, value);
    }
    let applied = database.meta::<AppliedRow>(key::APPLIED)?;
    if let Some(last) = applied.and_then(|applied| applied.meta.last_log_id) {
        let log = database.column(LOG)?;
        batch.delete_range_cf(log, index_key(0), index_key(last.index + 1));
        database.put_meta(&mut batch, key::PURGED, &last)?;
    }
    database.delete_meta(&mut batch, key::SNAPSHOT)?;
    database.write(batch)?;
    database.sync()
}

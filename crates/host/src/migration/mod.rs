//! Converts the files that earlier releases of aegis-updates left in the daemon's own directory. It runs
//! when the daemon starts, and has two tasks.
//!
//! First, `plain_exports` encrypts any secrets that were exported from the database as plain text.
//!
//! Second, it converts `state.json`, the state of the *data checks*, which keep a restart of the database
//! from losing data. The current form keeps that state in the field `records`. The older forms are:
//!
//! | Release | Form | Module |
//! |---|---|---|
//! | 0.1.0 | No `records`. Other fields hold the record counts and the restart in progress | `baselines` |
//! | 0.2.0 | A separate field tracks the restore of a whole data directory | `backup_restore` |
//! | Up to 0.7.0 | Each check has its own list of results to report, instead of one queue | `outbox` |
//!
//! Any of these forms can turn up in an upgrade from a later release too, because those releases rewrote
//! the file only when the state changed. The conversion is one atomic write, so after a crash or on a
//! full disk the next start repeats it. The migration does not rewrite a file that is in the current
//! form, because a separate process that exports the database's secrets may be reading it.
//!
//! Two other conversions cannot run at the daemon's start, and have their own `migration` modules.
//! `host-database` converts the saved copies of the database's files, and `host-managers` converts PM2's
//! `kill_timeout` setting.

mod backup_restore;
mod baselines;
mod outbox;
mod plain_exports;
#[cfg(test)]
mod tests;

use std::io;
use std::path::Path;

use aegis_updates_host_os::files::{Error, io_context};
use aegis_updates_host_os::{ExecutorLock, Install, json_file};
use aegis_updates_model::data::error::WrongState;
use serde::Deserialize;
use serde_json::Value;

use self::backup_restore::WholeRestore;
use self::baselines::Baselines;
pub(crate) use self::plain_exports::StoredExport;
use crate::protection::secrets::encryption::ExportKey;
use crate::protection::state::{self, State};

/// The top-level fields that only an older `state.json` has.
const OLD_FIELDS: [&str; 5] = ["last_known", "restart", "copies", "notes", "whole_restore"];

/// The content of `state.json` in any release.
#[derive(Deserialize)]
struct Stored {
    #[serde(flatten)]
    state: State,
    #[serde(flatten)]
    baselines: Baselines,
    whole_restore: Option<WholeRestore>,
}

/// Converts the files in `data_checks`, the directory of the data checks. The daemon must not start if
/// this fails: it would overlook an unfinished restore that is recorded in an old form, and could start
/// the database on half-restored files. Blocking.
///
/// A running daemon holds `executor_lock`. If `state.json` needs a conversion, this fails while that lock
/// is held, so that two processes never write the file.
pub fn run(data_checks: &Path, executor_lock: &Path, install: &Install) -> Result<(), Error> {
    let key = ExportKey::of(data_checks, install);
    // A failure is only logged. The daemon can still import a plain-text export, and deletes it
    // afterwards.
    if let Err(why) = plain_exports::encrypt_all(data_checks, executor_lock, &key) {
        tracing::warn!(%why, "cannot check that the exported secrets are encrypted");
    }
    let path = data_checks.join(state::FILE);
    if read_outdated(&path)?.is_none() {
        return Ok(());
    }
    let _lock = ExecutorLock::try_acquire(executor_lock).map_err(cannot_migrate(&path))?;
    // Read the file again, because a daemon may have changed it before this process got the lock.
    let Some(file) = read_outdated(&path)? else {
        return Ok(());
    };
    let stored = Stored::deserialize(file).map_err(cannot_migrate(&path))?;
    let state = stored.convert().map_err(cannot_migrate(&path))?;
    json_file::write(&path, &state)?;
    tracing::info!(path = %path.display(), "migrated the state of the data checks");
    Ok(())
}

/// Returns the content of `state.json` if it has an old form, and `None` otherwise. The conversions that
/// work on raw JSON are already applied to the result, and `Stored::convert` does the rest.
fn read_outdated(path: &Path) -> Result<Option<Value>, Error> {
    let mut file = match json_file::read::<Value>(path) {
        Ok(Some(file)) => file,
        Err(error) if error.source.raw_os_error().is_some() => return Err(error),
        // A missing file needs no conversion. Invalid JSON is left to the daemon's check for damaged
        // files, which tells the operator how to repair it.
        Ok(None) | Err(_) => return Ok(None),
    };
    let has_old_field = OLD_FIELDS.iter().any(|name| file.get(name).is_some());
    let had_stale_restores = backup_restore::remove_stale_restores(&mut file);
    let had_unreported = outbox::collect_unreported(&mut file);
    Ok((has_old_field || had_stale_restores || had_unreported).then_some(file))
}

impl Stored {
    fn convert(self) -> Result<State, WrongState> {
        let mut state = self.state;
        self.baselines.add_to(&mut state)?;
        if let Some(restore) = self.whole_restore {
            restore.add_to(&mut state.records)?;
        }
        Ok(state)
    }
}

fn cannot_migrate<E>(path: &Path) -> impl FnOnce(E) -> Error
where
    E: std::error::Error + Send + Sync + 'static,
{
    move |error| io_context("migrate", path)(io::Error::other(error))
}

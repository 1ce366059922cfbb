//! Converts the files that earlier releases left in a daemon's data directory.
//!
//! `plain_exports` encrypts the exported secrets. Otherwise only `state.json` of the data checks has
//! older forms:
//!
//! | Release | Form | Module |
//! |---|---|---|
//! | 0.1.0 | Baselines and a restart in place of `records` | `baselines` |
//! | 0.2.0 | The restore of a `--back-up-data` copy beside `records` | `backup_restore` |
//! | Up to 0.7.0 | Unreported findings in a list for each check | `outbox` |
//!
//! Any later release may have left these forms, because it rewrote the file only with a change.
//! The conversion is one atomic write, so after a crash or on a full disk the next start repeats it.
//! A current file is never written, because an export of secrets may be reading it.
//!
//! The daemon cannot convert two things at its start, so each has a `migration` module beside its
//! owner: the copies in the database's directory (`host-database`), and PM2's `kill_timeout`
//! (`host-managers`).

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

/// Converts the files in the directory of the data checks. The daemon must not start if this fails,
/// because it would overlook an unfinished restore. Blocking.
///
/// If the state needs a conversion, this fails while a daemon holds `executor_lock`.
pub fn run(data_checks: &Path, executor_lock: &Path, install: &Install) -> Result<(), Error> {
    let key = ExportKey::of(data_checks, install);
    // A plain export can still be imported, which deletes it.
    if let Err(why) = plain_exports::encrypt_all(data_checks, executor_lock, &key) {
        tracing::warn!(%why, "cannot check that the exported secrets are encrypted");
    }
    let path = data_checks.join(state::FILE);
    if read_outdated(&path)?.is_none() {
        return Ok(());
    }
    let _lock = ExecutorLock::try_acquire(executor_lock).map_err(cannot_migrate(&path))?;
    // A daemon may have written the file until it released the lock.
    let Some(file) = read_outdated(&path)? else {
        return Ok(());
    };
    let stored = Stored::deserialize(file).map_err(cannot_migrate(&path))?;
    let state = stored.convert().map_err(cannot_migrate(&path))?;
    json_file::write(&path, &state)?;
    tracing::info!(path = %path.display(), "migrated the state of the data checks");
    Ok(())
}

/// Returns the file's content if it needs the conversion.
fn read_outdated(path: &Path) -> Result<Option<Value>, Error> {
    let mut file = match json_file::read::<Value>(path) {
        Ok(Some(file)) => file,
        Err(error) if error.source.raw_os_error().is_some() => return Err(error),
        // The daemon's check for damaged files reports invalid JSON, and names the repair.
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

//! Tracks the age of the undelivered SQL statements, and deletes them when they expire. The periodic
//! task that expires the copies of the data (`copies::upkeep`) calls this module.
//!
//! While the database is down, the listener process stores the statements that peers replicate to the
//! database. A statement is *undelivered* if it could not be replayed afterwards. Its file is kept for
//! seven days (`COPY_KEPT_MS`, which also applies to copies), so that an operator can apply it by hand.
//!
//! All statements share one age, which returns to zero whenever one is added or removed. They therefore
//! expire together, seven days after the last such change. The age is a sum of elapsed intervals and not a
//! date, so a jump of the clock deletes nothing.

use std::fs;
use std::path::PathBuf;

use aegis_updates_host_os::files::{Error, io_context};
use aegis_updates_host_os::run_blocking;
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::data::COPY_KEPT_MS;
use aegis_updates_model::data::error::DataError;
use serde::{Deserialize, Serialize};

use super::session::Session;

/// How long the set of undelivered statements has been unchanged.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct StatementAge {
    /// A hash of the files' paths, which shows whether the set of files has changed.
    listing: Digest,
    age_ms: u64,
}

impl StatementAge {
    /// Returns the age of the files at `paths`, or `None` if there are none. `previous` is the result
    /// of the last check, which ran `elapsed_ms` ago.
    fn next(previous: Option<Self>, paths: &[PathBuf], elapsed_ms: u64) -> Option<Self> {
        if paths.is_empty() {
            return None;
        }
        let names = Vec::from_iter(paths.iter().map(|it| it.as_os_str().as_encoded_bytes()));
        let listing = Digest::of(&names.concat());
        let age_ms = match previous {
            Some(previous) if previous.listing == listing => {
                previous.age_ms.saturating_add(elapsed_ms).min(COPY_KEPT_MS)
            }
            _ => 0,
        };
        Some(Self { listing, age_ms })
    }

    const fn has_expired(self) -> bool {
        self.age_ms >= COPY_KEPT_MS
    }
}

/// Ages the undelivered statements by `elapsed_ms`, and deletes them if they have expired, unless they
/// `are_needed`.
pub(super) async fn sweep(
    session: &mut Session<'_>,
    elapsed_ms: u64,
    are_needed: bool,
) -> Result<(), DataError> {
    let control = session.site.control();
    let paths = run_blocking(move || control.undelivered()).await?;
    // If the node has lost writes and no operator has acknowledged that yet, the statements are the only
    // record of those writes. Their age is reset until the acknowledgement, so that they cannot expire.
    let age = if session.protector.has_lost_writes() {
        None
    } else {
        StatementAge::next(session.state.statement_age, &paths, elapsed_ms)
    };
    if !are_needed && age.is_some_and(StatementAge::has_expired) {
        run_blocking(move || delete(&paths)).await?;
    }
    session.state.statement_age = age;
    session.state.persist().await
}

/// Deletes each path. A path is the file of one statement, or a directory with all the statements that
/// a listener had not replayed when it exited. Blocking.
fn delete(paths: &[PathBuf]) -> Result<(), Error> {
    for path in paths {
        let removed = if path.is_dir() {
            fs::remove_dir_all(path)
        } else {
            fs::remove_file(path)
        };
        removed.map_err(io_context("remove", path))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::helper::listener::Control;

    #[test]
    fn statements_expire_seven_days_after_the_newest() {
        let paths = ["a", "b"].map(PathBuf::from);
        let first = StatementAge::next(None, &paths[..1], COPY_KEPT_MS);
        let almost = StatementAge::next(first, &paths[..1], COPY_KEPT_MS - 1);
        let expired = StatementAge::next(almost, &paths[..1], 1);
        let with_newer = StatementAge::next(expired, &paths, 1);
        let results = [first, almost, expired, with_newer].map(|it| it.unwrap().has_expired());
        assert_eq!(results, [false, false, true, false]);
        assert_eq!(StatementAge::next(expired, &[], 1), None);
    }

    #[test]
    fn only_undelivered_statements_are_deleted() {
        let root = tempfile::tempdir().unwrap();
        let control = Control::new(root.path());
        assert!(control.undelivered().unwrap().is_empty());
        let files = [
            ("skipped/5-000000000001-rejected.json", false),
            ("undelivered-5/000000000002.json", false),
            ("queue/000000000003.json", true),
            ("skipped/notes.txt", true),
            ("undelivered-saved/000000000002.json", true),
        ];
        let path = |name: &str| root.path().join("writes").join(name);
        for (name, _) in files {
            fs::create_dir_all(path(name).parent().unwrap()).unwrap();
            fs::write(path(name), "{}").unwrap();
        }
        delete(&control.undelivered().unwrap()).unwrap();
        for (name, is_kept) in files {
            assert_eq!(path(name).exists(), is_kept, "{name}");
        }
    }
}

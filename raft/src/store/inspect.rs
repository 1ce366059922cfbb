//! Finds the damaged file in a Raft store. It writes nothing and takes no lock, so it also works
//! while a member is running.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use rocksdb::{DB, DBRecoveryMode, IteratorMode, Options};

use super::columns::{JOURNAL, LOG, META, STATE, key};
use super::identity::{Identity, OpenError};
use super::open::{DATABASE, SNAPSHOT_DIR, read_format_file};
use super::snapshot::{self, SnapshotPointer};
use crate::encoding::decode;

const COLUMNS: [&str; 4] = [LOG, META, STATE, JOURNAL];
/// A running member deletes obsolete files, which can make a single read fail.
const READ_ATTEMPTS: usize = 3;

/// A file that makes the store unusable.
#[derive(Debug)]
#[non_exhaustive]
pub struct DamagedFile {
    pub path: PathBuf,
    pub reason: String,
    /// Whether this process lacks permission to read the file, which may be intact.
    pub is_access_denied: bool,
}

fn damaged(path: PathBuf, reason: impl ToString) -> DamagedFile {
    let reason = reason.to_string();
    let is_access_denied =
        fs::File::open(&path).is_err_and(|error| error.kind() == ErrorKind::PermissionDenied);
    DamagedFile {
        path,
        reason,
        is_access_denied,
    }
}

/// Checks the files that every store has, without opening the database. Returns the path of the
/// manifest, or `None` if a newer release wrote the store. Blocking.
pub fn check_layout(dir: &Path) -> Result<Option<PathBuf>, DamagedFile> {
    match read_format_file(dir) {
        Ok(Some(_)) => {}
        Err(OpenError::NewerFormat { .. }) => return Ok(None),
        Ok(None) => return Err(damaged(dir.join("format"), "the file is missing")),
        Err(error) => return Err(damaged(dir.join("format"), error)),
    }
    let db = dir.join(DATABASE);
    let current = db.join("CURRENT");
    let text = fs::read_to_string(&current).map_err(|error| damaged(current.clone(), error))?;
    let number = text
        .strip_prefix("MANIFEST-")
        .and_then(|rest| rest.strip_suffix('\n'));
    if number.is_none_or(|number| number.parse::<u64>().is_err()) {
        return Err(damaged(current, "it does not name a manifest"));
    }
    // RocksDB would open without the log, and silently lose the newest entries and the vote.
    if write_ahead_logs(&db).is_empty() {
        return Err(damaged(db.join("*.log"), "the write-ahead log is missing"));
    }
    Ok(Some(db.join(text.trim_end())))
}

/// Verifies the checksum of every row. Returns the store's owner, or `None` if a newer release
/// wrote the store. Blocking.
pub fn verify(dir: &Path) -> Result<Option<Identity>, DamagedFile> {
    (1..READ_ATTEMPTS).fold(verify_once(dir), |result, _| {
        result.or_else(|_| verify_once(dir))
    })
}

fn verify_once(dir: &Path) -> Result<Option<Identity>, DamagedFile> {
    let Some(manifest) = check_layout(dir)? else {
        return Ok(None);
    };
    let db = dir.join(DATABASE);
    let reason = match read_all(&db, DBRecoveryMode::TolerateCorruptedTailRecords) {
        Ok((Some(owner), installing)) => {
            if let Some(pointer) = installing {
                check_installation(dir, &pointer)?;
            }
            return Ok(Some(owner));
        }
        Ok((None, _)) => {
            let reason = "the store is empty, so this file or the write-ahead log was truncated";
            return Err(damaged(manifest, reason));
        }
        Err(error) => format!("{error:#}"),
    };
    // RocksDB's errors name a table file, but not a write-ahead log.
    let table = reason
        .split(|c: char| !c.is_ascii_alphanumeric() && c != '.')
        .find(|word| word.ends_with(".sst"));
    let path = match table {
        Some(table) => db.join(table),
        None if read_all(&db, DBRecoveryMode::SkipAnyCorruptedRecord).is_err() => manifest,
        None => match write_ahead_logs(&db).as_slice() {
            [only] => only.clone(),
            _ => db.join("*.log"),
        },
    };
    let mut file = damaged(path, &reason);
    // `path` may be a guess, and RocksDB reports the operating system's error only as text.
    file.is_access_denied |= reason.contains("Permission denied");
    Err(file)
}

/// The state is incomplete during an installation, so its Raft snapshot cannot be built again.
fn check_installation(dir: &Path, pointer: &SnapshotPointer) -> Result<(), DamagedFile> {
    let file = pointer.to_file(&dir.join(SNAPSHOT_DIR));
    let cause = match snapshot::verify(&file) {
        Ok(true) => return Ok(()),
        Ok(false) => "checksum mismatch".to_owned(),
        Err(error) => error.to_string(),
    };
    let logs = dir.join(DATABASE).join("*.log");
    let reason = format!(
        "{cause}. Its installation was interrupted, or {} was truncated",
        logs.display()
    );
    Err(damaged(file.path, reason))
}

/// Returns the store's owner, and the Raft snapshot that is being installed.
fn read_all(
    path: &Path,
    mode: DBRecoveryMode,
) -> anyhow::Result<(Option<Identity>, Option<SnapshotPointer>)> {
    let mut options = Options::default();
    options.set_paranoid_checks(true);
    options.set_wal_recovery_mode(mode);
    let db = DB::open_cf_for_read_only(&options, path, COLUMNS, false)?;
    for name in COLUMNS {
        let column = db.cf_handle(name).context("a column family is missing")?;
        for row in db.iterator_cf(column, IteratorMode::Start) {
            row?;
        }
    }
    let meta = db.cf_handle(META).context("a column family is missing")?;
    let owner = db.get_cf(meta, key::IDENTITY)?;
    let owner = owner.map(|bytes| decode("identity", &bytes)).transpose();
    let installing = db.get_cf(meta, key::INSTALLING)?;
    let installing = installing
        .map(|bytes| decode("snapshot", &bytes))
        .transpose();
    Ok((owner?, installing?))
}

fn write_ahead_logs(db: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(db).into_iter().flatten().flatten();
    entries
        .map(|entry| entry.path())
        .filter(|path| path.extension().is_some_and(|suffix| suffix == "log"))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quoted_content_is_not_an_access_error() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("format"), "Permission denied").unwrap();
        let file = check_layout(dir.path()).unwrap_err();
        assert!(file.reason.contains("Permission denied"), "{file:?}");
        assert!(!file.is_access_denied);
    }
}

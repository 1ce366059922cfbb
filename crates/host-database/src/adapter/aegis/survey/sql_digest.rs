//! Digests the files of all SQL databases, so that two readings show whether any statement has changed
//! a table in between.
//!
//! Aegis rewrites a database's file before it acknowledges a write. Its periodic save rewrites the file
//! too, but with the same bytes. Nothing else tells writes from reads: the statement counters include
//! both, and the log in `wal/` is buffered.

use std::ops::Range;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use aegis_updates_host_os::files::Error;
use aegis_updates_host_os::{free_space, unix_ms};
use aegis_updates_model::base::digest::Digest;

use super::database::file_of;
use super::json_files;
use super::settled::{self, Extent};
use crate::adapter::aegis::count::models::SQL;
use crate::copies::DataDir;

/// The ages at which a file is evidence. The write that caused a younger one may still be on its way to
/// the peers. An older one has missed its periodic saves, so it may not show what the process holds.
const USABLE_AGE_MS: Range<u64> = 2_000..300_000;

/// Returns `None` if the files may not show every write, or a write may still be in flight. A restart
/// can change the digest, because it reorders the tables. Blocking.
pub fn sql_digest(data: &DataDir) -> Result<Option<Digest>, Error> {
    let mut listing = String::new();
    for database in json_files(data, SQL.file())? {
        let Some(digest) = file_digest(data, &file_of(&database))? else {
            return Ok(None);
        };
        listing += &format!("{digest} {database}\n");
    }
    Ok((!listing.is_empty()).then(|| Digest::of(listing.as_bytes())))
}

fn file_digest(data: &DataDir, name: &str) -> Result<Option<Digest>, Error> {
    let has_usable_age =
        |modified_unix_ms: u64| USABLE_AGE_MS.contains(&unix_ms().saturating_sub(modified_unix_ms));
    // This saves reading a file that clients keep rewriting.
    let Some(metadata) = data.inspect(Path::new(name))? else {
        return Ok(None);
    };
    if !has_usable_age(
        (metadata.mtime() * 1000 + metadata.mtime_nsec() / 1_000_000).cast_unsigned(),
    ) {
        return Ok(None);
    }
    let Some(file) = settled::read(data, name, Extent::Whole, |it| Some(Digest::of(it)))? else {
        return Ok(None);
    };
    // Aegis acknowledges a write even if it cannot save the file.
    let can_be_saved = file.is_writable && free_space(data.path())?.bytes > file.bytes;
    let is_evidence = can_be_saved && file.bytes > 0 && has_usable_age(file.modified_unix_ms);
    Ok(file.content.filter(|_| is_evidence))
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::time::{Duration, UNIX_EPOCH};

    use super::*;

    /// Each file has a database's name, its text and its age in seconds.
    fn digest_of(files: &[(&str, &str, i64)]) -> Option<Digest> {
        let directory = tempfile::tempdir().unwrap();
        fs::create_dir(directory.path().join("databases")).unwrap();
        for (database, text, age) in files {
            let path = directory.path().join(file_of(database));
            fs::write(&path, text).unwrap();
            let modified_unix_ms = unix_ms().saturating_add_signed(-age * 1000);
            let modified = UNIX_EPOCH + Duration::from_millis(modified_unix_ms);
            let file = fs::File::open(path).unwrap();
            file.set_modified(modified).unwrap();
        }
        sql_digest(&DataDir::open(directory.path(), None).unwrap()).unwrap()
    }

    #[test]
    fn digest_changes_with_any_database_but_not_with_a_save() {
        let before = digest_of(&[("default", "[1]", 40), ("shop", "[2]", 40)]).unwrap();
        for (second, is_equal) in [
            (("shop", "[2]", 10), true),
            (("shop", "[3]", 10), false),
            (("store", "[2]", 10), false),
        ] {
            let after = digest_of(&[("default", "[1]", 10), second]).unwrap();
            assert_eq!(after == before, is_equal, "{second:?}");
        }
    }

    #[test]
    fn fresh_abandoned_empty_or_missing_files_have_no_digest() {
        // A time in the future counts as an age of zero, even if the test pauses.
        for second in [("shop", "[2]", -60), ("shop", "[2]", 600), ("shop", "", 10)] {
            let digest = digest_of(&[("default", "[1]", 10), second]);
            assert_eq!(digest, None, "{second:?}");
        }
        assert_eq!(digest_of(&[]), None);
    }
}

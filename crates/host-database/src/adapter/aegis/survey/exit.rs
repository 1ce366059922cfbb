//! Reads from Aegis's files how its last process has exited: whether it completed a save, and whether
//! it was cut off while it rewrote a file.

use std::collections::BTreeSet;
use std::fs::Metadata;
use std::ops::Range;
use std::path::Path;
use std::time::UNIX_EPOCH;

use aegis_updates_host_os::files::{Error, io_context};

use super::super::count::models::{DOCUMENTS, KEYS, SERIES, SQL};
use super::series::SERIES_FILE;
use super::settled::{Extent, read_extent, version};
use super::{ACCOUNT_MODELS, Json, collection_file, data_files, json_files};
use crate::copies::DataDir;

/// Whether a save has ended since this time, and no later one has begun. A save writes the keys first,
/// and the time series last. `inspect` returns the metadata of a file in the data directory.
pub fn has_saved_since<E>(
    unix_ms: u64,
    inspect: impl Fn(&Path) -> Result<Option<Metadata>, E>,
) -> Result<bool, E> {
    let first_ms = inspect(Path::new(KEYS.file()))?.and_then(|it| modified_unix_ms(&it));
    let last_ms = inspect(Path::new(SERIES_FILE))?.and_then(|it| modified_unix_ms(&it));
    Ok(last_ms >= Some(unix_ms) && last_ms >= first_ms)
}

/// Returns the models with a file that was last written in this period, and is empty or cut off.
/// The period must end before the start of any process that runs now. Blocking.
pub fn torn_models(data: &DataDir, unix_ms: &Range<u64>) -> Result<BTreeSet<String>, Error> {
    let accounts = ACCOUNT_MODELS.map(|it| (it.name, it.file()));
    let single = data_files().into_iter().chain(accounts);
    let single = single.chain([(SERIES.name, SERIES_FILE)]);
    let mut files = Vec::from_iter(single.map(|(model, name)| (model, name.to_owned())));
    for name in json_files(data, DOCUMENTS.file())? {
        files.push((DOCUMENTS.name, collection_file(&name)));
    }
    for name in json_files(data, SQL.file())? {
        files.push((SQL.name, format!("{}/{name}.json", SQL.file())));
    }
    let mut torn = BTreeSet::new();
    for (model, name) in files {
        if is_torn(data, &name, unix_ms)? {
            torn.insert(model.to_owned());
        }
    }
    Ok(torn)
}

/// A compressed file that is cut off is not recognized here. The next count finds that it yields nothing.
fn is_torn(data: &DataDir, name: &str, unix_ms: &Range<u64>) -> Result<bool, Error> {
    let entry = Path::new(name);
    let Some(bytes) = data
        .inspect(entry)?
        .filter(Metadata::is_file)
        .map(|it| it.len())
    else {
        return Ok(false);
    };
    let failed = |error| io_context("read", &data.path().join(entry))(error);
    let file = data.open_file(entry)?;
    let ends = read_extent(&file, Extent::Ends, bytes).map_err(failed)?;
    let is_json = name.ends_with(".json") && matches!(ends.first(), Some(b'[' | b'{'));
    let is_cut_off = bytes == 0 || is_json && Json::of(&ends).is_none();
    // The time is read last, so that it shows a write of the next process during this read.
    let (_, modified) = version(&file).map_err(failed)?;
    let modified_ms = u64::try_from(modified.as_millis());
    Ok(is_cut_off && modified_ms.is_ok_and(|it| unix_ms.contains(&it)))
}

fn modified_unix_ms(metadata: &Metadata) -> Option<u64> {
    let modified = metadata.modified().ok()?.duration_since(UNIX_EPOCH).ok()?;
    u64::try_from(modified.as_millis()).ok()
}

#[cfg(test)]
mod tests {
    use std::fs::{self, File};
    use std::time::Duration;

    use super::*;

    fn write(directory: &Path, name: &str, text: &[u8], unix_ms: u64) {
        let path = directory.join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(&path, text).unwrap();
        let time = UNIX_EPOCH + Duration::from_millis(unix_ms);
        File::open(&path).unwrap().set_modified(time).unwrap();
    }

    #[test]
    fn save_counts_only_if_it_is_recent_and_complete() {
        for (keys_ms, series_ms, expected) in [
            (1_100, Some(1_200), true),
            (1_100, Some(1_100), true),
            (800, Some(900), false),
            (1_300, Some(1_200), false),
            (1_100, None, false),
        ] {
            let directory = tempfile::tempdir().unwrap();
            write(directory.path(), KEYS.file(), b"[]", keys_ms);
            if let Some(series_ms) = series_ms {
                write(directory.path(), SERIES_FILE, b"x", series_ms);
            }
            let data = DataDir::open(directory.path(), None).unwrap();
            let has_saved = has_saved_since(1_000, |path| data.inspect(path)).unwrap();
            assert_eq!(has_saved, expected, "{keys_ms}, {series_ms:?}");
        }
    }

    #[test]
    fn file_that_the_next_process_is_rewriting_is_not_torn() {
        let directory = tempfile::tempdir().unwrap();
        let data = DataDir::open(directory.path(), None).unwrap();
        let path = directory.path().join(KEYS.file());
        for _ in 0..200 {
            write(directory.path(), KEYS.file(), b"[]", 1_500);
            std::thread::scope(|scope| {
                let writer = scope.spawn(|| fs::write(&path, "[]").unwrap());
                while !writer.is_finished() {
                    assert!(!is_torn(&data, KEYS.file(), &(1_000..2_000)).unwrap());
                }
            });
        }
    }

    #[test]
    fn only_files_that_were_cut_off_in_the_period_are_torn() {
        let cut_off = br#"[{"key": "a", "value": "a value that is long enough for two re"#;
        for (name, text, unix_ms, expected) in [
            ("kv_store.json", &b""[..], 1_500, Some("keys")),
            ("kv_store.json", cut_off, 1_500, Some("keys")),
            ("kv_store.json", b"[]", 1_500, None),
            ("kv_store.json", b"", 500, None),
            ("kv_store.json", b"", 2_500, None),
            ("documents/orders.json", b"", 1_500, Some("documents")),
            ("documents/orders.json", b"NCZ compressed", 1_500, None),
            ("databases/shop.json", b"{\"tables", 1_500, Some("sql")),
            ("users.json", b"", 1_500, Some("users")),
        ] {
            let directory = tempfile::tempdir().unwrap();
            write(directory.path(), name, text, unix_ms);
            let data = DataDir::open(directory.path(), None).unwrap();
            let torn = torn_models(&data, &(1_000..2_000)).unwrap();
            let expected = BTreeSet::from_iter(expected.map(str::to_owned));
            assert_eq!(torn, expected, "{name} at {unix_ms}");
        }
    }
}

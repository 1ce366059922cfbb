//! Reads from Aegis's files how its last process has exited: whether it completed a save, and whether
//! it was cut off while it rewrote a file.

use std::collections::BTreeMap;
use std::fs::Metadata;
use std::path::Path;
use std::time::UNIX_EPOCH;

use aegis_updates_host_os::files::{Error, io_context};
use aegis_updates_model::data::{FileState, ModelFile};

use super::super::count::models::{DOCUMENTS, KEYS, SERIES, SQL};
use super::series::SERIES_FILE;
use super::settled::{Extent, read_extent, version};
use super::{ACCOUNT_MODELS, EMPTY_FILE_BYTES_MAX, Json, collection_file, data_files, json_files};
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

/// Describes each file of the models, and the directories in which they create files. `added` has
/// the files of the models beyond the original ones, by model. Blocking.
pub fn model_files(
    data: &DataDir,
    added: &BTreeMap<String, Vec<String>>,
) -> Result<Vec<ModelFile>, Error> {
    let mut names = Vec::new();
    let accounts = ACCOUNT_MODELS.map(|it| (it.name, it.file()));
    let directories = [DOCUMENTS, SQL].map(|it| (it.name, it.file()));
    for (model, name) in data_files().into_iter().chain(accounts).chain(directories) {
        names.push((model, name.to_owned()));
    }
    names.push((SERIES.name, SERIES_FILE.to_owned()));
    for name in json_files(data, DOCUMENTS.file())? {
        names.push((DOCUMENTS.name, collection_file(&name)));
    }
    for name in json_files(data, SQL.file())? {
        names.push((SQL.name, format!("{}/{name}.json", SQL.file())));
    }
    let mut files = Vec::new();
    for (model, name) in names {
        files.extend(describe(data, model, &name)?);
    }
    for (model, names) in added {
        for name in names {
            // In an unknown format, a file without bytes may be valid or torn, so it shows nothing.
            let file = describe(data, model, name)?;
            files.extend(file.filter(|it| it.state != FileState::Torn));
        }
    }
    Ok(files)
}

/// A compressed file that is cut off counts as filled, so its model is a possible loss if it is then empty.
fn describe(data: &DataDir, model: &str, name: &str) -> Result<Option<ModelFile>, Error> {
    let entry = Path::new(name);
    let Some(metadata) = data.inspect(entry)? else {
        return Ok(None);
    };
    let model_file = |written_unix_ms, state| ModelFile {
        model: model.to_owned(),
        written_unix_ms,
        state,
    };
    if metadata.is_dir() {
        return Ok(modified_unix_ms(&metadata).map(|unix_ms| model_file(unix_ms, FileState::Empty)));
    }
    let failed = |error| io_context("read", &data.path().join(entry))(error);
    let file = data.open_file(entry)?;
    let ends = read_extent(&file, Extent::Ends, metadata.len()).map_err(failed)?;
    let is_json = name.ends_with(".json") && matches!(ends.first(), Some(b'[' | b'{'));
    let is_cut_off = metadata.len() == 0 || (is_json && Json::of(&ends).is_none());
    let state = match metadata.len() {
        _ if is_cut_off => FileState::Torn,
        ..=EMPTY_FILE_BYTES_MAX => FileState::Empty,
        _ => FileState::Filled,
    };
    // The time is read last, so that it shows a write of the next process during this read.
    let (_, modified) = version(&file).map_err(failed)?;
    let modified_ms = u64::try_from(modified.as_millis()).ok();
    Ok(modified_ms.map(|unix_ms| model_file(unix_ms, state)))
}

fn modified_unix_ms(metadata: &Metadata) -> Option<u64> {
    let modified = metadata.modified().ok()?.duration_since(UNIX_EPOCH).ok()?;
    u64::try_from(modified.as_millis()).ok()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::fs::{self, File};
    use std::time::Duration;

    use aegis_updates_model::data::ExitFiles;

    use super::*;

    fn exit_files(data: &DataDir) -> ExitFiles {
        let added = [("objects".to_owned(), vec!["objects.ncb".to_owned()])].into();
        ExitFiles::of(model_files(data, &added).unwrap(), &(1_000..2_000))
    }

    #[test]
    fn added_model_is_filled_or_empty_but_never_torn() {
        for (bytes, expected) in [(0, (0, 0)), (20, (1, 0)), (200, (1, 1))] {
            let directory = tempfile::tempdir().unwrap();
            write(directory.path(), "objects.ncb", &vec![b'N'; bytes], 1_500);
            let files = exit_files(&DataDir::open(directory.path(), None).unwrap());
            assert_eq!((files.written.len(), files.filled.len()), expected);
            assert!(files.torn.is_empty());
        }
    }

    #[test]
    fn valid_file_is_attributed_to_the_run_that_wrote_it() {
        for (unix_ms, expected) in [(500, (0, 0)), (1_500, (1, 0)), (2_500, (0, 1))] {
            let directory = tempfile::tempdir().unwrap();
            write(directory.path(), KEYS.file(), b"[]", unix_ms);
            let files = exit_files(&DataDir::open(directory.path(), None).unwrap());
            assert_eq!((files.written.len(), files.rewritten.len()), expected);
        }
    }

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
                    assert!(exit_files(&data).torn.is_empty());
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
            let torn = exit_files(&data).torn;
            let expected = BTreeSet::from_iter(expected.map(str::to_owned));
            assert_eq!(torn, expected, "{name} at {unix_ms}");
        }
    }
}

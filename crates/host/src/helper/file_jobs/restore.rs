//! Decides which live files a `FileJob::Restore` changes, and records those that it removes.
//!
//! A restore changes only the paths that the job selects and that differ from the copy. A *converted* copy
//! is not the whole directory, but an export of one model's collections for an older binary, so it allows
//! fewer kinds of change:
//!
//! | `RestoreChange` | From a copy of the whole directory | From a converted copy |
//! |---|---|---|
//! | Write a file | Yes | Yes |
//! | Remove a file that the copy lacks | Yes | Only a collection's file |
//! | Remove a directory that the copy lacks | Yes | No |
//!
//! A restore fails before its first change if the copy is missing. It also fails if a path in the copy
//! cannot be read, because treating that path as missing would delete its live file. It never changes the
//! copy, so it can be repeated after a crash.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::Write;
use std::path::Path;

use aegis_updates_host_database::{Adapter, DataDir, RestoreChange};
use aegis_updates_model::data::copy::CopyId;
use aegis_updates_model::data::error::DataError;
use aegis_updates_model::data::other_files::{PATH_PREFIX, entry_of};

use super::{Location, model_of};
use crate::helper::other_files::Scope;

/// The file in the helper's directory that lists the paths which restores have removed. The paths stay
/// listed until they have been reported to the operator as part of a plan's result.
pub(crate) const REMOVED_FILE: &str = "removed";

/// Returns a predicate for the paths to restore. If `names` is `None`, it selects every path.
///
/// | Name | Selects | Example |
/// |---|---|---|
/// | A model | The model's paths | `timeseries` selects `timeseries/hot` and `timeseries/cold/1` |
/// | `other-files` | Every path of no model | `oplog/1`, `oplog/2.tmp`, `vault/key` |
/// | `./ENTRY` | The entry's paths in `Scope` | `./oplog` selects `oplog/1`, but not `oplog/2.tmp` |
///
/// `Scope` is what the data checks examine file by file, because no record count covers it. It omits
/// temporary files and the vault.
pub(super) fn selector(
    adapter: &Adapter,
    names: Option<&BTreeSet<String>>,
) -> impl Fn(&Path) -> bool {
    let model_files = adapter.model_files();
    let scope = Scope::of(adapter);
    move |path: &Path| {
        let Some(names) = names else { return true };
        let entry = format!("{PATH_PREFIX}{}", entry_of(&path.to_string_lossy()));
        // `model_of` returns `other-files` for a path of no model.
        let is_model_named = names.contains(model_of(&model_files, path));
        let is_examined = scope.as_ref().is_some_and(|it| it.contains(path));
        is_model_named || (is_examined && names.contains(&entry))
    }
}

/// Restores each selected path that differs from the copy, as far as `is_allowed` permits, and records
/// the removals.
pub(super) fn restore(
    location: &Location,
    data: &DataDir,
    copy: &CopyId,
    is_selected: impl Fn(&Path) -> bool,
) -> Result<(), DataError> {
    // `saved` is reached through the store's handle, which must stay open.
    let store = location.store(data)?;
    let saved = store.files_of(copy)?;
    let approve = |path: &Path, change: RestoreChange| {
        let is_approved = is_selected(path) && is_allowed(copy, path, change);
        if is_approved && change != RestoreChange::Write {
            note_removal(location, path);
        }
        is_approved
    };
    Ok(data.restore(&saved, &approve)?)
}

/// Whether a restore from `copy` may make this change to a selected path. A converted copy holds only
/// collections, each in `MODEL/NAME.json`, so any other path that it lacks must not be removed.
///
/// A collection's file that the converted copy lacks may be removed, because the copy holds every
/// collection: `conversion::export`, which writes it, also includes the files that the database could not
/// read.
fn is_allowed(copy: &CopyId, path: &Path, change: RestoreChange) -> bool {
    let is_json = path.extension().is_some_and(|it| it == "json");
    let names_collection = is_json && path.components().count() == 2;
    match change {
        RestoreChange::Write => true,
        RestoreChange::RemoveFile => !copy.is_converted() || names_collection,
        RestoreChange::RemoveDirectory => !copy.is_converted(),
    }
}

/// Appends `removed` to `REMOVED_FILE`. This runs before the removal, because a restore that is repeated
/// after a crash no longer finds the file. Errors are ignored, so that a full disk does not stop the restore.
fn note_removal(location: &Location, removed: &Path) {
    let path = location.helper_dir.join(REMOVED_FILE);
    let line = removed.to_string_lossy().replace(char::is_control, "?") + "\n";
    let file = File::options().append(true).create(true).open(path);
    let _ = file.and_then(|mut file| file.write_all(line.as_bytes()));
}

#[cfg(test)]
mod tests {
    use std::fs;

    use aegis_updates_host_database::aegis::{Aegis, AegisSettings};
    use aegis_updates_host_database::{RejoinEvidence, SCRATCH};
    use aegis_updates_model::data::OTHER_FILES;
    use aegis_updates_model::data::copy::CopyKind;

    use super::*;

    fn aegis() -> Adapter {
        let settings = AegisSettings {
            address: "127.0.0.1:0".to_owned(),
            node_id: "db1".to_owned(),
            advertised: None,
            timeout: std::time::Duration::from_secs(1),
            ca_file: None,
            tls_name: None,
            rejoin_evidence: RejoinEvidence::Peers,
        };
        Adapter::Aegis(Aegis::new(settings, None).unwrap())
    }

    #[tokio::test]
    async fn audit_log_is_neither_saved_nor_restored() {
        let root = tempfile::tempdir().unwrap();
        let location = Location {
            path: root.path().join("data"),
            owner: None,
            helper_dir: root.path().join("daemon/data-checks"),
            binaries: Vec::new(),
        };
        fs::create_dir_all(location.path.join("audit_logs")).unwrap();
        let write = |name, text| fs::write(location.path.join(name), text).unwrap();
        let read = |name| fs::read_to_string(location.path.join(name)).unwrap();
        write("keys", "old");
        write("audit_logs/1", "old");
        let data = location.open(&aegis()).unwrap();
        let with_log = DataDir::open(&location.path, None).unwrap();
        let store = location.store(&data).unwrap();

        // The copies of earlier releases contain the log.
        for (name, source, has_log) in [("c-1", &with_log, true), ("c-2", &data, false)] {
            let copy: CopyId = name.parse().unwrap();
            let label = (CopyKind::BeforeUpdate, None);
            store.save(source, &copy, label, || true).unwrap();
            let saved = store.files_of(&copy).unwrap();
            assert_eq!(saved.directory.join("audit_logs").exists(), has_log);

            write("keys", "new");
            write("audit_logs/1", "new");
            write("audit_logs/2", "new");
            restore(&location, &data, &copy, |_| true).unwrap();
            let contents = ["keys", "audit_logs/1", "audit_logs/2"].map(read);
            assert_eq!(contents, ["old", "new", "new"], "{name}");

            let scratch_log = store.root().unwrap().join(SCRATCH).join("audit_logs");
            store.fill_scratch(&data, Some(&copy)).unwrap();
            assert!(!scratch_log.exists(), "{name}");
            store
                .add_to_scratch(&data, Path::new("audit_logs"))
                .unwrap();
            assert!(scratch_log.join("2").exists(), "{name}");
        }
    }

    #[tokio::test]
    async fn restore_selects_paths_by_model_or_by_entry() {
        let adapter = aegis();
        let all = "timeseries/hot timeseries/cold/1 oplog/1 oplog/2.tmp vault/key";
        for (name, expected) in [
            (None, all),
            (Some("timeseries"), "timeseries/hot timeseries/cold/1"),
            (Some(OTHER_FILES), "oplog/1 oplog/2.tmp vault/key"),
            (Some("./oplog"), "oplog/1"),
            (Some("./timeseries"), "timeseries/cold/1"),
            (Some("./vault"), ""),
        ] {
            let models = name.map(|it| BTreeSet::from([it.to_owned()]));
            let is_selected = selector(&adapter, models.as_ref());
            let selected = Vec::from_iter(all.split(' ').filter(|it| is_selected(Path::new(it))));
            assert_eq!(selected.join(" "), expected, "{name:?}");
        }
    }

    #[test]
    fn restore_of_a_converted_copy_removes_only_collections() {
        let whole: CopyId = "c-1".parse().unwrap();
        let converted = CopyId::converted(1);
        for (path, change, expected) in [
            ("docs/a.json", RestoreChange::Write, true),
            ("docs/a.json", RestoreChange::RemoveFile, true),
            ("docs/a.json", RestoreChange::RemoveDirectory, false),
            ("docs/a.txt", RestoreChange::RemoveFile, false),
            ("docs/old/a.json", RestoreChange::RemoveFile, false),
        ] {
            assert!(is_allowed(&whole, Path::new(path), change));
            let actual = is_allowed(&converted, Path::new(path), change);
            assert_eq!(actual, expected, "{path} {change:?}");
        }
    }
}

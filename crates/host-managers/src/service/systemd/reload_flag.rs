//! Determines whether `NeedDaemonReload=yes` is about the queried unit.
//!
//! From systemd 255, every unit reports it once any unit has been enabled without a reload. The unit's
//! own files then show whether it has changed. All functions block.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use super::{Properties, systemctl, words};

/// A unit without a unit file, which therefore reports only the flag that all units share.
const FILELESS_UNIT: &str = "init.scope";
/// systemd sets this file's modification time to that of its last load.
const LOAD_STAMP: &str = "/run/systemd/systemd-units-load";

/// Whether the flag is known to have another cause than an edit of `unit`.
pub(super) fn is_foreign(unit: &str) -> bool {
    let is_unchanged = || {
        let fileless = Properties::query(FILELESS_UNIT, "NeedDaemonReload")?;
        if fileless.get("NeedDaemonReload") != "yes" {
            return None;
        }
        let stamp = Path::new(LOAD_STAMP).metadata().ok()?;
        let loaded_at = (stamp.mtime(), stamp.mtime_nsec());
        let loaded = Properties::query(unit, "Names,FragmentPath,SourcePath,DropInPaths")?;
        Some(!has_changed(&loaded, &unit_directories()?, loaded_at))
    };
    is_unchanged() == Some(true)
}

fn unit_directories() -> Option<Vec<String>> {
    let mut command = systemctl();
    command.args(["show", "--property", "UnitPath", "--value"]);
    let output = command.as_std_mut().output().ok()?;
    let directories = words(String::from_utf8_lossy(&output.stdout).trim());
    (!directories.is_empty()).then_some(directories)
}

/// Whether a file of the unit was written, added or removed after `loaded_at`, in seconds and nanoseconds.
fn has_changed(loaded: &Properties, directories: &[String], loaded_at: (i64, i64)) -> bool {
    // Unlike the modification time, the change time also shows a copy that preserves timestamps.
    let is_unchanged = |path: &Path| {
        let metadata = path.metadata();
        metadata.is_ok_and(|it| (it.ctime(), it.ctime_nsec()) <= loaded_at)
    };
    let names = words(loaded.get("Names"));
    let drop_ins = words(loaded.get("DropInPaths"));
    let is_loaded = |path: &Path| {
        let mut known = drop_ins.iter().map(Path::new);
        known.any(|it| it.file_name() == path.file_name())
    };
    let mut on_disk = directories
        .iter()
        .flat_map(|it| children(Path::new(it)))
        .filter(|it| names.iter().any(|name| holds_drop_ins(it, name)))
        .flat_map(|it| children(&it))
        .filter(|it| it.extension().is_some_and(|extension| extension == "conf"));
    let mut known = [loaded.get("FragmentPath"), loaded.get("SourcePath")]
        .into_iter()
        .filter(|it| !it.is_empty())
        .chain(drop_ins.iter().map(String::as_str));
    known.any(|it| !is_unchanged(Path::new(it)))
        || on_disk.any(|it| !is_loaded(&it) || !is_unchanged(&it))
}

fn children(directory: &Path) -> Vec<PathBuf> {
    let entries = directory.read_dir().into_iter().flatten().flatten();
    entries.map(|it| it.path()).collect()
}

/// Whether `directory` is that of the unit, of its template, of a prefix of its name or of all services.
fn holds_drop_ins(directory: &Path, unit: &str) -> bool {
    let name = directory.file_name().unwrap_or_default().to_string_lossy();
    let is_prefix = |stem: &str| stem.ends_with(['@', '-']) && unit.starts_with(stem);
    name.strip_suffix(".d").is_some_and(|it| {
        it == unit || it == "service" || it.strip_suffix(".service").is_some_and(is_prefix)
    })
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn only_the_units_own_files_count_as_a_change() {
        for (added, is_change) in [
            ("other.service.d/new.conf", false),
            ("db-a@2.service.d/new.conf", false),
            ("db-a@1.service.d/stop.sh", false),
            ("db-a@1.service.d/new.conf", true),
            ("db-a@.service.d/new.conf", true),
            ("db-.service.d/new.conf", true),
            ("service.d/new.conf", true),
        ] {
            let root = tempfile::tempdir().unwrap();
            let [fragment, drop_in, new] = ["db-a@.service", "db-a@1.service.d/old.conf", added]
                .map(|name| {
                    let path = root.path().join(name);
                    fs::create_dir_all(path.parent().unwrap()).unwrap();
                    fs::write(&path, "").unwrap();
                    path.display().to_string()
                });
            let loaded = Properties::parse(&format!(
                "Names=db-a@1.service\nFragmentPath={fragment}\nDropInPaths={drop_in}"
            ));
            let directories = [root.path().display().to_string()];
            let is_changed_since = |seconds| has_changed(&loaded, &directories, (seconds, 0));
            assert_eq!(is_changed_since(i64::MAX), is_change, "{new}");
            assert!(is_changed_since(0));
            fs::remove_file(drop_in).unwrap();
            assert!(is_changed_since(i64::MAX));
        }
    }
}

//! Determines whether `NeedDaemonReload=yes` is about the queried unit.
//!
//! From systemd 255, every unit reports it once any unit has been enabled without a reload. The unit's
//! own files then show whether it has changed.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use aegis_updates_host_os::run_blocking;
use jiff::Timestamp;

use super::{Properties, systemctl, words};

/// A unit without a unit file, which therefore reports only the flag that all units share.
const FILELESS_UNIT: &str = "init.scope";
const FLAG: &str = "NeedDaemonReload";

/// Clears the flag in `properties` if it is known to have another cause than an edit of `unit`.
pub(super) async fn narrow_to_unit(unit: &str, mut properties: Properties) -> Properties {
    if properties.get(FLAG) == "yes" {
        let unit = unit.to_owned();
        if run_blocking(move || is_foreign(&unit)).await == Some(true) {
            properties.0.insert(FLAG.to_owned(), "no".to_owned());
        }
    }
    properties
}

/// Blocking.
fn is_foreign(unit: &str) -> Option<bool> {
    if Properties::query(FILELESS_UNIT, FLAG)?.get(FLAG) != "yes" {
        return Some(false);
    }
    let mut command = systemctl();
    command.args(["show", "--timestamp=us+utc"]);
    command.arg("--property=UnitPath,UnitsLoadTimestamp,UnitsLoadStartTimestamp");
    let output = command.as_std_mut().output().ok()?;
    let manager = Properties::parse(&String::from_utf8_lossy(&output.stdout));
    let loaded_at = load_time(&manager)?;
    let directories = words(manager.get("UnitPath"));
    let loaded = Properties::query(unit, "Names,FragmentPath,SourcePath,DropInPaths")?;
    let is_known = !directories.is_empty() && !loaded.get("Names").is_empty();
    is_known.then(|| !has_changed(&loaded, &directories, loaded_at))
}

/// Returns when systemd last began to load its units, in seconds and nanoseconds.
fn load_time(manager: &Properties) -> Option<(i64, i64)> {
    let text = match manager.get("UnitsLoadTimestamp") {
        // There has been no reload since the boot.
        "" => manager.get("UnitsLoadStartTimestamp"),
        text => text,
    };
    let (_weekday, time) = text.split_once(' ')?;
    let time: Timestamp = time.replace(" UTC", "Z").parse().ok()?;
    Some((time.as_second(), time.subsec_nanosecond().into()))
}

/// Whether a file of the unit was written, added or removed after `loaded_at`. Blocking.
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
    fn load_time_is_that_of_the_last_reload_or_of_the_boot() {
        let boot = "UnitsLoadStartTimestamp=Thu 1970-01-01 00:00:01.000002 UTC";
        for (reload, expected) in [
            ("", Some((1, 2_000))),
            (
                "Thu 1970-01-01 00:01:00.500000 UTC",
                Some((60, 500_000_000)),
            ),
            ("Thu 1970-01-01 01:01:00 CET", None),
        ] {
            let manager = Properties::parse(&format!("{boot}\nUnitsLoadTimestamp={reload}"));
            assert_eq!(load_time(&manager), expected, "{reload}");
        }
    }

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

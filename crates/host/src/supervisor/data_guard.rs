//! Keeps the built-in supervisor from starting the database while its data is missing.
//!
//! If a data disk is not mounted at boot, the database would create an empty directory, report
//! itself healthy and serve no data. The supervisor therefore records where the data was while the
//! database ran, and checks that place before a start. All functions block.
//!
//! In the settings, `database_dir` is the database's data directory, and `data_dir` is the supervisor's
//! own.

use std::path::{Path, PathBuf};

use aegis_updates_host_os::{json_file, shell_quote};
use serde::{Deserialize, Serialize};

use super::SupervisorSettings;

#[derive(PartialEq, Eq, Serialize, Deserialize)]
struct DataLocation {
    directory: PathBuf,
    /// The mount point of the file system that holds `directory`.
    mount_point: PathBuf,
}

impl DataLocation {
    /// Finds the file system that holds `directory`. Returns `None` if the directory does not exist, or
    /// the mounts cannot be read.
    fn find(directory: &Path) -> Option<Self> {
        let resolved = directory.canonicalize().ok()?;
        let mounts = procfs::process::Process::myself().ok()?.mountinfo().ok()?;
        let mount_points = mounts.into_iter().map(|mount| mount.mount_point);
        let containing = mount_points.filter(|mount_point| resolved.starts_with(mount_point));
        Some(Self {
            directory: directory.to_owned(),
            // Of the mount points above the directory, the deepest one sorts last.
            mount_point: containing.max()?,
        })
    }
}

fn record_path(settings: &SupervisorSettings) -> PathBuf {
    settings.data_dir.join("data-location.json")
}

fn recorded(settings: &SupervisorSettings) -> Option<DataLocation> {
    json_file::read(&record_path(settings)).ok()?
}

/// Records the location of a running database's data, unless that location is already recorded.
pub(crate) fn record(settings: &SupervisorSettings) {
    let current = settings
        .database_dir
        .as_deref()
        .and_then(DataLocation::find);
    if current.is_some()
        && current != recorded(settings)
        && let Err(error) = json_file::write(&record_path(settings), &current)
    {
        tracing::debug!(%error, "failed to record the location of the database's data");
    }
}

/// Explains why the database must not start, if its data directory has disappeared, or is empty and on
/// another file system than before. Returns `None` if no location is recorded for the configured
/// directory.
pub(crate) fn missing_data(settings: &SupervisorSettings) -> Option<String> {
    let before = recorded(settings)?;
    let directory = settings
        .database_dir
        .as_ref()
        .filter(|directory| **directory == before.directory)?;
    let is_empty = || {
        directory
            .read_dir()
            .is_ok_and(|mut entries| entries.next().is_none())
    };
    let problem = match DataLocation::find(directory) {
        None => "does not exist",
        // An empty directory on another file system is probably a mount point without its disk. If it has
        // files, an operator has moved the data, and the database may start.
        Some(now) if now != before && is_empty() => "is empty",
        Some(_) => return None,
    };
    Some(format!(
        "the start is held because the data directory {} {problem}. It was on the file system at {}; mount \
         that, or run `rm {}` to start without the data",
        directory.display(),
        before.mount_point.display(),
        shell_quote(&record_path(settings).to_string_lossy())
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn start_is_held_only_while_recorded_data_is_missing() {
        let root = tempfile::tempdir().unwrap();
        let data = root.path().join("data");
        let mut settings = SupervisorSettings::new(root.path().to_owned(), "db".into(), Vec::new());
        settings.database_dir = Some(data.clone());
        assert_eq!(
            missing_data(&settings),
            None,
            "a first start creates the directory"
        );

        std::fs::create_dir(&data).unwrap();
        record(&settings);
        assert_eq!(missing_data(&settings), None);
        std::fs::remove_dir(&data).unwrap();
        assert!(missing_data(&settings).unwrap().contains("does not exist"));

        // An unmounted disk leaves an empty directory on another file system.
        std::fs::create_dir(&data).unwrap();
        let own_disk = DataLocation {
            directory: data.clone(),
            mount_point: data.clone(),
        };
        json_file::write(&record_path(&settings), &own_disk).unwrap();
        assert!(missing_data(&settings).unwrap().contains("is empty"));
        std::fs::write(data.join("keys"), "").unwrap();
        assert_eq!(missing_data(&settings), None);
    }
}

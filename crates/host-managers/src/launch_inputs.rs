//! Tracks the settings and files that determine how a process manager starts the database, such as
//! a wrapper script or an environment file.
//!
//! Their effect on the process cannot be predicted. They are therefore recorded when a new database
//! process is first seen, and any later difference is a change that a restart would apply.

use std::collections::BTreeMap;
use std::fs;
use std::io::Read as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use aegis_updates_host_os::{ProcessIdentity, guarded, json_file, proc};
use aegis_updates_model::base::digest::Digest;
use rustix::time::{ClockId, clock_gettime};
use serde::{Deserialize, Serialize};

/// Allows for the rounding of file times and process start times.
const TIME_TOLERANCE_SECONDS: i64 = 2;

/// Only this much of a file is compared.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// The digest of each setting and file. Values are not kept, because they can hold secrets.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LaunchInputs(BTreeMap<String, Option<Digest>>);

/// The inputs with which a process was started.
#[derive(Serialize, Deserialize)]
struct Baseline {
    process: ProcessIdentity,
    inputs: LaunchInputs,
}

impl LaunchInputs {
    pub(crate) fn add_setting(&mut self, name: &str, value: &str) {
        self.0
            .insert(name.to_owned(), Some(Digest::of(value.as_bytes())));
    }

    /// Adds a file, which may be missing. `path` must be absolute. Blocking.
    pub(crate) fn add_file(&mut self, path: &Path) {
        let content = read_start(path, FILE_BYTES_MAX).unwrap_or_default();
        self.0
            .insert(path.display().to_string(), Some(Digest::of(&content)));
    }

    /// Returns the names of the inputs that have changed since `process` started. The baseline is
    /// stored at `path`, so that it survives a daemon restart. Blocking.
    pub(crate) fn changed_since_start(&self, process: ProcessIdentity, path: &Path) -> Vec<String> {
        let stored = json_file::read::<Baseline>(path);
        // A file that could not be read may be intact, so it is kept for the next check. One that does
        // not parse is replaced, as if the process had not been seen before.
        let is_unread = stored
            .as_ref()
            .is_err_and(|error| error.source.raw_os_error().is_some());
        let baseline = stored
            .ok()
            .flatten()
            .filter(|baseline| baseline.process == process)
            .unwrap_or_else(|| {
                let baseline = Baseline {
                    process,
                    inputs: self.at_start_of(process),
                };
                // The directory does not exist yet if `doctor` runs before the first daemon.
                if !self.0.is_empty()
                    && !is_unread
                    && let Err(error) = json_file::write(path, &baseline)
                {
                    tracing::debug!(%error, "failed to record how the database was started");
                }
                baseline
            });
        let changed = self
            .0
            .iter()
            .filter(|(name, digest)| baseline.inputs.0.get(*name) != Some(digest));
        changed.map(|(name, _)| name.clone()).collect()
    }

    /// Returns these inputs without the digests of files that were modified after `process`
    /// started, whose earlier content is unknown.
    fn at_start_of(&self, process: ProcessIdentity) -> Self {
        let booted_at =
            clock_gettime(ClockId::Realtime).tv_sec - clock_gettime(ClockId::Boottime).tv_sec;
        let after_boot = proc::start_ms(process.pid).unwrap_or_default() / 1_000;
        let started_at = booted_at.saturating_add_unsigned(after_boot);
        let is_newer = |name: &str| {
            name.starts_with('/')
                && fs::metadata(name)
                    .is_ok_and(|file| file.mtime() > started_at + TIME_TOLERANCE_SECONDS)
        };
        let inputs = self.0.iter();
        Self(
            inputs
                .map(|(name, digest)| (name.clone(), digest.filter(|_| !is_newer(name))))
                .collect(),
        )
    }
}

/// Reads up to `limit` bytes of a regular file. The database's user may control `path`, and must not
/// be able to block the daemon with a FIFO or a device.
pub fn read_start(path: &Path, limit: u64) -> Option<Vec<u8>> {
    let file = guarded::open(path).ok()?;
    let mut bytes = Vec::new();
    file.take(limit).read_to_end(&mut bytes).ok()?;
    Some(bytes)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn changes(file: &Path, command: &str) -> Vec<String> {
        let mut inputs = LaunchInputs::default();
        inputs.add_setting("ExecStart=", command);
        inputs.add_file(file);
        let process = ProcessIdentity::from_pid(std::process::id()).unwrap();
        inputs.changed_since_start(process, &file.with_file_name("baseline.json"))
    }

    /// Writes a file that was last modified this many seconds after the Unix epoch.
    fn write(file: &Path, text: &str, modified: u64) {
        fs::write(file, text).unwrap();
        let modified = std::time::UNIX_EPOCH + Duration::from_secs(modified);
        fs::File::open(file)
            .unwrap()
            .set_modified(modified)
            .unwrap();
    }

    #[test]
    fn edit_is_reported_until_it_is_undone() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("aegis.env");
        write(&file, "OPTS=1", 0);
        assert!(changes(&file, "run.sh").is_empty());
        assert_eq!(changes(&file, "other.sh"), ["ExecStart="]);
        write(&file, "OPTS=2", 0);
        assert_eq!(changes(&file, "run.sh"), [file.to_str().unwrap()]);
        fs::write(&file, "OPTS=1").unwrap();
        assert!(changes(&file, "run.sh").is_empty());
    }

    #[test]
    fn failed_read_does_not_replace_the_baseline() {
        let directory = tempfile::tempdir().unwrap();
        let [file, link, stored, aside] =
            ["aegis.env", "baseline.json", "stored", "aside"].map(|it| directory.path().join(it));
        write(&file, "OPTS=1", 0);
        assert!(changes(&file, "run.sh").is_empty());
        fs::rename(&link, &aside).unwrap();
        // Not even root can read a link to itself.
        std::os::unix::fs::symlink(&stored, &link).unwrap();
        std::os::unix::fs::symlink(&stored, &stored).unwrap();
        changes(&file, "other.sh");
        fs::rename(&aside, &stored).unwrap();
        assert_eq!(changes(&file, "other.sh"), ["ExecStart="]);
    }

    #[test]
    fn edit_before_the_first_check_is_reported() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("aegis.env");
        write(&file, "OPTS=2", u64::from(u32::MAX));
        assert_eq!(changes(&file, "run.sh"), [file.to_str().unwrap()]);
    }
}

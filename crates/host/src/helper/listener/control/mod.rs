//! The files through which the daemon and the listener communicate. Either process can restart at any time,
//! and both use `Control`.
//!
//! | Module | Written by | Content |
//! |---|---|---|
//! | `orders` | daemon | Whether the listener is held, released or dismissed |
//! | `status` | listener | Whether it runs, and who can reach the database |
//! | `report` | listener | The stored writes, and what became of them |
//!
//! A running listener outlives an upgrade of its daemon, so these files must keep their names and
//! meanings. Files that describe a running process are not synced, because a power loss ends that process
//! too.

mod orders;
mod report;
mod status;

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use aegis_updates_host_os::files::{self, Error, io_context};
use aegis_updates_model::data::error::DataError;

pub(super) use self::status::Flag;
pub use self::status::fence_marker;

/// The directory that holds these files and the stored writes.
#[derive(Debug, Clone)]
pub(crate) struct Control {
    directory: PathBuf,
}

impl Control {
    pub(crate) fn new(parent: &Path) -> Self {
        Self {
            directory: parent.join("writes"),
        }
    }

    fn exists(&self, name: &str) -> bool {
        self.directory.join(name).exists()
    }

    /// Creates the file if it is missing, or removes it.
    fn set_file(&self, name: &str, should_exist: bool) -> Result<(), Error> {
        if !should_exist {
            self.remove(name)
        } else if self.exists(name) {
            Ok(())
        } else {
            self.touch(name)
        }
    }

    /// Creates or empties a file.
    fn touch(&self, name: &str) -> Result<(), Error> {
        let path = self.directory.join(name);
        let touched = fs::create_dir_all(&self.directory).and_then(|()| File::create(&path));
        touched.map(drop).map_err(io_context("write", &path))
    }

    fn remove(&self, name: &str) -> Result<(), Error> {
        let path = self.directory.join(name);
        match fs::remove_file(&path).map_err(io_context("remove", &path)) {
            Err(error) if !error.is_not_found() => Err(error),
            _ => Ok(()),
        }
    }
}

/// Converts an error for the daemon. Unlike `DataError::from`, it does not single out a full disk.
fn failed(error: Error) -> DataError {
    DataError::failed(files::describe(error))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unreadable_file_is_not_a_finished_replay() {
        for name in ["queue", "active", "lock"] {
            let directory = tempfile::tempdir().unwrap();
            let control = Control::new(directory.path());
            control.release().unwrap();
            assert!(control.is_finished());
            // Not even root can read a link to itself.
            std::os::unix::fs::symlink(name, control.directory.join(name)).unwrap();
            assert!(!control.is_finished(), "{name}");
        }
    }
}

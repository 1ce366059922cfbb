//! A setting whose file an operator may replace while the daemon runs, such as a login (R14).
//!
//! The file and the database do not change at the same moment. A server loads its renewed
//! certificate only when it restarts, and a file may be read while it is half written. The value
//! that last worked therefore remains a candidate until a newer one has worked.

use std::path::{Path, PathBuf};

use super::Error;

/// Reads and validates a small file. Blocking.
pub(super) type Read<T> = fn(&Path) -> Result<T, Error>;

#[derive(Debug)]
pub(super) struct Reloaded<T> {
    file: Option<(PathBuf, Read<T>)>,
    /// The file's last valid content.
    latest: T,
    working: T,
}

impl<T: Clone + PartialEq> Reloaded<T> {
    pub(crate) fn new(value: T) -> Self {
        Self {
            file: None,
            latest: value.clone(),
            working: value,
        }
    }

    pub(crate) fn follow(&mut self, path: PathBuf, read: Read<T>) {
        self.file = Some((path, read));
    }

    /// Reads the file again, and returns whether it has a new valid value.
    pub(crate) fn refresh(&mut self) -> bool {
        match self.file.as_ref().map(|(path, read)| read(path)) {
            Some(Ok(value)) if value != self.latest => {
                self.latest = value;
                true
            }
            _ => false,
        }
    }

    /// Returns the values to try, in order. The caller confirms the one that works.
    pub(crate) fn candidates(&mut self) -> Vec<T> {
        self.refresh();
        let mut values = vec![self.latest.clone(), self.working.clone()];
        values.dedup();
        values
    }

    /// Names the file for an operator, with the reason if its content is ignored.
    pub(crate) fn describe(&self) -> Option<String> {
        let (path, read) = self.file.as_ref()?;
        Some(match read(path) {
            Ok(_) => path.display().to_string(),
            Err(error) => format!("{}, which is ignored because {error}", path.display()),
        })
    }

    pub(crate) fn confirm(&mut self, value: T) {
        self.working = value;
    }

    pub(crate) const fn latest(&self) -> &T {
        &self.latest
    }

    pub(crate) const fn working(&self) -> &T {
        &self.working
    }
}

//! Where `node backup` writes its archive. A file gets its name only once it is complete and on the disk.

use std::fs::{self, File};
use std::io;
use std::os::fd::AsFd as _;
use std::path::{Path, PathBuf};

use aegis_updates_host_os::files::{self, io_context};

use super::Error;
use super::format::Manifest;

#[derive(Debug, Clone)]
pub enum Destination {
    StandardOutput,
    File(PathBuf),
    /// Gets a file that is named for the node and the time.
    Directory(PathBuf),
}

/// The name of a file that is being written. Dropping it removes the file.
pub(super) struct Unfinished(PathBuf);

impl Drop for Unfinished {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.0);
    }
}

impl Destination {
    /// `-` stands for standard output.
    pub fn of(path: &Path) -> Result<Self, Error> {
        if path == Path::new("-") {
            return Ok(Self::StandardOutput);
        }
        let resolve = || fs::canonicalize(path).map_err(io_context("find", path));
        match fs::metadata(path) {
            Ok(found) if found.is_dir() => Ok(Self::Directory(resolve()?)),
            Ok(found) if found.is_file() => Ok(Self::File(resolve()?)),
            // The rename would replace the device or the pipe.
            Ok(_) => Err(Error::NotAFile(path.to_owned())),
            Err(error) if path.as_os_str().as_encoded_bytes().ends_with(b"/") => {
                Err(io_context("find the directory", path)(error).into())
            }
            Err(_) => Ok(Self::File(path.to_owned())),
        }
    }

    fn directory(&self) -> Option<&Path> {
        match self {
            Self::StandardOutput => None,
            Self::File(path) => Some(files::parent(path)),
            Self::Directory(path) => Some(path),
        }
    }

    /// Fails if the destination is a part of the data directory `data` that its `copy` includes. A copy
    /// omits some parts, such as Aegis's own backups.
    pub(super) fn check_outside(&self, data: &Path, copy: &Path) -> Result<(), Error> {
        let Some(directory) = self.directory() else {
            return Ok(());
        };
        let resolve = |path: &Path| fs::canonicalize(path).map_err(io_context("find", path));
        let directory = resolve(directory)?;
        let entry = directory.strip_prefix(resolve(data)?);
        if entry.is_ok_and(|entry| copy.join(entry).exists()) {
            return Err(Error::InDataDirectory(directory));
        }
        Ok(())
    }

    /// Opens the output. A node's unfinished files all have one name, so that its next backup replaces
    /// the file of one that was killed.
    pub(super) fn open(&self, node: &str) -> Result<(File, Option<Unfinished>), Error> {
        let Some(directory) = self.directory() else {
            let output = io::stdout().as_fd().try_clone_to_owned();
            return Ok((output.map_err(Error::Write)?.into(), None));
        };
        let path = directory.join(format!(".{node}.unfinished"));
        let file = files::create_exclusive(&path, 0o600);
        let file = file.map_err(io_context("create a file in", directory))?;
        Ok((file, Some(Unfinished(path))))
    }

    /// Gives a synced file its name, and returns that.
    pub(super) fn publish(
        &self,
        file: Option<Unfinished>,
        manifest: &Manifest,
    ) -> Result<Option<PathBuf>, Error> {
        let (path, file) = match (self, file) {
            (Self::File(path), Some(file)) => (path.clone(), file),
            (Self::Directory(path), Some(file)) => (path.join(manifest.file_name()), file),
            (Self::StandardOutput, _) | (_, None) => return Ok(None),
        };
        files::rename_durably(&file.0, &path)?;
        Ok(Some(path))
    }
}

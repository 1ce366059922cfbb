//! Makes the copies that hold the files of an archive: one from a running database for `node backup`, and one
//! from an archive for `node restore`. All functions here block.

use std::fs;
use std::path::{Path, PathBuf};

use aegis_updates_host_os::files::{self, Error, io_context};
use aegis_updates_model::data::copy::CopyId;

use super::data_dir::{Copied, DataDir};
use super::restore::remove;
use super::store::{Manifest, Store};

impl Store {
    /// Copies the data of a running database, in place of any copy with this ID. Returns the files that
    /// changed during every attempt to copy them.
    pub fn save_live(&self, data: &DataDir, id: &CopyId) -> Result<Vec<PathBuf>, Error> {
        self.delete(id)?;
        self.with_scratch(|scratch| {
            let copied = data.copy_to(scratch)?;
            self.commit(data, scratch, id, &Manifest::of_archive(copied.bytes))?;
            Ok(copied.torn)
        })
    }

    /// Repeats `save_live` for these files or directories.
    pub fn renew_live(
        &self,
        data: &DataDir,
        id: &CopyId,
        entries: &[PathBuf],
    ) -> Result<Vec<PathBuf>, Error> {
        let directory = self.files_of(id)?.directory;
        let mut copied = Copied::default();
        for entry in entries {
            let target = directory.join(entry);
            let cleared = remove(&target).and_then(|()| fs::create_dir_all(files::parent(&target)));
            cleared
                .map_err(io_context("replace", &target))
                .and_then(|()| data.copy_entry(entry, &target, &mut copied))
                .map_err(|error| self.named(error))?;
        }
        Ok(copied.torn)
    }

    /// Makes the copy `id` from the files that `unpack` creates in an empty directory. `unpack` returns
    /// their size. It runs even if the copy exists, so that a damaged archive is always refused.
    pub fn save_unpacked<E: From<Error>>(
        &self,
        data: &DataDir,
        id: &CopyId,
        unpack: impl FnOnce(&Path) -> Result<u64, E>,
    ) -> Result<(), E> {
        let saved = self.with_scratch(|scratch| {
            fs::create_dir(scratch).map_err(io_context("create", scratch))?;
            let unpacked = unpack(scratch);
            if let Ok(bytes) = unpacked
                && self.find(id)?.is_none()
            {
                self.commit(data, scratch, id, &Manifest::of_archive(bytes))?;
            }
            Ok(unpacked)
        })?;
        self.remove_scratch()?;
        saved.map(drop)
    }
}

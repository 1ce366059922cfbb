//! Makes the copies that hold the files of an archive: one from a running database for `node backup`, and one
//! from an archive for `node restore`. All functions here block.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use aegis_updates_host_os::files::{Error, io_context};
use aegis_updates_host_os::unix_ms;
use aegis_updates_model::data::copy::CopyId;

use super::data_dir::{Copied, DataDir};
use super::restore::remove;
use super::store::{Manifest, Store};

impl Store {
    /// Copies the data of a running database, in place of any copy with this ID. Returns the files that
    /// may be torn.
    pub fn save_live(&self, data: &DataDir, id: &CopyId) -> Result<Vec<PathBuf>, Error> {
        self.delete(id)?;
        let began = now();
        self.with_scratch(|scratch| {
            let copied = data.copy_to(scratch)?;
            self.commit(data, scratch, id, &Manifest::of_archive(copied.bytes))?;
            Ok(copied.suspects(data, began))
        })
    }

    /// Repeats `save_live` for these files or directories. The copy must have a directory above each,
    /// and not a link, which the database's user may have made.
    pub fn renew_live(
        &self,
        data: &DataDir,
        id: &CopyId,
        entries: &[PathBuf],
    ) -> Result<Vec<PathBuf>, Error> {
        let directory = self.files_of(id)?.directory;
        let began = now();
        let mut copied = Copied::default();
        for entry in entries {
            let target = directory.join(entry);
            remove(&target)
                .map_err(io_context("replace", &target))
                .and_then(|()| data.copy_entry(entry, &target, &mut copied))
                .map_err(|error| self.named(error))?;
        }
        Ok(copied.suspects(data, began))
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

fn now() -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_millis(unix_ms())
}

//! The daemon's work on the copies of the data directory. This file lists them. `notes` describes them to the
//! operator, `upkeep` expires them, and `whole` handles those of `roll --back-up-data`.
//!
//! The *store* is the directory that holds a node's copies. Only the root helper is certain to have access
//! to it, because the daemon's sandbox can make it look empty.

mod notes;
mod upkeep;
mod whole;

use std::path::{Path, PathBuf};
use std::sync::Mutex;

use aegis_updates_host_os::MutexExt as _;
use aegis_updates_model::data::copy::{CopyId, CopyInfo, CopyKind};
use aegis_updates_model::data::error::DataError;

pub(super) use self::upkeep::CopyUpkeep;
use super::session::Session;

/// Remembers that the last listing found no copies. A listing first reads the store directly, and starts the
/// root helper if the store looks empty. It skips the helper if the store is known to be empty.
#[derive(Default)]
pub(super) struct EmptyStoreCache {
    /// The data directory whose store is empty.
    data_dir: Mutex<Option<PathBuf>>,
}

impl EmptyStoreCache {
    /// Must be called before a copy is added.
    pub(super) fn invalidate(&self) {
        *self.data_dir.locked() = None;
    }

    fn is_known_empty(&self, data_dir: &Path) -> bool {
        self.data_dir.locked().as_deref() == Some(data_dir)
    }

    fn record_listing(&self, data_dir: PathBuf, copies: &[CopyInfo]) {
        *self.data_dir.locked() = copies.is_empty().then_some(data_dir);
    }
}

impl Session<'_> {
    /// Returns the copies that the data checks may use. Implements `DataHost::copies`.
    pub(super) async fn list_copies(&self) -> Result<Vec<CopyInfo>, DataError> {
        let Some(location) = self.state.location() else {
            return Ok(Vec::new());
        };
        let cache = &self.protector.empty_store;
        let data_dir = location.path.clone();
        let is_known_empty = cache.is_known_empty(&data_dir);
        let mut copies = self
            .site
            .helper
            .list_copies(location, is_known_empty)
            .await?;
        cache.record_listing(data_dir, &copies);
        // A backup deletes its own copy, and may still be reading it during a restart.
        copies.retain(|copy| copy.id != CopyId::of_backup());
        if self.site.adapter.has_own_log() {
            // A rollback restores a `WholeDirectory` copy if it finds one. A member of a database that
            // replicates through its own log, as etcd does, would then lack writes that it has acknowledged.
            // Hide those copies from the data checks. An operator can still list and delete them.
            copies.retain(|copy| copy.kind != CopyKind::WholeDirectory);
        }
        Ok(copies)
    }
}

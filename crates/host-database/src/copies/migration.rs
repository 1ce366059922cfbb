//! Opens the copies of release 0.1.0. All functions block.
//!
//! They are in the database's directory, where only the root helper can write, so the daemon cannot
//! convert them at its start. The helper moves their store when it first opens it for changes. The
//! copies get no manifest, because writing one would change the time that dates them.

use std::fs;
use std::path::PathBuf;

use aegis_updates_host_os::files::{self, Error, io_context};
use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::data::copy::{CopyId, CopyKind};

use super::data_dir::{DataDir, is_missing, path_of};
use super::placement::{Directory, Found};

/// In the data directory, the store of the `--back-up-data` copies.
pub(super) const STORE_NAME: &str = ".aegis-updates";
/// In that store, a copy whose files were being moved back into place.
const RESTORING: &str = "going-back";

/// Whether this is the store named `STORE_NAME`, which gets no new copies.
pub(super) fn is_old(store: &Directory) -> bool {
    store.path.ends_with(STORE_NAME)
}

/// Returns the directory with the files that an interrupted restore has not moved yet.
pub(super) fn unfinished_restore(stores: &Found) -> Option<PathBuf> {
    let store = stores.usable.iter().find(|it| is_old(it))?;
    Some(path_of(&store.handle).join(RESTORING)).filter(|it| !is_missing(it))
}

pub(super) fn finish_restore(stores: &Found, data: &DataDir) -> Result<(), Error> {
    let Some(restoring) = unfinished_restore(stores) else {
        return Ok(());
    };
    for entry in files::entries(&restoring)? {
        let name = entry.file_name().unwrap_or_default();
        files::rename_durably(&entry, &path_of(&data.handle).join(name))?;
    }
    fs::remove_dir(&restoring).map_err(io_context("remove", &restoring))
}

/// Returns the kind and the binary of a copy without a manifest. Its name is `DIGEST`, `PLAN-DIGEST`,
/// or a word for the files that a rollback replaced.
pub(super) fn describe_by_name(id: &CopyId) -> (CopyKind, Option<Digest>) {
    let name = id.as_str();
    let binary = name.rsplit('-').next().and_then(|it| it.parse().ok());
    let kind = match binary {
        Some(_) if name.contains('-') => CopyKind::WholeDirectory,
        Some(_) => CopyKind::BeforeUpdate,
        None => CopyKind::Replaced,
    };
    (kind, binary)
}

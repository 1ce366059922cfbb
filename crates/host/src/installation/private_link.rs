//! Replaces a node's private copy with a link to the shared file while no daemon manages the node (R21).
//!
//! PM2 keeps naming the private path, in memory and in its saved list. A copy there would stay on its
//! version after an upgrade by hand, and the next reboot would start it on the newer data. A daemon
//! needs a file at that path, so it turns the link into a copy before it starts. All functions block.

use std::os::unix::fs::symlink;
use std::path::Path;

use super::install::Install;
use crate::binary::install::running::install_copy;
use crate::storage::files::{self, io_context};
use crate::storage::guarded;

pub(crate) fn exists(install: &Install) -> bool {
    install.shared().is_some() && install.program().is_symlink()
}

/// Replaces the copy atomically. The caller has checked that it equals `shared`.
pub(crate) fn create(own: &Path, shared: &Path) -> Result<(), files::Error> {
    let temporary = files::sibling_path(own, ".", ".linking");
    files::remove_durably(&temporary)?;
    symlink(shared, &temporary).map_err(io_context("create the link", &temporary))?;
    files::rename_durably(&temporary, own)
}

/// Replaces the link, if there is one, with a copy of the binary that it would start. Returns
/// whether there was one.
pub fn replace_with_copy(install: &Install) -> Result<bool, files::Error> {
    if !exists(install) {
        return Ok(false);
    }
    let own = install.program();
    guarded::open(own)
        .and_then(|target| install_copy(target, std::process::id(), own))
        .map_err(io_context("copy the binary behind the link", own))?;
    Ok(true)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn link_follows_the_shared_file_until_it_is_a_copy_again() {
        let directory = tempfile::tempdir().unwrap();
        let [own, shared] = ["own", "shared"].map(|name| directory.path().join(name));
        let install = Install::from(&own).with_shared(Some(shared.clone()));
        for path in [&own, &shared] {
            fs::write(path, "old").unwrap();
        }
        assert!(!replace_with_copy(&install).unwrap());
        for _ in 0..2 {
            create(&own, &shared).unwrap();
        }
        fs::write(&shared, "new").unwrap();
        assert_eq!(fs::read_to_string(&own).unwrap(), "new");

        assert!(replace_with_copy(&install).unwrap());
        fs::write(&shared, "newer").unwrap();
        assert_eq!(fs::read_to_string(&own).unwrap(), "new");
        assert_eq!(files::entries(directory.path()).unwrap().len(), 2);
    }
}

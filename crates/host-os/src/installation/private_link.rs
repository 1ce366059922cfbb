//! Replaces a node's private copy with a link to the shared file while no daemon manages the node (R21).
//!
//! PM2 keeps naming the private path, in memory and in its saved list. A copy there would stay on its
//! version after an upgrade by hand, and the next reboot would start it on the newer data. A daemon
//! needs a file at that path, so it turns the link into a copy before it starts. All functions block.

use std::os::unix::fs::symlink;
use std::path::Path;

use super::install::Install;
use crate::storage::files::{self, io_context};

pub fn exists(install: &Install) -> bool {
    install.shared().is_some() && install.program().is_symlink()
}

/// Replaces the copy atomically. The caller has checked that it equals `shared`.
pub fn create(own: &Path, shared: &Path) -> Result<(), files::Error> {
    let temporary = files::sibling_path(own, ".", ".linking");
    files::remove_durably(&temporary)?;
    symlink(shared, &temporary).map_err(io_context("create the link", &temporary))?;
    files::rename_durably(&temporary, own)
}

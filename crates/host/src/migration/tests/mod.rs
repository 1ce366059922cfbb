//! Tests that the files of every release open whole.

mod fixtures;
mod old_forms;
mod plain_exports;

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use aegis_updates_host_os::Install;
use aegis_updates_host_os::files::Error;

use crate::protection::state;

fn migrate(data_checks: &Path) -> Result<(), Error> {
    let lock = data_checks.with_file_name("executor.lock");
    let install = Install::from(data_checks.with_file_name("database"));
    super::run(data_checks, &lock, &install)
}

/// Returns a value that changes with each write of `state.json`.
fn revision(data_checks: &Path) -> (u64, String) {
    let path = data_checks.join(state::FILE);
    let inode = path.metadata().unwrap().ino();
    (inode, fs::read_to_string(path).unwrap())
}

/// Migrates, and asserts that a second run writes nothing.
fn migrate_twice(data_checks: &Path) {
    migrate(data_checks).unwrap();
    let migrated = revision(data_checks);
    migrate(data_checks).unwrap();
    assert_eq!(revision(data_checks), migrated);
}

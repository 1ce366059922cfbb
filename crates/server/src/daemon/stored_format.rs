//! Rejects a data directory that a newer release wrote, and migrates one of an earlier release.

use aegis_updates_host::migrate_host_files;
use aegis_updates_host_os::json_file;
use aegis_updates_raft::store::OpenError;

use super::data_directory::DataDirectory;
use super::identity::Identity;
use crate::config::Config;
use crate::migration::format_1::{self, HostPaths};
use crate::migration::{self, Error};

/// Call this before opening the Raft store or the ledger. Blocking.
pub(crate) fn prepare(config: &Config) -> Result<(), Error> {
    prepare_files(config)?;
    let dirs = DataDirectory::of(config);
    // The caller reports an unreadable or foreign identity.
    let Ok(Some(identity)) = Identity::load(&dirs.data_dir, &config.node.name) else {
        return Ok(());
    };
    let mut recovered = identity.store();
    recovered.incarnation += 1;
    match migration::convert_store(&dirs.raft, identity.store()) {
        // An interrupted `cluster recover` has moved the store to the next incarnation.
        Err(Error::Store(OpenError::Foreign { found, .. })) if found == recovered => {
            migration::convert_store(&dirs.raft, recovered)
        }
        result => result,
    }
}

/// Like `prepare`, for a caller that discards the Raft store, which may be damaged. Blocking.
pub(crate) fn prepare_files(config: &Config) -> Result<(), Error> {
    let dirs = DataDirectory::of(config);
    for directory in [
        &dirs.data_dir,
        &dirs.ledger,
        &dirs.supervisor,
        &dirs.data_checks(),
    ] {
        json_file::check_directory(directory)?;
    }
    let install = config.database.install();
    migrate_host_files(&dirs.data_checks(), &dirs.executor_lock(), &install)?;
    if !format_1::is_needed(&dirs.data_dir) {
        return Ok(());
    }
    // The caller reports an unreadable or foreign identity, and nothing may change before that.
    let Ok(identity) = Identity::load(&dirs.data_dir, &config.node.name) else {
        return Ok(());
    };
    dirs.create()?;
    let paths = HostPaths {
        data_dir: &dirs.data_dir,
        raft: &dirs.raft,
        ledger: &dirs.ledger,
        tls: &dirs.tls,
        supervisor: &dirs.supervisor,
        executor_lock: &dirs.executor_lock(),
    };
    format_1::run(&paths, identity.map(|identity| identity.store()))
}

//! Checks, migrates and records the stored format of a data directory, which is the version of its
//! on-disk layout.

use aegis_updates_host::migrate_host_files;
use aegis_updates_host_os::files::io_context;
use aegis_updates_host_os::{json_file, run_blocking};
use aegis_updates_model::base::version::Cluster;
use aegis_updates_raft::store;

use super::data_directory::DataDirectory;
use super::identity::Identity;
use crate::config::Config;
use crate::control::replica::Replica;
use crate::migration::{self, Error, HostPaths};

/// Rejects a data directory that a newer release wrote, and migrates one in stored format 1. Call
/// this before opening the Raft store or the ledger. Blocking.
pub(crate) fn prepare(config: &Config) -> Result<(), Error> {
    let dirs = DataDirectory::of(config);
    for directory in [
        &dirs.data_dir,
        &dirs.ledger,
        &dirs.supervisor,
        &dirs.data_checks(),
    ] {
        json_file::check_directory(directory)?;
    }
    migrate_host_files(&dirs.data_checks(), &dirs.executor_lock())?;
    if !migration::is_needed(&dirs.data_dir) {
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
    migration::run(&paths, identity.map(|identity| identity.store()))
}

/// Waits until an operator has raised the cluster version to 2 (`cluster finalize`), then writes
/// the format number to the Raft store.
/// Older daemons reject that number, so writing it earlier would prevent a downgrade.
pub(crate) async fn record_when_finalized(config: Config, replica: Replica) {
    let mut applied = replica.published().watch_index();
    while replica.state().head.version < Cluster::SECOND {
        if applied.changed().await.is_err() {
            return;
        }
    }
    let recorded = run_blocking(move || {
        let raft = DataDirectory::of(&config).raft;
        store::raise_format(&raft).map_err(io_context("record the stored format in", &raft))
    });
    // The store stays readable without the number, and the next start tries again.
    if let Err(error) = recorded.await {
        tracing::warn!(%error, source = %error.source, "failed to record the stored format; will retry at the next start");
    }
}

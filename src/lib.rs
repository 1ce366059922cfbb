//! A rolling updater for clustered databases.
//!
//! An `aegis-updates` daemon runs next to each database node, and the daemons form one Raft group
//! that coordinates updates. This crate lets a Rust program control them.
//!
//! # Modules
//!
//! These modules are clients of a [local daemon](orchestrator::UpdateOrchestrator::new), or of any
//! member through a [`Connection`](orchestrator::Connection) with a token.
//!
//! - [`orchestrator`] creates, controls and reads update plans.
//! - [`maintenance`] takes state snapshots, uses the cache, evaluates the activation policy and
//!   rolls a release one scope at a time.
//! - [`rollback`] rolls back the nodes of a finished plan.
//! - [`version`] reports the version that each node runs.
//!
//! These modules need no daemon, and neither does [`rollback::restore_backup`]:
//!
//! - [`binary`] downloads, verifies, backs up and installs binaries.
//! - [`health`] probes a database's health endpoint.
//!
//! # Features
//!
//! The `daemon` feature is enabled by default. It builds the `aegis-updates` binary and adds the
//! `cli`, `config` and `daemon` modules, which embed the command line or the daemon in another
//! program. With `default-features = false`, the crate has only the modules above and compiles
//! neither RocksDB, openraft, the host agent nor the support for process managers. The `cli` feature
//! then adds the `cli` module and a binary without the daemon, and compiles none of those either.

#![warn(unreachable_pub)]
#![warn(missing_docs)]

#[cfg(feature = "cli")]
pub mod cli;
#[cfg(feature = "daemon")]
pub mod config;
mod connection;
#[cfg(feature = "daemon")]
pub mod daemon;
mod error;
pub mod maintenance;
pub mod orchestrator;
mod remedies;
pub mod rollback;
pub mod version;

/// Downloads, verifies, backs up and installs binaries, with the same code that the daemon uses.
///
/// An installation calls [`download_binary`](binary::download_binary),
/// [`stage_binary`](binary::stage_binary), [`backup_current_binary`](binary::backup_current_binary),
/// [`prepare`](binary::prepare) and [`apply_binary`](binary::apply_binary), in that order. None of
/// them stops or restarts the database.
///
/// ```
/// use std::path::Path;
///
/// use aegis_updates::binary::{Applied, BinaryError, Digest, apply_binary, prepare, stage_binary};
///
/// async fn install(download: &Path, target: &Path, digest: &Digest) -> Result<Applied, BinaryError> {
///     let staged = stage_binary(download, digest).await?;
///     let prepared = prepare(&staged.path, target, digest).await?;
///     apply_binary(&prepared).await
/// }
/// ```
pub mod binary {
    pub use aegis_updates_model::base::digest::{Digest, Malformed as MalformedDigest};
    pub use aegis_updates_model::base::duration::Millis;
    pub use aegis_updates_model::base::failure::Class as FailureClass;
    pub use aegis_updates_model::plans::origins::{NotAllowed, Origins};
    // Not exported as `Error`, which would be ambiguous for callers that also glob-import
    // `orchestrator` or `maintenance`.
    pub use aegis_updates_host_os::DiskSpace;
    pub use aegis_updates_host_os::Install;
    pub use aegis_updates_host_os::files::Error as FileError;
    pub use aegis_updates_host_release::Backup;
    pub use aegis_updates_host_release::BinaryError;
    pub use aegis_updates_host_release::Downloaded;
    pub use aegis_updates_host_release::FetchError;
    pub use aegis_updates_host_release::Origin;
    pub use aegis_updates_host_release::SpaceShortage;
    pub use aegis_updates_host_release::Staged;
    pub use aegis_updates_host_release::{
        Applied, ArchiveFault, Client, FetchConfig, Limits, Prepared, Running, apply_binary,
        backup_current_binary, download_binary, prepare, stage_binary, verify_sha256,
    };
}

/// Probes a database's Aegis-style `/health` endpoint, with the same code that the daemon uses.
///
/// ```
/// use aegis_updates::health::{HealthCheck, HealthError, HealthSample, wait_for_healthy};
///
/// async fn wait_for_release(address: &str) -> Result<HealthSample, HealthError> {
///     let check = HealthCheck::new(format!("http://{address}/health"));
///     wait_for_healthy(&check, Some("0.3.0")).await
/// }
/// ```
pub mod health {
    pub use aegis_updates_host_database::HealthSample;
    pub use aegis_updates_host_database::{
        HealthCheck, HealthError, check_node_health, wait_for_healthy,
    };
    pub use aegis_updates_model::base::failure::Class as FailureClass;
}

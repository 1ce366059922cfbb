//! Manages the database's binaries on this host: download, verification, backup, installation and
//! pruning.
//!
//! An update moves a binary through these steps:
//!
//! 1. `fetch` downloads it from an origin, another member or an upload, and stores it under its
//!    SHA-256 digest. `archive` extracts it if necessary.
//! 2. `stage` checks that it is a complete executable for this architecture, and `probe` runs it
//!    once.
//! 3. `install::backup` saves the running binary for a rollback.
//! 4. `install::apply` writes the new binary next to the install path and then swaps it in with one
//!    atomic rename.
//!
//! Every file is identified by its digest, and each step is safe to repeat after a crash.
//!
//! Apart from the short test run of a new binary, this module starts and stops no processes. That
//! is the job of `aegis_updates_host_managers`.

pub(crate) mod archive;
pub(crate) mod disk_space;
pub(crate) mod elf;
mod error;
pub(crate) mod fetch;
pub(crate) mod inspect;
pub(crate) mod install;
mod plain_file;
pub(crate) mod probe;
pub(crate) mod prune;
pub(crate) mod stage;
pub(crate) mod verify;

pub use error::{ArchiveFault, Error};
pub use stage::stage_binary;
pub use verify::verify_sha256;

pub use self::disk_space::{require_space, require_writable};
pub use self::fetch::checksums::published_digest;
pub use self::fetch::download::download_binary;
pub use self::fetch::fetch_config::FetchConfig;
pub use self::fetch::origin::Client;
pub use self::fetch::source::Limits;
pub use self::install::apply::{
    Applied, Prepared, apply_before, apply_binary, discard, find_any_prepared,
    is_durably_installed, prepare, prepared,
};
pub use self::install::backup::{Running, backup_current_binary, has_durable_backup};

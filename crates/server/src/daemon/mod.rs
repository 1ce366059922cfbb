//! The daemon's startup and wiring, and the subcommands that work on the local host's files.
//!
//! `serve` assembles the Raft member, the control plane, the host agent and the listeners from the
//! configuration. Their logic is in their own modules.
//!
//! `adopt`, `bootstrap` (`cluster init` and `cluster join`), `doctor`, `leave` and `recover`
//! implement the local subcommands. The root crate's `src/daemon/command` calls them and prints
//! their results.

pub(crate) mod adopt;
pub(crate) mod bootstrap;
mod certificates;
mod clone_check;
mod damage;
mod data_directory;
pub(crate) mod data_helper;
mod database_setup;
mod disk_monitor;
pub(crate) mod doctor;
mod error;
pub(crate) mod host;
mod identity;
pub(crate) mod join_checks;
pub(crate) mod leave;
mod listeners;
mod local_host;
pub(crate) mod login;
mod memory;
mod neighbors;
pub(crate) mod own_files;
mod ownership;
mod probe_commands;
mod raft_runtime;
mod random;
pub(crate) mod recover;
mod rejoin;
mod reload;
mod rotation_guard;
mod sd_notify;
pub(crate) mod serve;
pub(crate) mod shutdown_export;
mod stored_format;
mod supervisor_commands;
pub(crate) mod systemd_unit;
mod unit_environment;
mod worker;

pub use self::bootstrap::{Formed, init, join};
pub use self::data_directory::DataDirectory;
pub use self::error::{EXIT_CONFIGURATION, EXIT_STORAGE, Error};
pub use self::host::supervisor_settings;
pub use self::identity::Identity;
pub use self::serve::{Options, serve};

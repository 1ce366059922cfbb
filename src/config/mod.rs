//! Re-exports the daemon's configuration types from `aegis_updates_server::config`, and adds the
//! `aegis-updates config` command.

pub mod command;

pub use aegis_updates_server::config::*;

//! The daemon's configuration file: its types, loading and validation.

pub mod command;

pub use aegis_updates_server::config::*;

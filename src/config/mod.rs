//! Re-exports the daemon's configuration types from `aegis_updates_server::config`, and adds the
//! `aegis-updates config` command.
//!
//! ```
//! use aegis_updates::config::{check, database, environment, example, load};
//!
//! fn is_valid(path: &std::path::Path) -> bool {
//!     load::load(path, std::env::vars()).is_ok_and(|config| check::check(&config).is_empty())
//! }
//!
//! fn binary(table: &database::Database) -> &std::path::Path {
//!     &table.install_path
//! }
//!
//! assert!(example::EXAMPLE.contains("[database]"));
//! assert!(environment::parse("RUST_LOG=info\n").is_ok());
//! ```

pub mod command;

pub use aegis_updates_server::config::*;

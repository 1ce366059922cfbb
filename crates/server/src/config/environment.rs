//! Parses `database.environment_file` the way systemd parses an `EnvironmentFile=`.

pub use aegis_updates_host::process::environment_file::{Problem, parse};

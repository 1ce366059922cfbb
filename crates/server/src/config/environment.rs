//! Parses `database.environment_file` the way systemd parses an `EnvironmentFile=`.

pub use aegis_updates_host_managers::environment_file::{Problem, parse};

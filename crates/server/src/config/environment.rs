//! Parses `database.environment_file` the way systemd parses an `EnvironmentFile=`.

pub use aegis_updates_host_managers::{
    EnvironmentFileProblem as Problem, parse_environment_file as parse,
};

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

// Every name is listed, so that a new item in the server does not become part of the stable API.
pub use aegis_updates_server::config::{
    Cluster, Config, DEFAULT_PATH, Database, Listen, Log, LogFormat, Node, Problem, Profile, Raft,
    Timeouts, Tls,
};

/// Validates a parsed configuration. It reports every problem, not only the first.
pub mod check {
    pub use aegis_updates_server::config::check::{Problem, check, host_is_local};
}

/// The `[database]` table: how the daemon reaches, starts and manages the local database.
pub mod database {
    pub use aegis_updates_server::config::database::{
        Adapter, Capacity, Commands, Condition, Counter, Database, Endpoint, Http, Listing,
        Manager, MemberPointers, MinFollowers, RejoinEvidence, RestartGuard, StopSignal, argument,
    };
}

/// Parses `database.environment_file` the way systemd parses an `EnvironmentFile=`.
pub mod environment {
    pub use aegis_updates_server::config::environment::{Problem, parse};
}

/// The annotated example that `config example` prints.
pub mod example {
    pub use aegis_updates_server::config::example::EXAMPLE;
}

/// Reads the configuration file and applies overrides from environment variables.
pub mod load {
    pub use aegis_updates_server::config::load::{Error, load, parse};
}

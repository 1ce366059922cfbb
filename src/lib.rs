//! A rolling updater for quorum databases: a daemon beside every database node, one Raft group of daemons.

#[cfg(feature = "daemon")]
pub mod cli;
#[cfg(feature = "daemon")]
pub mod config;
#[cfg(feature = "daemon")]
pub mod daemon;
pub mod maintenance;

pub mod orchestrator;

pub mod rollback;

pub mod version;

/// Binary management in the first seed's names: the code the agent runs.
pub mod binary {
    pub use aegis_updates_core::plans::origins::Origins;
    // Callers need these to construct the arguments of the functions above.
    pub use aegis_updates_host::binary::Client;
    pub use aegis_updates_host::binary::{
        Limits, Running, apply_binary, backup_current_binary, download_binary, prepare,
        stage_binary, verify_sha256,
    };
}

/// Standalone health checks for an Aegis database. They use the same probe as the agent, but the
/// agent does not call them.
pub mod health {
    pub use aegis_updates_host::health::{HealthCheck, check_node_health, wait_for_healthy};
}

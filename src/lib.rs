//! A rolling updater for quorum databases: a daemon beside every database node, one Raft group of daemons.

// Floors in order, so kept from being sorted. What a user of the library needs is public; the rest only for tests, and
// rustc then names what nobody uses.
#[cfg(not(feature = "testing"))]
// Else `cargo xtask mutants` finds a room twice.
#[cfg_attr(false, mutants::skip)]
mod base;
#[cfg(feature = "testing")]
pub mod base;

#[cfg(not(feature = "testing"))]
mod plans;
#[cfg(feature = "testing")]
pub mod plans;

#[cfg(not(feature = "testing"))]
mod fleet;
#[cfg(feature = "testing")]
pub mod fleet;

#[cfg(not(feature = "testing"))]
mod releases;
#[cfg(feature = "testing")]
pub mod releases;

mod policy;

#[cfg(not(feature = "testing"))]
mod scopes;
#[cfg(feature = "testing")]
pub mod scopes;

#[cfg(not(feature = "testing"))]
mod snapshots;
#[cfg(feature = "testing")]
pub mod snapshots;

#[cfg(not(feature = "testing"))]
mod cache;
#[cfg(feature = "testing")]
pub mod cache;

#[cfg(not(feature = "testing"))]
mod access;
#[cfg(feature = "testing")]
pub mod access;

#[cfg(not(feature = "testing"))]
mod journal;
#[cfg(feature = "testing")]
pub mod journal;

#[cfg(not(feature = "testing"))]
#[cfg_attr(false, mutants::skip)]
mod machine;
#[cfg(feature = "testing")]
pub mod machine;

#[cfg(not(feature = "testing"))]
#[cfg_attr(false, mutants::skip)]
mod decision;
#[cfg(feature = "testing")]
pub mod decision;

#[cfg(not(feature = "testing"))]
#[cfg_attr(false, mutants::skip)]
mod agent;
#[cfg(feature = "testing")]
pub mod agent;

mod migration;

#[cfg(not(feature = "testing"))]
mod control;
#[cfg(feature = "testing")]
pub mod control;

#[cfg(not(feature = "testing"))]
mod api;
#[cfg(feature = "testing")]
pub mod api;

#[cfg(not(feature = "testing"))]
mod metrics;
#[cfg(feature = "testing")]
pub mod metrics;

mod dashboard;

#[cfg(not(feature = "testing"))]
mod http;
#[cfg(feature = "testing")]
pub mod http;

#[cfg(not(feature = "testing"))]
mod client;
#[cfg(feature = "testing")]
pub mod client;

pub mod cli;

pub mod config;

pub mod daemon;

pub mod maintenance;

pub mod orchestrator;

pub mod rollback;

pub mod version;

/// Binary management in the first seed's names: the code the agent runs.
pub mod binary {
    pub use crate::agent::binary::{
        apply_binary, backup_current_binary, download_binary, stage_binary, verify_sha256,
    };

    // Callers need these to construct the arguments of the functions above.
    pub use crate::agent::binary::{Client, Limits, Running, prepare};
    pub use crate::plans::origins::Origins;
}

/// Health verification in the first seed's names: the code the agent runs.
pub mod health {
    pub use crate::agent::health::{HealthCheck, check_node_health, wait_for_healthy};
}

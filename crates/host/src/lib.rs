//! The agent, which carries out a node's update with the other host crates.
//!
//! Each daemon runs an agent that updates the database on its own host. The agent's decisions are
//! made by the pure host state machine (`advance`) in the `node` crate. This crate supplies its
//! inputs and performs the I/O that it asks for:
//!
//! ```text
//! cluster <--ClusterLink--> Driver <--advance--> host state machine
//!                             |
//!                        HostEffects
//!                             |
//!                          Executor --> protection, and the other host crates
//! ```
//!
//! The `Driver` is the agent's main loop. It reads the node's intent from the replicated state, asks the
//! leader for a permit before it drains or restarts the database, and records its progress in the ledger.
//! It performs all local I/O through the `HostEffects` trait, which the `Executor` implements. Nothing here
//! decides which node is updated or depends on how the cluster is reached.
//!
//! | Area | Modules |
//! |---|---|
//! | The main loop, its link to the cluster, and its actions | `agent`, `cluster_link`, `executor` |
//! | A database binary that several nodes on one host run | `shared_binary` |
//! | The built-in process manager | `supervisor` |
//! | Health checks, and readiness for load balancers | `availability` |
//! | The checks and copies that keep the data across a restart | `protection` |
//! | The archives of `node backup` and `node restore`, and those commands' requests to the daemon | `archive` |
//! | For a plan's preview: what a restart would lose, and whether the host would refuse it | `forecast` |
//! | Jobs that need root outside the daemon's sandbox | `helper` |
//! | Conversion of the host's files after an upgrade of aegis-updates | `migration` |
//!
//! See `docs/internals/host-agent.md` for the design.

// Some `pub` items are exported only by the `testing` module below. Without the `testing` feature,
// `unreachable_pub` would report them, so that lint is enabled only with the feature.
#![cfg_attr(feature = "testing", warn(unreachable_pub))]

mod agent;
mod archive;
mod availability;
mod cluster_link;
mod executor;
mod forecast;
mod helper;
mod migration;
mod protection;
mod shared_binary;
mod supervisor;

// The agent's main loop, and its link to the cluster.
pub use self::agent::driver::Driver;
pub use self::agent::ledger_file::{Error as LedgerError, LedgerFile};
pub use self::cluster_link::{ClusterLink, Piece, ProposalError};

// The executor, which carries out the agent's actions.
pub use self::executor::peer_fetch::{OFFSET_PAST_END, serve_piece, tree_parent};
pub use self::executor::{Executor, HookRunner, Hooks, HostPaths, SINGLE_BINARY_RELEASE};
pub use self::shared_binary::{Neighbor, Neighbors, preview_warning as shared_binary_warning};

// Health checks, and the readiness that load balancers see.
pub use self::availability::checks::{CheckFailure, Checks};
pub use self::availability::moved_clients::may_strand_writes;
pub use self::availability::readiness::{
    ReadinessSwitch, State as ReadinessState, serve_agent_check,
};

// The data checks, and the fence that shuts clients out during a restart.
pub use self::forecast::Forecaster;
pub use self::protection::catalog::Catalog;
pub use self::protection::launcher::Helper;
pub use self::protection::preview::DataPreview;
pub use self::protection::rows::compare_all as compare_rows;
pub use self::protection::standby::sources::{has_no_peers, towards as source_towards};
pub use self::protection::{
    Protector, Site, Standby, find_obstacle as find_fence_obstacle, stored_losses,
};

/// The export of the database's secrets before a restart, which would erase them, and their import
/// afterwards.
pub mod secrets {
    pub use crate::protection::secrets::names::describe_lost;
    pub use crate::protection::secrets::stop_export::{
        find_obstacle as find_export_obstacle, is_planned as is_stop_planned, run as export_at_stop,
    };
    pub use crate::protection::secrets::stop_unit::{
        StopUnit, TIME_LIMIT as STOP_TIME_LIMIT, exists as has_stop_unit,
        remove as remove_stop_unit,
    };
    pub use crate::protection::secrets::{remaining_export, unimported_export};
}

/// The work of `node backup` and `node restore` in the command's own process.
pub mod backups {
    pub use crate::archive::destination::Destination;
    pub use crate::archive::format::{Archive, Manifest, Recipient};
    pub use crate::archive::protocol::{Caveats, Connection};
    pub use crate::archive::{Backup, Error};
}

// The conversion of a host's files at the daemon's start.
pub use self::migration::run as migrate_host_files;

// The root helper, which runs one job in its own process.
pub use self::helper::listener::fence_marker;
pub use self::helper::{Job as HelperJob, execute as execute_helper_job, read as read_helper_job};

// The built-in supervisor, for a database without a process manager.
pub use self::supervisor::socket::path as supervisor_socket_path;
pub use self::supervisor::{
    AdapterLoader, BuiltinManager, SettingsLoader, SupervisorSettings, run as run_supervisor,
};

/// What only the tests of other crates use.
#[cfg(feature = "testing")]
pub mod testing {
    pub use crate::agent::effects::HostEffects;
    pub use crate::availability::checks::Check;
    pub use crate::executor::peer_fetch::{FetchTarget, fetch as fetch_from_peer};
    pub use crate::helper::sandbox::probe as probe_sandbox;
    pub use crate::supervisor::log::{open as open_log, rotate as rotate_log, tail as tail_log};
    pub use crate::supervisor::{
        DesiredState, Reply as SupervisorReply, Status as SupervisorStatus, write_allowlist,
    };
}

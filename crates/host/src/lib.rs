//! Everything that acts on a single machine: the database's binary, process, data and HTTP API.
//!
//! Each daemon runs an agent that updates the database on its own host. The agent's decisions are
//! made by the pure host state machine (`advance`) in the `core` crate. This crate supplies its
//! inputs and performs the I/O that it asks for:
//!
//! ```text
//! cluster <--ClusterLink--> Driver <--advance--> host state machine
//!                             |
//!                        HostEffects
//!                             |
//!                          Executor --> binary, process, adapter, protection
//! ```
//!
//! The driver reads the node's intent from the replicated state. It asks the leader for a permit
//! before it drains or restarts the database, and it records its progress in the ledger. Nothing
//! here decides which node is updated or depends on how the cluster is reached.
//!
//! | Area | Modules |
//! |---|---|
//! | Main loop | `agent`, `cluster_link`, `executor` |
//! | Binaries | `binary`, `installation`, `shared_binary`, `trust` |
//! | Processes | `process`, `supervisor` |
//! | Health and traffic | `adapter`, `availability` |
//! | Data | `copies`, `protection`, `forecast`, and the root `helper` |
//! | Utilities | `storage`, `system` |
//!
//! See `docs/internals/host-agent.md` for the design.

pub mod adapter;
pub mod agent;
pub mod availability;
pub mod binary;
pub mod cluster_link;
pub mod copies;
pub mod daemons;
pub mod executor;
pub mod forecast;
pub mod helper;
pub mod installation;
pub mod process;
pub mod protection;
#[cfg(test)]
mod released_files;
pub mod shared_binary;
pub mod storage;
pub mod supervisor;
pub mod system;
pub mod trust;

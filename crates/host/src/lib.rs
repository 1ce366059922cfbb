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
//! The driver reads the node's intent from the replicated state. It asks the leader for a permit
//! before it drains or restarts the database, and it records its progress in the ledger. Nothing
//! here decides which node is updated or depends on how the cluster is reached.
//!
//! | Area | Modules |
//! |---|---|
//! | Main loop | `agent`, `cluster_link`, `executor` |
//! | Binaries | `shared_binary` |
//! | Processes | `supervisor` |
//! | Health and traffic | `availability` |
//! | Data | `protection`, `forecast`, and the root `helper` |
//!
//! See `docs/internals/host-agent.md` for the design.

pub mod agent;
pub mod availability;
pub mod cluster_link;
pub mod executor;
pub mod forecast;
pub mod helper;
pub mod protection;
#[cfg(test)]
mod released_files;
pub mod shared_binary;
pub mod supervisor;

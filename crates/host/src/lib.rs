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
//! The driver reads the node's *intent*, its desired state, from the replicated state. It asks the
//! leader for a *permit*, a short lease, before it drains or restarts the database, and it records
//! its progress in the *ledger*, a durable local file. Nothing here decides which node is updated
//! or depends on how the cluster is reached.
//!
//! | Area | Modules |
//! |---|---|
//! | Main loop | `driver`, `cluster_link`, `effects`, `executor`, `ledger_file`, `lock` |
//! | Binaries | `binary`, `install`, `marker`, `trust` |
//! | Processes | `process`, `supervisor`, `session`, `subprocess` |
//! | Health and traffic | `adapter`, `health`, `checks`, `readiness` |
//! | Data | `copies`, `protection` |
//! | Utilities | `background`, `files`, `json_file`, `mirrored`, `boot_clock` |
//!
//! See `docs/internals/host-agent.md` for the design.

pub mod adapter;
pub mod background;
mod balancers;
pub mod binary;
pub mod checks;
pub mod copies;
pub mod files;
pub mod health;
pub mod install;
pub mod json_file;
pub mod lock;
pub mod marker;
mod mirrored;
pub mod process;
pub mod protection;
pub mod readiness;
pub mod session;
pub mod subprocess;
pub mod supervisor;
pub mod trust;

pub mod boot_clock;
pub mod cluster_link;
pub mod driver;
pub mod effects;
pub mod executor;
pub mod ledger_file;

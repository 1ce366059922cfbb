//! What happens to a node's data when its database restarts. `docs/internals/data-checks.md` states
//! the rules.
//!
//! `decision::decide` is the only place that chooses between starting a binary, restoring data
//! first, and refusing. It is a pure function of typed `facts`. `procedure` gathers those facts and
//! carries out the result through the `host::DataHost` trait, so the daemon and the simulation run
//! the same code.
//!
//! | Module | Content |
//! |---|---|
//! | `reading`, `fingerprint` | What a binary read from some files, and the comparison of two readings |
//! | `task`, `situation`, `facts`, `questions`, `evidence`, `unsaved`, `conversion`, `decision` | The decision before a start |
//! | `other_files` | The files that no model explains |
//! | `carry` | What only the running process holds |
//! | `fence` | Who reaches the database during a restart |
//! | `replication` | Whether the node has missed writes that its peers replicated |
//! | `verification` | The verdict after a start |
//! | `copy`, `expiry` | Copies of the data directory, and when they are deleted |
//! | `records`, `procedure`, `host` | The durable state, the steps, and the I/O that they need |
//! | `unknown`, `reasons`, `status` | What an operator is told |

pub mod carry;
mod conversion;
pub mod copy;
pub mod decision;
mod evidence;
pub mod expiry;
pub mod facts;
pub mod fence;
pub mod fingerprint;
pub mod host;
pub mod other_files;
pub mod procedure;
mod questions;
pub mod reading;
pub mod reasons;
pub mod records;
pub mod replication;
pub mod routine;
pub mod situation;
pub mod status;
pub mod task;
pub mod unknown;
mod unsaved;
mod verification;

pub use crate::plans::data_policy::OTHER_FILES;

//! The agent's main loop, its ledger file, and its interfaces to the cluster and to local I/O.

pub mod cluster_link;
pub mod driver;
pub mod effects;
pub mod ledger_file;
mod monitors;

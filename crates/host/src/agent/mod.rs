//! The agent's main loop, its ledger file, and its interface to local I/O.

pub mod driver;
pub mod effects;
pub mod ledger_file;
mod monitors;

//! The agent's main loop, its ledger file, and its interface to local I/O.

pub(crate) mod driver;
pub(crate) mod effects;
pub(crate) mod ledger_file;
mod monitors;

//! The agent: the part of the daemon that carries out this host's share of an update.
//!
//! - `driver` is the event loop around the pure host state machine, which decides each step.
//! - `effects` is the interface through which the loop performs local I/O, such as stopping the
//!   database.
//! - `ledger_file` stores the host's progress, so that an update resumes after a crash.
//! - `monitors` are the periodic tasks that run beside the loop.

pub(crate) mod driver;
pub(crate) mod effects;
pub(crate) mod ledger_file;
mod monitors;

//! Checks on what clients observe in a chaos round, one per file. The rules that all suites share
//! are in the testbed's `rules` module.

pub mod oracle;
pub mod order;
pub mod quorum;
pub mod registers;

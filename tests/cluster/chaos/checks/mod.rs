//! Checks on what clients observe in a chaos round, one per file. The rules that all suites share
//! are in the testbed's `rules` module.

pub mod durability;
pub mod linearizability;
pub mod quorum_loss;
pub mod real_time_order;

//! Checks on what was observed in a chaos round, one per file. The checks that all test suites
//! share are in the testbed's `rules` module.

pub mod durability;
pub mod lineage;
pub mod linearizability;
pub mod quorum_loss;
pub mod real_time_order;

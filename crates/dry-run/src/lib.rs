//! The dry run behind `plan preview --simulate`, which predicts how a plan would end if one fault
//! occurred.
//!
//! A run copies the current cluster state and executes the plan in simulated time. It uses the
//! production state machines: `apply` for the log, `decide` for the leader and `advance` for each
//! host. Nothing in the real cluster changes.
//!
//! This is unrelated to the data rehearsal in the host crate's `protection` module, which runs a
//! real binary on a copy of the data.

#![warn(unreachable_pub)]

mod fault;
mod simulation;

pub use self::fault::Fault;
pub use self::simulation::{NODES_MAX, Outcome, simulate};

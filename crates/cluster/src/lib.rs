//! The cluster's logic, as pure functions.
//!
//! - `state_machine::apply` turns each Raft log entry into replicated state, on every member.
//! - `decision::decide` reads that state on the leader, and returns the next command to propose.
//! - `advice` explains their results to operators.
//!
//! Nothing here reads a clock, draws random numbers, performs I/O or iterates over an unordered map.
//! This crate's `clippy.toml` enforces that. Members therefore reach the same state from the same log, and
//! a new leader needs no recovery code.

#![warn(unreachable_pub)]

pub mod advice;
pub mod cache;
pub mod decision;
pub mod journal;
pub mod migration;
pub mod policy;
pub mod restrictions;
pub mod snapshots;
pub mod state_machine;

//! The data model and the decisions of aegis-updates, as pure functions.
//!
//! Four functions drive an update:
//!
//! - `state_machine::apply` turns each Raft log entry into replicated state, on every member.
//! - `decision::decide` reads that state on the leader, and returns the next command to propose.
//! - `host_machine::advance` reads it on each host, and returns what to do on that machine.
//! - `data::decision::decide` chooses whether a host starts a binary, restores data first, or refuses.
//!
//! `advice` explains their results to operators, and `dry_run` runs the first three together to
//! preview a plan. The remaining modules define the values that they work on.
//!
//! Nothing here reads a clock, draws random numbers, performs I/O or iterates over an unordered
//! map, and this crate's `clippy.toml` enforces that. Members therefore reach the same state from
//! the same log, a new leader needs no recovery code, and the simulation can replay any run from
//! its seed.

pub mod access;
pub mod advice;
pub mod automatic_start;
pub mod base;
pub mod cache;
pub mod data;
pub mod decision;
pub mod dry_run;
pub mod edit_phase;
pub mod fleet;
pub mod forecast;
pub mod host_machine;
pub mod host_model;
pub mod journal;
pub mod plans;
pub mod policy;
pub mod released_text;
pub mod releases;
pub mod restart_guard;
pub mod scopes;
pub mod settings;
pub mod shared_binary;
pub mod snapshots;
pub mod state_machine;
pub mod statements;

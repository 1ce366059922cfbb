//! One host's logic, as pure functions.
//!
//! - `host_machine::advance` reads the node's intent, and returns what to do on this machine.
//! - `data` decides whether the host starts a binary, restores data first, or refuses.
//! - `automatic_start`, `edit_phase`, `hang`, `restart_guard` and `shared_binary` each make one smaller decision.
//!
//! Nothing here reads a clock, draws random numbers, performs I/O or iterates over an unordered map.
//! This crate's `clippy.toml` enforces that. The simulation can therefore replay any run from its seed.

#![warn(unreachable_pub)]

pub mod automatic_start;
pub mod data;
pub mod edit_phase;
pub mod hang;
pub mod host_machine;
pub mod host_model;
pub mod restart_guard;
pub mod shared_binary;

//! The decisions that the daemon makes for the database node on its own host, as pure functions. The
//! `host` crate and the simulation supply the facts, and carry out the results.
//!
//! | Module | Decides |
//! |---|---|
//! | `host_machine` | The next action on this host, from what the cluster's leader has asked of the node |
//! | `data` | Whether the host starts a binary, restores data first, or refuses because data would be lost |
//! | `automatic_start` | Which binary the built-in supervisor starts after a crash or a reboot |
//! | `claim` | Whether a backup must give way to a plan |
//! | `edit_phase` | Whether a start gets an operator's edited settings or the previous ones |
//! | `hang` | When the host kills a database that does not respond and ignores its stop signal |
//! | `restart_guard` | Whether a database that crashed as its replicas' primary may start again, or would overwrite their newer data |
//! | `shared_binary` | Which version belongs in a binary file that several nodes share |
//!
//! `host_model` imitates a host's response to each action, for the dry run and the tests.
//!
//! Nothing here reads a clock, draws random numbers, performs I/O or iterates over an unordered map.
//! This crate's `clippy.toml` enforces that. The simulation can therefore replay any run from its seed.

#![warn(unreachable_pub)]

pub mod automatic_start;
pub mod claim;
pub mod data;
pub mod edit_phase;
pub mod hang;
pub mod host_machine;
pub mod host_model;
pub mod restart_guard;
pub mod shared_binary;

//! The data of a simulated database, and the rules of recovery that protect it.
//!
//! - `database` models the files, what each release does to them, and the clients.
//! - `host` gives the product's `data::procedure` its facts and operations, and makes them fail.
//! - `rules` checks R1 to R6 of `docs/internals/invariants.md` against what clients were told.
//! - `config` draws the releases and the circumstances of a run.

pub mod config;
pub mod database;
pub mod host;
pub mod rules;

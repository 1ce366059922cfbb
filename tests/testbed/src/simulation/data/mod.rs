//! The data of a simulated database, and the rules of recovery that protect it.
//!
//! - `database` models the files, what each release does to them, and the clients.
//! - `host` gives the product's `data::procedure` its facts and operations, and makes them fail.
//! - `backup` copies the files of a running database, and damages some of those copies.
//! - `rules` checks R1 to R6 of `docs/internals/invariants.md` against what clients were told.
//! - `quirks` models what makes the counts of a healthy database differ from its files.
//! - `other_files` models the files that no count shows.
//! - `audit` checks R10 to R13: that each refusal, alarm and pass agrees with the model.
//! - `config` draws the releases and the circumstances of a run.

pub mod audit;
pub mod backup;
pub mod config;
pub mod database;
pub mod host;
pub mod listener;
pub mod other_files;
pub mod quirks;
pub mod rules;
mod situations;

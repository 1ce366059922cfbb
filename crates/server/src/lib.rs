//! The aegis-updates daemon.
//!
//! `daemon` reads the `config`, opens the Raft store and starts everything else. `control` connects the pure state
//! machines of the core crate to Raft and to the other members. `http` serves the API on top of it, together with
//! `metrics` and the `dashboard`. `migration` converts data that an earlier release stored.

pub mod config;
pub mod control;
pub mod daemon;
pub mod dashboard;
pub mod http;
pub mod metrics;
pub mod migration;

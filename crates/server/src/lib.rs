//! The aegis-updates daemon, which runs on every database host and performs rolling updates.
//!
//! - `config`: the configuration file.
//! - `daemon`: opens the Raft store and starts everything else.
//! - `control`: connects the `cluster` crate's state machines to Raft and to the other members.
//! - `http`, `metrics` and `dashboard`: the HTTP API, the metrics endpoint and the web page.
//! - `migration`: converts data that an earlier release stored.

pub mod config;
pub mod control;
pub mod daemon;
mod dashboard;
pub mod http;
pub mod metrics;
mod migration;

//! The values that the cluster and its hosts share: IDs, plans, nodes, releases, readings and findings.
//!
//! Nothing here reads a clock, draws random numbers, performs I/O or iterates over an unordered map.
//! This crate's `clippy.toml` enforces that.

#![warn(unreachable_pub)]

pub mod access;
pub mod base;
pub mod data;
pub mod fleet;
pub mod forecast;
pub mod plans;
pub mod releases;
pub mod scopes;
pub mod settings;
pub mod statements;

//! The deterministic simulation: a whole cluster of pure state machines, driven from a seed.
//!
//! `world` holds the members, hosts and clients, `faults` disturbs them, and `oracle` checks every
//! log entry against the `invariants`. `config` and `random` derive a run from its seed. `trace`,
//! `coverage` and `situations` record what it did. The `simulation`, `fuzz` and `cluster` tests
//! share this module.

pub mod config;
pub mod coverage;
pub mod faults;
pub mod invariants;
pub mod oracle;
pub mod random;
pub mod situations;
pub mod trace;
pub mod world;

/// Reads a number from an environment variable. Returns `default` if it is unset or not a number.
pub fn number(variable: &str, default: u64) -> u64 {
    std::env::var(variable)
        .ok()
        .and_then(|text| text.parse().ok())
        .unwrap_or(default)
}

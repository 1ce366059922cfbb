//! The deterministic simulation. It runs a whole cluster of the product's state machines in virtual
//! time, without I/O, and derives every random choice from a seed.
//!
//! - `world` models the members, hosts and clients.
//! - `data` gives the databases records, and checks that recovery keeps them.
//! - `faults` injects crashes, partitions and other faults.
//! - `oracle` checks every log entry against the `invariants`.
//! - `config` and `random` derive a run from its seed.
//! - `trace`, `coverage` and `situations` record what the run did.
//!
//! The `simulation`, `fuzz` and `cluster` tests share this module.

pub mod config;
pub mod coverage;
pub mod data;
pub mod faults;
pub mod invariants;
pub mod oracle;
pub mod random;
pub mod situations;
pub mod trace;
pub mod world;

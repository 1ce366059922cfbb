//! The cluster chaos suite: real members with RocksDB, reconcilers and host drivers, running in one
//! process with model databases and a faulty network.
//!
//! A round (`round`) forms a cluster, runs clients (`clients`) while it injects faults (`faults`),
//! waits for the cluster to settle, and checks the invariants. A seed determines a round's random
//! choices but not its timing, so a failure may not reproduce. The replay suite runs the same
//! modules deterministically, with its own `member` and `platform`.
//!
//! `ROUNDS` sets the number of rounds, `FROM` the first seed, and `AT_ONCE` the concurrency.

pub mod backup;
pub mod bootstrap;
pub mod checked_machine;
pub mod checks;
pub mod clients;
pub mod cluster;
pub mod coverage;
pub mod daemon;
pub mod faults;
pub mod history;
pub mod idempotent_writes;
#[cfg(not(feature = "replay"))]
mod member;
pub mod membership;
pub mod model_effects;
pub mod model_hosts;
pub mod network;
#[cfg(not(feature = "replay"))]
mod platform;
#[cfg(not(feature = "replay"))]
mod real_time;
#[cfg(not(feature = "replay"))]
mod restores;
pub mod round;
pub mod round_config;

#[cfg(feature = "replay")]
use crate::replay::{member, platform};

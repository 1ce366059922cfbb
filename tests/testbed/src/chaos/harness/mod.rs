//! The chaos harness: real members with RocksDB, reconcilers and host drivers, running in one
//! process with model databases and a faulty network.
//!
//! A round (`round`) forms a cluster, runs clients (`clients`) while it injects faults (`faults`),
//! waits for the cluster to settle, and checks the invariants. A seed determines a round's random
//! choices but not its timing, so a failure may not reproduce. The replay suite runs the same
//! modules deterministically, with its own `member` and `platform`.

pub mod backup;
pub mod bootstrap;
pub mod checked_machine;
pub mod checks;
pub mod clients;
pub mod cluster;
pub mod coverage;
pub mod daemon;
pub mod faults;
pub mod helpers;
pub mod history;
#[cfg(not(feature = "replay"))]
mod http_api;
pub mod idempotent_writes;
#[cfg(not(feature = "replay"))]
pub mod member;
pub mod membership;
pub mod model_effects;
pub mod model_hosts;
pub mod network;
#[cfg(not(feature = "replay"))]
pub mod platform;
#[cfg(feature = "replay")]
pub mod replay;
pub mod round;
pub mod round_config;

#[cfg(feature = "replay")]
use self::replay::{member, platform};

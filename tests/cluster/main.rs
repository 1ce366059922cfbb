//! Cluster tests that run several members in one process.
//!
//! The members use the real state machine, openraft, RocksDB and mutual TLS on loopback, over a
//! network that tests can partition. Only `chaos`, which injects random faults, also runs rolling
//! updates, on model hosts and databases.
//!
//! The `replay` feature builds only the chaos rounds, and runs them deterministically on a simulated
//! network, disk and clock.

#[cfg(not(feature = "replay"))]
mod ca_replacement;
#[cfg(not(feature = "replay"))]
mod chaos;
#[cfg(not(feature = "replay"))]
mod clock_skew;
#[cfg(not(feature = "replay"))]
mod measure;
#[cfg(not(feature = "replay"))]
mod membership;
#[cfg(not(feature = "replay"))]
mod outages;
#[cfg(not(feature = "replay"))]
mod partition;
#[cfg(not(feature = "replay"))]
mod support;

#[cfg(feature = "replay")]
mod replay;

//! Cluster tests that run several members in one process.
//!
//! The members use the real state machine, openraft, RocksDB and mutual TLS on loopback, over a
//! network that tests can partition. Only `chaos` also runs agents, with model hosts and databases.

#[cfg(not(feature = "replay"))]
mod ca_replacement;
mod chaos;
#[cfg(not(feature = "replay"))]
mod clock_skew;
mod helpers;
#[cfg(not(feature = "replay"))]
mod measure;
#[cfg(not(feature = "replay"))]
mod membership;
#[cfg(not(feature = "replay"))]
mod partition;
#[cfg(not(feature = "replay"))]
mod support;

#[cfg(feature = "replay")]
mod replay;
#[cfg(feature = "replay")]
use self::replay::support;

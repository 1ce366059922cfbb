//! Cluster tests that run several members in one process.
//!
//! The members use the real state machine, openraft, RocksDB and mutual TLS on loopback, over a
//! network that tests can partition. Only `chaos` also runs agents, with model hosts and databases.

mod authority;
mod calls;
mod chaos;
mod clocks;
mod forming;
mod measure;
mod outage;
mod support;

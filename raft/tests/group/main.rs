//! Integration tests for the crate's public API, with real openraft, RocksDB, TLS and processes.
//! They share one binary, because linking RocksDB is slow.

#[path = "../../../tests/testbed/src/support/paced_clock.rs"]
mod paced_clock;
mod support;

mod append_times;
mod ca_rotation;
mod cluster;
mod crash;
mod diverged;
mod elections;
mod failover;
mod network;
mod restored;
mod store;

//! Integration tests for the crate's public API, with real openraft, RocksDB, TLS and processes.
//! They share one binary, because linking RocksDB is slow.

mod support;

mod authority;
mod cluster;
mod crash;
mod departed;
mod elections;
mod network;
mod restored;
mod store;

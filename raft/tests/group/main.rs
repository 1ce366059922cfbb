//! The crate from outside: real openraft, RocksDB, TLS and processes. One binary, because each costs a
//! link against RocksDB.

mod support;

mod authority;
mod cluster;
mod crash;
mod departed;
mod elections;
mod network;
mod restored;
mod store;

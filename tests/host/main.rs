//! Tests the host agent with real files and processes. The database is the reference node, a small
//! test server that imitates `aegis-server`.
//!
//! No cluster runs here. The tests supply the decisions that a cluster would make.

mod adapter;
mod certified;
mod daemon;
mod download;
mod driver;
mod executor;
mod interop;
mod kept;
mod keys;
mod log;
mod managers;
mod offered;
mod origins;
mod provenance;
mod reference_node;
mod stage;
mod supervised;
mod swap;
mod threats;
mod trust;
mod world;

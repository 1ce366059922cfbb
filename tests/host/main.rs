//! The host's part with real files, real processes and the reference node as the database.
//! No cluster here: what would be decided by one is an argument.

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

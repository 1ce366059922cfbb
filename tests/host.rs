//! Tests the host agent with real files and processes. The database is the reference node, a small
//! test server that imitates `aegis-server`.
//!
//! No cluster runs here. The tests supply the decisions that a cluster would make.

mod support;

#[path = "host/adapter.rs"]
mod adapter;
#[path = "host/certified.rs"]
mod certified;
#[path = "host/daemon.rs"]
mod daemon;
#[path = "host/download.rs"]
mod download;
#[path = "host/driver.rs"]
mod driver;
#[path = "host/executor.rs"]
mod executor;
#[path = "host/interop.rs"]
mod interop;
#[path = "host/kept.rs"]
mod kept;
#[path = "host/keys.rs"]
mod keys;
#[path = "host/log.rs"]
mod log;
#[path = "host/managers.rs"]
mod managers;
#[path = "host/offered.rs"]
mod offered;
#[path = "host/origins.rs"]
mod origins;
#[path = "host/provenance.rs"]
mod provenance;
#[path = "host/stage.rs"]
mod stage;
#[path = "host/supervised.rs"]
mod supervised;
#[path = "host/swap.rs"]
mod swap;
#[path = "host/threats.rs"]
mod threats;
#[path = "host/trust.rs"]
mod trust;
#[path = "host/world.rs"]
mod world;

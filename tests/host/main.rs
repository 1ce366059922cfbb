//! Tests the host agent with real files and processes. The database is the reference node, a small
//! test server that imitates `aegis-server`.
//!
//! No cluster runs here. The tests supply the decisions that a cluster would make.

mod adapter;
mod build_certificates;
mod builtin_supervisor;
mod check_credentials;
mod copies;
mod download;
mod driver;
mod executor;
mod fake_cluster;
mod host_changes;
mod interop;
mod managers;
mod model_contract;
mod origins;
mod other_users;
mod parsers;
mod pm2_stops;
mod probe_commands;
mod provenance;
mod reference_node;
mod release_formats;
mod release_offers;
mod replicated;
mod repository_lifetime;
mod signing_keys;
mod staging;
mod standby;
mod supervisor_recovery;
mod swap;
mod test_host;
mod threats;
mod tls;

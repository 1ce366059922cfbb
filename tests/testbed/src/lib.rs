//! Test infrastructure that runs real daemons and databases on one machine and checks them from
//! outside. The demo (`cargo xtask demo`), the integration tests and the examples use it. The
//! product does not depend on it.
//!
//! - `cluster` starts three daemons with their databases, and serves `releases` to them.
//! - `load` sends client traffic through `balancer` or `haproxy`. Afterwards `read_back` verifies
//!   every acknowledged write.
//! - `observer` records database processes and their health, using only `/proc` and the databases'
//!   own responses.
//! - `scenarios` defines the demo's updates and `driver` runs them. `rules` checks the results,
//!   and `summary` or `report` prints them.
//! - `trace` stores everything that was observed in a run, and `rules` checks the invariants on it.
//! - `chaos` runs members in one process and injects faults. Other crates can use it.
//! - `support`, `stage`, `simulation` and `in_process` are harnesses that the test suites share.
//!
//! The checks on real daemons do not trust the daemons' own reports. The balancer, the observer and
//! the report request nothing from a daemon except `/ready`. Events from the journal reach the
//! report as plain data. The driver uses only what an operator has: processes, the CLI and the
//! public API.

#![cfg(feature = "simulation")]
#![allow(
    clippy::new_without_default,
    clippy::len_without_is_empty,
    reason = "test harnesses, not a public API"
)]

// These modules also build without RocksDB, so they must not use the ones below.
pub mod rules;
pub mod simulation;
pub mod trace;
pub mod trace_queries;
pub mod variables;

#[cfg(feature = "testing")]
pub mod api;
#[cfg(feature = "testing")]
pub mod arguments;
#[cfg(feature = "testing")]
pub mod backend;
#[cfg(feature = "testing")]
pub mod balancer;
#[cfg(feature = "testing")]
pub mod chaos;
#[cfg(feature = "testing")]
pub mod check_trace;
#[cfg(feature = "testing")]
pub mod clock;
#[cfg(feature = "testing")]
pub mod cluster;
#[cfg(feature = "testing")]
pub mod console;
#[cfg(feature = "testing")]
pub mod driver;
#[cfg(feature = "testing")]
pub mod error;
#[cfg(feature = "testing")]
pub mod etcd;
#[cfg(feature = "testing")]
pub mod final_state;
#[cfg(feature = "testing")]
pub mod haproxy;
#[cfg(feature = "testing")]
pub mod http_client;
// These harnesses bind real sockets, which a member cannot use under `replay`.
#[cfg(all(feature = "testing", not(feature = "replay")))]
pub mod in_process;
#[cfg(feature = "testing")]
pub mod install_watcher;
#[cfg(feature = "testing")]
pub mod journal;
#[cfg(feature = "testing")]
pub mod load;
#[cfg(feature = "testing")]
pub mod load_balancer;
#[cfg(feature = "testing")]
pub mod node_updates;
#[cfg(feature = "testing")]
pub mod observations;
#[cfg(feature = "testing")]
pub mod observer;
#[cfg(feature = "testing")]
pub mod plan_requests;
#[cfg(feature = "testing")]
pub mod ports;
#[cfg(feature = "testing")]
pub mod process;
#[cfg(feature = "testing")]
pub mod read_back;
#[cfg(feature = "testing")]
pub mod releases;
#[cfg(feature = "testing")]
pub mod report;
#[cfg(feature = "testing")]
pub mod sampler;
#[cfg(feature = "testing")]
pub mod scenario_result;
#[cfg(feature = "testing")]
pub mod scenario_run;
#[cfg(feature = "testing")]
pub mod scenarios;
#[cfg(feature = "testing")]
pub mod secrets;
#[cfg(feature = "testing")]
pub mod stage;
#[cfg(feature = "testing")]
pub mod summary;
#[cfg(feature = "testing")]
pub mod support;
#[cfg(feature = "testing")]
pub mod tally;
#[cfg(feature = "testing")]
pub mod timings;
#[cfg(feature = "testing")]
pub mod trace_builder;
#[cfg(feature = "testing")]
pub mod trace_file;
#[cfg(feature = "testing")]
pub mod wait;

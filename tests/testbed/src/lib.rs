//! Test infrastructure that runs real daemons and databases on one machine and checks them from
//! outside. The demo (`cargo xtask demo`), the integration tests and the examples use it. The
//! product does not depend on it.
//!
//! - `cluster` starts three daemons with their databases, and serves `releases` to them.
//! - `load` sends client traffic through `balancer` or `haproxy`. Afterwards `read_back` verifies
//!   every acknowledged write.
//! - `observer` records database processes and their health, using only `/proc` and the databases'
//!   own responses.
//! - `scenarios` defines the demo's updates and `driver` runs them. `verdict` checks the results
//!   and `report` prints them.
//! - `trace` stores everything that was observed in a run, and `rules` checks the invariants on it.
//! - `support`, `stage`, `simulation` and `in_process` are harnesses that the test suites share.
//!
//! The checks on real daemons do not trust the daemons' own reports. The balancer, the observer and
//! the report request nothing from a daemon except `/ready`. Events from the journal (the cluster's
//! audit log) reach the report as plain data. The driver uses only what an operator has: processes,
//! the CLI and the public API.

#![cfg(feature = "testing")]
#![allow(
    clippy::new_without_default,
    clippy::len_without_is_empty,
    reason = "test harnesses, not a public API"
)]

pub mod clock;
pub mod http_client;
// These harnesses bind real sockets, which a member cannot use under `replay`.
#[cfg(not(feature = "replay"))]
pub mod in_process;
pub mod simulation;
pub mod stage;
pub mod support;

pub mod backend;
pub mod balancer;
pub mod load_balancer;

pub mod load;
pub mod read_back;

pub mod observations;
pub mod process;

pub mod observer;

pub mod node_updates;

pub mod scenario_result;
pub mod verdict;

pub mod report;

pub mod error;
pub mod wait;

pub mod etcd;
pub mod ports;
pub mod releases;
pub mod timings;

pub mod api;
pub mod journal;
pub mod plan_requests;

pub mod trace;

pub mod install_watcher;
pub mod rules;
pub mod sampler;
pub mod trace_builder;
pub mod trace_file;
pub mod trace_queries;

pub mod check_trace;

pub mod cluster;

pub mod final_state;
pub mod secrets;

pub mod haproxy;

pub mod console;

pub mod scenario_run;
pub mod scenarios;

pub mod arguments;
pub mod driver;

#[cfg(test)]
mod verdict_tests;

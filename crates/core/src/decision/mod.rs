//! The leader's decision logic: what to do next, and why a plan is waiting.
//!
//! Every function here is pure. Its inputs are the replicated `State` and the `ClusterView`, which
//! holds the leader's health samples and Raft status. The leader's loop (`control::reconciler` in
//! the server crate) carries out the result, so the same logic also runs in simulations and dry
//! runs.
//!
//! There are three main entry points:
//!
//! - `decide::decide` chooses the next command to propose. Start reading there.
//! - `permit::check_permit` repeats the safety checks when a host asks to start a disruptive step.
//! - `attention::explain` lists what the cluster is waiting for and what needs an operator.

pub mod attention;
pub mod automatic;
pub mod ca_rotation;
pub(crate) mod data_advice;
pub mod decide;
mod degraded;
mod disk_faults;
pub(crate) mod down_hosts;
pub mod forecast;
pub mod gates;
mod group_problems;
mod group_quorum;
pub mod handoff;
pub mod handover;
pub(crate) mod housekeeping;
mod missing_data;
pub(crate) mod mixed_versions;
mod no_return;
pub mod order;
mod outage;
pub(crate) mod paused;
pub mod permit;
pub mod quorum;
mod recovery;
mod replaced_binaries;
mod replication;
pub mod restores;
pub mod rollback;
pub mod rollout;
pub mod wait;
pub mod wait_reasons;

#[cfg(test)]
mod tests;

//! The leader's decision logic: what to do next, and why a plan is waiting.
//!
//! Every function here is pure. Its inputs are the replicated `State` and the `ClusterView`, which
//! holds the leader's health samples and Raft status. The leader's loop (`control::reconciler` in
//! the server crate) carries out the result, so the same logic also runs in simulations and dry
//! runs.
//!
//! There are two main entry points:
//!
//! - `decide::decide` chooses the next command to propose. Start reading there.
//! - `permit::check_permit` repeats the safety checks when a host asks to start a disruptive step.
//!
//! `advice` describes the results to operators. No decision depends on it.

pub mod automatic;
pub(crate) mod ca_rotation;
pub(crate) mod clock;
pub mod decide;
mod down_hosts;
pub mod gates;
pub(crate) mod group_problems;
pub(crate) mod group_quorum;
pub mod handoff;
pub mod handover;
pub(crate) mod housekeeping;
mod missing_data;
mod no_return;
pub mod order;
pub mod permit;
pub(crate) mod quorum;
mod recovery;
mod replication;
pub(crate) mod rollback;
pub(crate) mod rollout;
pub mod trouble;
pub mod window;

#[cfg(test)]
mod tests;

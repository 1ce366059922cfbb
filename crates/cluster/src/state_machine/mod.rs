//! The replicated state machine: the cluster state, the commands that change it, and `apply`.
//!
//! Every member applies the same committed Raft entries in the same order, and must reach the same
//! state and journal. Code in this module is therefore deterministic: it reads no clock, disk,
//! socket or random source. Time and health samples arrive inside the entries. It also never
//! panics, because an entry that caused a panic would crash every member, and again after each
//! restart.
//!
//! Start with `apply`, which shows the path of one entry. `state` defines the data, `commands` has
//! one file per command, and `settle` derives the consequences of a command, such as ending a plan.
//!
//! Two mechanisms limit how many databases a plan takes down. A grant gives a node a slot, which is
//! one unit of the `max_unavailable` budget; `gates` holds the safety checks for it. A permit is a
//! short lease that the host needs before each disruptive step; `permits` holds the checks for
//! that.
//!
//! See `docs/internals/cluster-state.md`, `docs/internals/slots-and-permits.md` and
//! `docs/internals/invariants.md`.

pub mod apply;
pub mod approvals;
pub(crate) mod attempts;
pub mod breaking_changes;
pub mod commands;
pub(crate) mod data_checks;
pub(crate) mod gates;
pub mod hold_gates;
pub(crate) mod idempotency;
#[cfg(any(test, feature = "testing"))]
pub mod invariants;
pub mod managed_state;
pub(crate) mod new_node;
pub mod no_return;
pub(crate) mod permits;
pub mod persistence;
pub(crate) mod plan_expiry;
pub mod plan_losses;
mod plan_row;
pub mod plan_start;
pub mod preconditions;
pub mod quarantine;
pub(crate) mod quorum_loss;
pub mod refusal;
pub(crate) mod removed_nodes;
pub mod restart;
pub(crate) mod reviews;
pub mod rollback_preference;
pub mod scope_status;
pub(crate) mod settle;
pub mod snapshots;
pub mod state;
pub(crate) mod statements;
pub mod submission;
pub mod table;
#[cfg(any(test, feature = "testing"))]
pub mod test_log;
pub mod transitions;
pub mod validation;
pub mod wall_clock;

#[cfg(test)]
pub(crate) mod tests;

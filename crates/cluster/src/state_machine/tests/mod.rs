//! Unit tests of the replicated state machine.
//!
//! Each test starts from a healthy cluster, changes one condition and checks the effect of
//! individual log entries. `test_log::TestCluster` forms the cluster and advances a plan to the
//! test's starting point. Long sequences of entries are covered by the simulation in
//! `tests/simulation`.

mod approvals;
mod canary;
mod data_loss;
mod distribution;
mod drain;
mod drifted_nodes;
mod edits;
mod hard_fork;
mod holds;
mod lost_data;
mod reviews;
mod rollback_retry;

mod admins;
mod alarm_pause;

mod grants;

mod permits;
#[cfg(test)]
mod preconditions;

mod quarantine;
mod rollback_preference;

mod reports;

mod plan_validation;
mod restart;
mod restrictions;

mod snapshot_approvals;
mod snapshots;

mod scope_status;

mod plan_commands;

#[cfg(test)]
mod large_cluster;
mod leader;

mod members;
mod rejoin;

mod ca_rotation;

mod entries;
mod findings;

mod journal_text;

mod wall_clock;
mod window;

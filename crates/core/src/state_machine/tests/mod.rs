//! Unit tests of the replicated state machine.
//!
//! Each test starts from a healthy cluster, changes one condition and checks the effect of
//! individual log entries. `harness` forms the cluster and advances a plan to the test's starting
//! point. Long sequences of entries are covered by the simulation in `tests/simulation`.

mod approvals;
mod canary;
mod data;
mod drain;
mod edits;
mod hard_fork;
mod holds;

mod admins;

mod grants;

mod permits;
#[cfg(test)]
mod preconditions;

mod preference;
mod quarantine;

mod reports;

mod requests;
mod restart;

mod snapshots;

mod standing;

mod steering;

#[cfg(test)]
mod large;
mod leader;

mod members;

mod authority;

mod entries;

mod told;

mod window;

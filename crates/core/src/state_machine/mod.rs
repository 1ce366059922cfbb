//! The replicated machine: the closed list of commands, the state, and `apply`. Total and deterministic:
//! no clock, disk, socket or random source is read, and nothing here panics.

pub mod apply;
pub mod approvals;
#[cfg(any(test, feature = "testing"))]
pub mod check;
pub mod commands;
pub mod data_checks;
pub mod edges;
pub mod gates;
pub mod held;
pub mod image;
pub mod new_node;
pub mod no_return;
pub mod pending;
pub mod permits;
mod plan_row;
pub mod preconditions;
pub mod preference;
pub mod quarantine;
pub mod quorum_loss;
pub mod records;
pub mod refusal;
pub mod request;
pub mod requests;
pub mod restart;
pub mod settle;
pub mod snapshots;
pub mod standing;
pub mod starting;
pub mod state;
pub mod stored_text;
pub mod submission;
pub mod table;
#[cfg(any(test, feature = "testing"))]
pub mod test_log;

#[cfg(test)]
pub(crate) mod tests;

//! The data types of a plan, which is one rolling operation on a set of nodes: an update, a
//! restart, a drain or a rollback.
//!
//! An operator's request is a `spec::Spec`, which includes a `strategy::Strategy`. The cluster
//! stores it as a `plan::Plan` with one `progress::Progress` per node. Both are state machines that
//! reject invalid transitions. The other modules define the remaining parts of a plan, such as its
//! safety checks, update window and approvals.
//!
//! This module does not depend on the Raft log, on nodes' desired state or on a clock.
//! `state_machine` applies the transitions, and `decision` chooses the next one.

pub mod approval;
pub mod balancer_waits;
pub mod cost;
pub mod data_policy;
pub mod deadlines;
pub mod edit;
pub mod estimate;
pub mod findings;
pub mod gates;
pub mod hold;
pub mod max_unavailable;
pub mod origins;
pub mod outlook;
pub mod plan;
pub mod progress;
pub mod review;
pub mod source;
pub mod spec;
pub mod statement_watch;
pub(crate) mod status;
pub mod strategy;
pub mod version;
pub mod window;

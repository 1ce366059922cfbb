//! The journal, which is the cluster's audit log.
//!
//! Applying a Raft entry produces a `fact` for each change. Each fact is stored in a `record`, and
//! the records form a hash chain, so that tampering can be detected. `family` groups facts for
//! filtering, and `messages` helps to describe them to operators.

pub mod fact;
pub mod family;
pub mod messages;
pub mod node_trouble;
pub mod record;

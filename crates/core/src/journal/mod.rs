//! The journal, the cluster's audit log: what each applied Raft entry changed, as facts in a hash chain, each with
//! the words that tell it to people.

pub mod fact;
pub mod family;
pub mod record;
pub mod words;

//! Plans: what an operator asked for, the plan's status machine, each node's progress, the gates' names, releases' versions.
//! Nothing here knows nodes' intents, the log or time's source.

pub mod approval;
pub mod at_once;
pub mod cost;
pub mod data_policy;
pub mod deadlines;
pub mod edit;
pub mod gates;
pub mod hold;
pub mod origins;
pub mod plan;
pub mod progress;
pub mod source;
pub mod spec;
pub mod status;
pub mod strategy;
pub mod version;
pub mod window;

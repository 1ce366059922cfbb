//! Groups of flags that several commands share.

pub mod data_policy;
pub(crate) mod node_name;
pub(crate) mod node_selector;
pub mod strategy;

//! Groups of flags that several commands share.

pub(crate) mod data_policy;
pub(crate) mod node_name;
pub(crate) mod node_selector;
pub(crate) mod strategy;

//! Groups of flags that several commands share.

pub mod chosen;
pub mod data_policy;
pub mod strategy;

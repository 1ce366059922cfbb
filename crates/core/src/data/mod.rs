//! What happens to a node's data when its database restarts.

pub mod copy;
pub mod status;

//! Describes where the database is installed, which cluster manages it and whether it may start.

pub mod install;
pub mod marker;
pub mod private_link;
pub mod start_lock;

//! Describes where the database is installed, which cluster manages it and whether it may start.

pub(crate) mod install;
pub mod marker;
pub(crate) mod private_link;
pub(crate) mod start_lock;

//! Describes where the database is installed and which cluster manages it.

pub mod install;
pub mod marker;

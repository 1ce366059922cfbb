//! Backs up the installed binary and replaces it atomically.

pub mod apply;
pub mod attributes;
pub mod backup;
pub mod private_copy;
pub mod running;
#[cfg(test)]
mod start_lock_tests;

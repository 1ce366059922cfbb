//! Backs up the installed binary and replaces it atomically.

pub(crate) mod apply;
pub(crate) mod attributes;
pub(crate) mod backup;
pub(crate) mod private_copy;
pub(crate) mod running;
#[cfg(test)]
mod start_lock_tests;

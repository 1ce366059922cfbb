//! Backs up the installed binary and replaces it atomically.

pub mod apply;
pub(crate) mod attributes;
pub mod backup;
pub mod copy;
pub mod running;

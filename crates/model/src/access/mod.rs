//! The data types for authentication and authorization.
//!
//! Every log entry is attributed to a `principal`, which has a role. API clients authenticate with
//! a `token`, and the cluster stores only a hash of its `secret`. Approvers can jointly replace an
//! administrator (`replacement`).

pub mod principal;
pub mod replacement;
pub mod secret;
pub mod token;

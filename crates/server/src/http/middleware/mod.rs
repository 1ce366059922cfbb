//! Checks that run before a handler: authentication, rate limits and the `Host` header.

pub mod auth;
pub mod limiter;
pub mod names;
pub mod person;

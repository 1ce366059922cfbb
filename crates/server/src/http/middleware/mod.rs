//! Checks that run before a handler: authentication, rate limits and the `Host` header.

pub mod allowed_hosts;
pub mod auth;
pub mod freshness;
pub mod limiter;
pub(crate) mod peer_login;

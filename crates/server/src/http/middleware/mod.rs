//! Checks that run before a handler: authentication, rate limits and the `Host` header.

pub(crate) mod allowed_hosts;
pub(crate) mod auth;
pub(crate) mod freshness;
pub(crate) mod limiter;
pub(crate) mod peer_login;

//! The HTTP API server.
//!
//! Each resource has one file in `routes`, which declares its routes with the `routes!` macro next
//! to their handlers. `router` collects the routes, and `openapi` generates the OpenAPI document
//! from the same table. Request and response types are in the `aegis_updates_api` crate.
//!
//! `transport::listen` accepts a request. `router` then authenticates it, applies the rate limit,
//! checks the caller's role, and passes it to the handler as a `Call`. A handler returns a response
//! type or an `error::Problem`. A write carries its reason in the `X-Reason` header, and the key
//! that makes retries safe in `Idempotency-Key`.
//!
//! This layer knows nothing about Raft. It reads the cluster state and submits commands through
//! `control::service::Service`.

pub(crate) mod middleware;
pub(crate) mod openapi;
pub(crate) mod router;
pub(crate) mod routes;
pub(crate) mod state;
pub(crate) mod transport;

pub(crate) mod call;
mod digest_cache;
pub(crate) mod error;
pub(crate) mod error_kind;
mod field_length;
mod list_length;
pub(crate) mod parameters;
pub(crate) mod rejection_status;
pub(crate) mod route;

mod response_cache;

pub(crate) mod probes;

//! The HTTP API server.
//!
//! Each resource has one file, which declares its routes with the `routes!` macro next to their
//! handlers. `router` collects the routes, and `openapi` generates the OpenAPI document from the
//! same table. Request and response types are in `api`.
//!
//! A request is accepted by `listen`. `router` then authenticates it, applies the rate limit,
//! checks the caller's role, and passes it to the handler as a `Call`. A handler returns a response
//! type or an `error::Problem`. A write carries its reason in the `X-Reason` header, and the key
//! that makes retries safe in `Idempotency-Key`.
//!
//! This layer knows nothing about Raft. It reads the cluster state and submits commands through
//! `control::service::Service`.

pub mod api;
pub mod artifacts;
pub mod openapi;
pub mod router;

pub mod auth;
pub mod call;
pub mod epochs;
pub mod error;
pub mod journal;
pub mod kind;
pub mod limiter;
pub mod names;
pub mod parameters;
pub mod random;
pub mod refused;
pub mod releases;
pub mod route;

mod begin;
mod brought;
mod cache;
mod cluster;
mod create;
mod edit;
mod events;
mod executed;
mod export;
mod holds;
mod members;
mod nodes;
mod plans;
mod policies;
mod quarantine;
mod records;
mod scopes;
mod seed;
mod session;
mod shared;
mod snapshots;
pub mod steering;
mod strategy;
mod tokens;

pub mod certificate;
pub mod listen;
mod patience;
mod person;
pub mod probes;

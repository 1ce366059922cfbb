//! The HTTP face: one file per resource, with a row for each route beside its handler; the router collects them,
//! and the document (`openapi`) is made from them. A write's reason travels in the header `X-Reason`, its key for
//! safe retries in `Idempotency-Key`. Nothing here knows Raft; the core is `control::service`.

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

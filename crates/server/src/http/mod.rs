//! The HTTP face: one file per resource, with a row for each route beside its handler; the router collects them,
//! and the document (`openapi`) is made from them. A write's reason travels in the header `X-Reason`, its key for
//! safe retries in `Idempotency-Key`. Nothing here knows Raft; the core is `control::service`.

pub mod api;
pub mod middleware;
pub mod openapi;
pub mod router;
pub mod routes;
pub mod transport;

pub mod call;
pub mod error;
pub mod kind;
pub mod parameters;
pub mod refused;
pub mod route;

mod shared;

pub mod probes;

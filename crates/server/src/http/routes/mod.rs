//! The request handlers, one module per resource, and the steps that several of them share.
//!
//! No route makes a host join or leave, or signs a state snapshot, because those need the host's own
//! key or files.

pub(crate) mod artifacts;
pub(crate) mod cache;
pub(crate) mod cluster;
pub(crate) mod edit;
pub(crate) mod epochs;
pub(crate) mod events;
pub(crate) mod execute_response;
pub(crate) mod export;
pub(crate) mod holds;
pub(crate) mod journal;
pub(crate) mod members;
pub(crate) mod nodes;
pub(crate) mod plan_control;
pub(crate) mod plan_request;
pub(crate) mod plans;
pub(crate) mod policies;
pub(crate) mod quarantine;
pub(crate) mod records;
pub(crate) mod releases;
pub(crate) mod resolve_release;
pub(crate) mod scopes;
pub(crate) mod session;
pub(crate) mod snapshots;
pub(crate) mod start_plan;
pub(crate) mod strategy;
pub(crate) mod tokens;
pub(crate) mod updates;

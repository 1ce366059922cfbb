//! Request and response types of the aegis-updates HTTP API, and a client for it.
//!
//! Each type is defined once. The server builds responses from these types, the client and the CLI
//! parse them, and the OpenAPI document is generated from them. Changing a field therefore changes
//! the wire format for all three. Doc comments on `ToSchema` types are published in the OpenAPI
//! document.
//!
//! There is one module per resource, such as `plans`, `nodes` and `tokens`. Most response types
//! have a constructor that builds them from the replicated cluster state. A successful JSON
//! response is wrapped in `Success`, and every error response is a `problem::Problem`.
//!
//! Many responses have a `stale_ms` field. It is null after a linearizable read. After a local
//! read, which needs no quorum, it reports how stale the member's state may be.
//!
//! The `client` module sends these requests. It fails over between members and retries writes under
//! an idempotency key.

#![warn(unreachable_pub)]

pub mod cache;
pub mod client;
pub mod cluster;
pub mod consent;
pub mod derive_request;
pub mod epochs;
pub mod journal;
pub mod member;
pub mod node_ref;
pub mod nodes;
pub mod outcome;
pub mod plan;
pub mod plans;
pub mod policies;
pub mod preview;
pub mod problem;
pub mod random;
pub mod records;
pub mod releases;
pub mod schema;
pub mod scopes;
pub mod snapshots;
pub mod split;
pub mod summary;
pub mod timestamp;
pub mod tokens;
pub mod upgrades;

use aegis_updates_cluster::state_machine::state::Reply;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The common prefix of the API's routes.
pub const PREFIX: &str = "/api/v1/updates";

/// The envelope of a successful response: `"success": true`, followed by the fields of `T`.
#[derive(Serialize)]
pub struct Success<T> {
    success: bool,
    #[serde(flatten)]
    told: T,
}

impl<T> Success<T> {
    pub const fn new(body: T) -> Self {
        Self {
            success: true,
            told: body,
        }
    }
}

/// An empty request body.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct EmptyBody {}

/// The result of a write that returns no other data.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct WriteOutcome {
    /// False if the request changed nothing.
    pub changed: bool,
}

impl From<Reply> for WriteOutcome {
    fn from(reply: Reply) -> Self {
        let changed = reply != Reply::Unchanged;
        Self { changed }
    }
}

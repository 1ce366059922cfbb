//! Requests and answers of the API, each typed once: the server makes them, the client and the command line
//! read them, and the API's document describes them. A name or shape that changes here changes for all.

pub mod again;
pub mod cache;
pub mod client;
pub mod cluster;
pub mod epochs;
pub mod journal;
pub mod member;
pub mod nodes;
pub mod plan;
pub mod plans;
pub mod policies;
pub mod problem;
pub mod random;
pub mod records;
pub mod releases;
pub mod scopes;
pub mod snapshots;
pub mod summary;
pub mod texts;
pub mod tokens;
pub mod when;

use aegis_updates_core::state_machine::state::Reply;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

pub const PREFIX: &str = "/api/v1/updates";

/// An answer that is a success, as it is sent: `success` stands before its own fields.
#[derive(Serialize)]
pub struct Success<T> {
    success: bool,
    #[serde(flatten)]
    told: T,
}

impl<T> Success<T> {
    pub const fn new(told: T) -> Self {
        Self {
            success: true,
            told,
        }
    }
}

/// An empty request body.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Nothing {}

/// The result of a write that returns no other data.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Done {
    /// False if the request changed nothing.
    pub changed: bool,
}

impl From<Reply> for Done {
    fn from(reply: Reply) -> Self {
        let changed = reply != Reply::Unchanged;
        Self { changed }
    }
}

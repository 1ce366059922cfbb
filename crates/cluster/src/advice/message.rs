//! The words for a text field of the API that holds a code.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The parts of a text field. Null unless the text is a code, which only a plan's `detail` can be.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct MessageParts {
    /// The message in words.
    pub cause: String,
    /// Always empty. Only the route for a node's logs returns the database's output.
    pub log: Vec<String>,
}

impl MessageParts {
    pub const fn new(cause: String) -> Self {
        let log = Vec::new();
        Self { cause, log }
    }
}

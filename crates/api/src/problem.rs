//! The body of every error response.

use std::fmt;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::ToSchema;

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Problem {
    /// Always false.
    pub success: bool,
    /// A human-readable description of the error.
    pub error: String,
    /// A stable error code in snake_case.
    #[schema(pattern = "^[a-z0-9_]+$")]
    pub code: String,
    #[schema(value_type = Object)]
    pub details: Value,
    /// A suggestion for resolving the error.
    pub remedy: String,
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ({})", self.error, self.code)
    }
}

//! The body of every error response.

use std::fmt;

use aegis_updates_cluster::state_machine::refusal::Refusal;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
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

impl From<Refusal> for Problem {
    fn from(refusal: Refusal) -> Self {
        let mut details = json!({});
        // `Refusal` is externally tagged: an object whose only key is the code and whose value
        // holds the fields.
        if let Ok(Value::Object(tagged)) = serde_json::to_value(&refusal)
            && let Some((_, fields)) = tagged.into_iter().next()
        {
            details = fields;
        }
        Self {
            success: false,
            error: refusal.to_string(),
            code: refusal.code().to_owned(),
            details,
            remedy: refusal.remedy(),
        }
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ({})", self.error, self.code)
    }
}

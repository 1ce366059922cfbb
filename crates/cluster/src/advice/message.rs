//! A stored message in the parts that a client displays separately.

use aegis_updates_model::released_text::explain_code;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The parts of a text field. Null unless the text is a code.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct MessageParts {
    /// The message in words.
    pub cause: String,
    /// Always empty. The database's log is only available from `GET /nodes/{name}/log`.
    pub log: Vec<String>,
}

impl MessageParts {
    pub fn of(text: &str) -> Option<Self> {
        let (cause, log) = (explain_code(text), Vec::new());
        (cause != text).then_some(Self { cause, log })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_code_has_parts() {
        assert_eq!(MessageParts::of("n1 failed: exit status 1"), None);
        let pause = MessageParts::of("data_lost (n2)").unwrap();
        assert_eq!(pause.cause, "a loss of data was reported on n2");
    }
}

//! A stored message in the parts that a client displays separately.

use aegis_updates_model::released_text::{explain_code, split_log};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The parts of a text field. Null if the text quotes no log and is not a code, so that it can be
/// shown as it is.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct MessageParts {
    /// The message in words, without the log.
    pub cause: String,
    /// The lines that it quotes from the database's log. Only texts of earlier releases have any.
    pub log: Vec<String>,
}

impl MessageParts {
    pub fn of(text: &str) -> Option<Self> {
        let (cause, log) = split_log(text);
        let cause = explain_code(&cause);
        let log = log.into_iter().map(str::to_owned).collect();
        (cause != text).then_some(Self { cause, log })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_log_or_a_code_has_parts() {
        assert_eq!(MessageParts::of("n1 failed: exit status 1"), None);
        let crash = MessageParts::of("exited; last log lines: «a | b»; gave up").unwrap();
        assert_eq!(crash.cause, "exited; gave up");
        assert_eq!(crash.log, ["a", "b"]);
        let pause = MessageParts::of("data_lost (n2)").unwrap();
        assert_eq!(pause.cause, "a loss of data was reported on n2");
    }
}

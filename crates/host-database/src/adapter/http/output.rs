//! The body of an HTTP response or the output of a command, parsed for conditions.

use aegis_updates_host_os::excerpts;
use aegis_updates_model::base::text::plain_text;
use serde_json::{Map, Value};

use super::condition::text_at;
use crate::adapter::Error;

const QUOTE_MAX_CHARS: usize = 200;
/// Hiding a shorter value, such as the `3` of `ETCDCTL_API=3`, would garble the message.
const SECRET_MIN_LEN: usize = 4;

pub(super) struct Output {
    /// The URL or command, without secrets.
    pub origin: String,
    /// The HTTP status. `None` for a command, which has output only if it succeeded.
    pub status: Option<u16>,
    /// The output as JSON, or else its `key:value` and `key=value` lines as an object.
    pub value: Value,
    text: Value,
    secrets: Vec<String>,
}

impl Output {
    pub(crate) fn new(
        origin: String,
        status: Option<u16>,
        bytes: &[u8],
        secrets: Vec<String>,
    ) -> Self {
        let text = String::from_utf8_lossy(bytes);
        Self {
            origin,
            status,
            value: serde_json::from_str(&text).unwrap_or_else(|_| parse_lines(&text)),
            text: Value::from(text.trim()),
            secrets,
        }
    }

    /// Returns what `pointer` applies to. The empty pointer selects the trimmed text.
    pub(crate) fn document(&self, pointer: &str) -> &Value {
        if pointer.is_empty() {
            &self.text
        } else {
            &self.value
        }
    }

    pub(crate) fn text_at(&self, pointer: &str) -> Result<String, Error> {
        text_at(self.document(pointer), pointer).map_err(|why| self.invalid(why))
    }

    /// Returns the value at `pointer` for use in a message. It is empty if the value is missing.
    pub(crate) fn quote_at(&self, pointer: &str) -> String {
        let text = text_at(self.document(pointer), pointer).unwrap_or_default();
        quote(&text, &self.secrets)
    }

    /// Keeps the output on this host, and returns a pointer to it. It is empty if the output is.
    pub(crate) fn keep(&self) -> String {
        let pointer = excerpts::keep(&self.origin, &self.quote_at(""));
        pointer.unwrap_or_default().to_owned()
    }

    pub(crate) fn invalid(&self, why: impl std::fmt::Display) -> Error {
        Error::InvalidResponse {
            url: self.origin.clone(),
            why: excerpts::refer(format!("{why:#}"), &self.origin, &self.quote_at("")),
        }
    }
}

fn parse_lines(text: &str) -> Value {
    let mut object = Map::new();
    for (key, value) in text.lines().filter_map(|line| line.split_once([':', '='])) {
        object.insert(key.trim().to_owned(), Value::from(value.trim()));
    }
    Value::Object(object)
}

/// Reduces `text` to one short line without control characters or `secrets`.
pub(super) fn quote(text: &str, secrets: &[String]) -> String {
    let mut text = plain_text(text);
    for secret in secrets.iter().filter(|it| it.len() >= SECRET_MIN_LEN) {
        text = text.replace(secret.as_str(), "(hidden)");
    }
    let words = text.split(|c: char| c.is_whitespace() || c.is_control());
    let words: Vec<&str> = words
        .filter(|it| !it.is_empty())
        .take(QUOTE_MAX_CHARS)
        .collect();
    words.join(" ").chars().take(QUOTE_MAX_CHARS).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn output_is_json_or_lines_or_text() {
        for (text, pointer, expected) in [
            (
                r#"{"ID":18341008151439294798}"#,
                "/ID",
                "18341008151439294798",
            ),
            ("# Replication\r\nrole:master\r\n", "/role", "master"),
            ("leader = db:1\n", "/leader", "db:1"),
            (" db:1\n", "", "db:1"),
            ("9.10\n", "", "9.10"),
        ] {
            let output = Output::new(String::new(), None, text.as_bytes(), Vec::new());
            assert_eq!(output.text_at(pointer).unwrap(), expected);
        }
    }

    #[test]
    fn quote_is_one_short_line_without_secrets() {
        assert_eq!(
            quote("a\r\n\x1b[0mb horse\n", &["horse".to_owned()]),
            "a b (hidden)"
        );
        assert_eq!(
            quote(&"é".repeat(999), &[]).chars().count(),
            QUOTE_MAX_CHARS
        );
    }
}

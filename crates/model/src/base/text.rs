//! Macros for types that are serialized as strings, and helpers that format messages.

use anstream::adapter::strip_str;

/// Implements `Serialize` through `Display` and `Deserialize` through `FromStr`. A parse error
/// becomes a deserialization error.
#[macro_export]
macro_rules! serde_as_text {
    ($type:ty) => {
        impl serde::Serialize for $type {
            fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serializer.collect_str(self)
            }
        }

        impl<'de> serde::Deserialize<'de> for $type {
            fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                let text = <String as serde::Deserialize>::deserialize(deserializer)?;
                text.parse().map_err(serde::de::Error::custom)
            }
        }
    };
}

/// Implements the OpenAPI schema of a string type from a pattern, an example and a description.
#[macro_export]
macro_rules! described_as_text {
    ($type:ty, $pattern:literal, $example:literal, $description:literal) => {
        impl utoipa::PartialSchema for $type {
            fn schema() -> utoipa::openapi::RefOr<utoipa::openapi::Schema> {
                utoipa::openapi::schema::ObjectBuilder::new()
                    .schema_type(utoipa::openapi::schema::Type::String)
                    .pattern(Some($pattern))
                    .description(Some($description))
                    .examples([$example])
                    .into()
            }
        }

        impl utoipa::ToSchema for $type {}
    };
}

pub use described_as_text;
pub use serde_as_text;

/// Formats how often something has happened: `once`, `twice` or `3 times`.
pub fn format_times(count: u32) -> String {
    match count {
        1 => "once".to_owned(),
        2 => "twice".to_owned(),
        _ => format!("{count} times"),
    }
}

/// Joins names with commas. A list of more than seven is shortened to the first five and "and N
/// more".
pub fn format_names(names: &[impl std::borrow::Borrow<str>]) -> String {
    match names.split_at_checked(5) {
        Some((first, more)) if more.len() > 2 => {
            format!("{} and {} more", first.join(", "), more.len())
        }
        _ => names.join(", "),
    }
}

/// Removes terminal escape sequences, such as colour codes, and ASCII control characters other than
/// whitespace. Each line is handled separately, so an unterminated sequence hides no later line.
pub fn plain_text(text: &str) -> String {
    let lines = text.split('\n').map(|line| strip_str(line).to_string());
    Vec::from_iter(lines).join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn escape_sequences_are_removed_whole() {
        for (text, expected) in [
            (
                "\x1b[2m12:00\x1b[0m \x1b[33m WARN\x1b[0m [5ms]",
                "12:00  WARN [5ms]",
            ),
            ("a\x1b]0;title\x07b\x1b]8;;url\x1b\\c\x1b(Bd", "abcd"),
            ("a\x1b]cut\nb\x1b[3\ncé\x1b", "a\nb\ncé"),
            ("a\x07\tb\x1bé\r\n", "a\tb\r\n"),
        ] {
            assert_eq!(plain_text(text), expected);
        }
    }
}

//! Macros for types that are serialized as strings, and a helper that formats lists of names.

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

//! Types whose only outside form is text: written by `Display`, read by `FromStr`, described by a pattern.

/// Both directions for one type; what `FromStr` refuses is an error of the format.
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

/// How the API's document describes such a text: its pattern, an example, and what it is.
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

/// Names within a sentence: of many, the first few and how many more.
pub fn few(names: &[impl std::borrow::Borrow<str>]) -> String {
    match names.split_at_checked(5) {
        Some((first, more)) if more.len() > 2 => {
            format!("{} and {} more", first.join(", "), more.len())
        }
        _ => names.join(", "),
    }
}

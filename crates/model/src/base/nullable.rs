//! Tells an omitted field from a null one.

use serde::{Deserialize, Deserializer};

/// Reads null as `Some(None)`. With `#[serde(default)]`, an omitted field is `None`.
pub fn deserialize<'de, T: Deserialize<'de>, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Option<Option<T>>, D::Error> {
    Option::deserialize(deserializer).map(Some)
}

//! A deserializer for the configuration file merged with overrides from environment variables.
//!
//! A variable has no type of its own, so it stays text until the target field asks for another
//! type. For example, `10` is a string for `node.name` and a number for `cluster.max_voters`.

use std::collections::BTreeMap;

use serde::de::value::{MapDeserializer, SeqDeserializer};
use serde::de::{Deserializer, Error as _, IntoDeserializer, Visitor};
use toml::Value;
use toml::de::Error;

/// A configuration value from the file or from a variable, or a table that can mix both.
#[derive(Debug, Clone)]
pub(crate) enum MergedValue {
    File(Value),
    Variable(String),
    Table(BTreeMap<String, MergedValue>),
}

impl From<Value> for MergedValue {
    fn from(value: Value) -> Self {
        match value {
            Value::Table(table) => {
                let keys = table.into_iter();
                Self::Table(keys.map(|(key, value)| (key, value.into())).collect())
            }
            value => Self::File(value),
        }
    }
}

impl MergedValue {
    /// Parses a variable's text as a TOML value, such as `true`, `3` or `["--port", "1"]`.
    fn parse_toml(text: &str) -> Result<Value, Error> {
        let mut table: toml::Table = toml::from_str(&format!("value = {text}"))
            .map_err(|_| Error::custom(format!("`{text}` is not a valid TOML value")))?;
        let value = table.remove("value");
        value.ok_or_else(|| Error::custom("the value is empty"))
    }
}

impl IntoDeserializer<'_, Error> for MergedValue {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}

/// Implements the given `Deserializer` methods by parsing a variable's text as a TOML value.
macro_rules! as_written {
    ($($ask:ident)*) => {
        $(fn $ask<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
            match self {
                Self::File(value) => value.$ask(visitor),
                Self::Variable(text) => Self::parse_toml(&text)?.$ask(visitor),
                table => table.deserialize_any(visitor),
            }
        })*
    };
}

impl<'de> Deserializer<'de> for MergedValue {
    type Error = Error;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self {
            Self::File(Value::Array(list)) => {
                let items = list.into_iter().map(Self::from);
                visitor.visit_seq(SeqDeserializer::new(items))
            }
            Self::File(value) => value.deserialize_any(visitor),
            Self::Variable(text) => visitor.visit_string(text),
            Self::Table(table) => visitor.visit_map(MapDeserializer::new(table.into_iter())),
        }
    }

    as_written! {
        deserialize_bool deserialize_i8 deserialize_i16 deserialize_i32 deserialize_i64 deserialize_u8
        deserialize_u16 deserialize_u32 deserialize_u64 deserialize_f32 deserialize_f64 deserialize_seq
        deserialize_map
    }

    /// Always yields `Some`, because TOML has no null. An option is `None` only if its key is
    /// missing.
    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_some(self)
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _name: &'static str,
        visitor: V,
    ) -> Result<V::Value, Error> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _name: &'static str,
        _fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.deserialize_map(visitor)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        name: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        match self {
            Self::Variable(text) => visitor.visit_enum(text.into_deserializer()),
            Self::File(value) => value.deserialize_enum(name, variants, visitor),
            Self::Table(_) => Err(Error::custom(format!("{name} is not a table"))),
        }
    }

    serde::forward_to_deserialize_any! {
        char str string bytes byte_buf unit unit_struct tuple tuple_struct identifier ignored_any i128 u128
    }
}

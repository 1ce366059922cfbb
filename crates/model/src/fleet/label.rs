//! Node labels, such as `role=replica`, which operators use to select nodes.

use std::fmt;
use std::str::FromStr;

use crate::base::ids::NodeName;
use crate::base::text::{described_as_text, serde_as_text};

/// A key and a value, each with the same syntax as a node name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Label {
    pub key: NodeName,
    pub value: NodeName,
}

serde_as_text!(Label);
described_as_text!(
    Label,
    "^[a-z0-9][a-z0-9-]{0,62}=[a-z0-9][a-z0-9-]{0,62}$",
    "role=replica",
    "A node label in the form `KEY=VALUE`."
);

impl FromStr for Label {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let parse = || {
            let (key, value) = text.split_once('=')?;
            let (key, value) = (key.parse().ok()?, value.parse().ok()?);
            Some(Self { key, value })
        };
        parse().ok_or("a label must be KEY=VALUE using lowercase letters, digits and dashes, such as role=replica")
    }
}

impl fmt::Display for Label {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}={}", self.key, self.value)
    }
}

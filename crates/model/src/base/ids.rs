//! Identifiers of nodes, hooks, scopes, members, plans and state snapshots, and the `Generation`
//! that orders the work assigned to a node. A name is validated once, when it is parsed.

use std::cmp::Ordering;
use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::limits::NAME_LENGTH_MAX;
use super::text::{described_as_text, serde_as_text};

/// The name of a database node and of the Raft member on its host: `[a-z0-9][a-z0-9-]{0,62}`.
/// Labels use this type for their names too.
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct NodeName(Arc<str>);

/// The name of a hook that a host's configuration defines and a plan can run. It has the syntax of
/// a node name.
///
/// This is an alias, so the compiler does not distinguish it from a node name.
pub type HookName = NodeName;

/// The name of a scope. It has the syntax of a node name, and is an alias like [`HookName`].
pub type ScopeName = NodeName;

/// A parse error for a name or an ID. Holds the first 80 characters of the rejected text.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MalformedName(pub String);

/// The ID of a Raft member. The cluster assigns it and never reuses it.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, ToSchema,
)]
#[serde(transparent)]
pub struct MemberId(pub u64);

/// The ID of a plan, such as `p-17`. The state machine assigns it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PlanId(pub u64);

/// The ID of a state snapshot, such as `s-3`. The state machine assigns it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SnapshotId(pub u64);

/// A per-node fencing token that increases with each intent given to the node.
///
/// Generations compare first by the cluster's incarnation, which increases when the cluster is
/// recovered, and then by number.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct Generation {
    pub incarnation: u64,
    pub number: u64,
}

impl NodeName {
    /// Converts `text` to a valid node name: at most 63 lowercase letters, digits and hyphens.
    /// The result is empty if `text` has no ASCII letter or digit.
    pub fn normalize(text: &str) -> String {
        let is_invalid = |character: char| !character.is_ascii_alphanumeric();
        let text = text.to_ascii_lowercase().replace(is_invalid, "-");
        text.trim_matches('-')
            .chars()
            .take(NAME_LENGTH_MAX)
            .collect()
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }
}

/// Orders names by their text. Clones share one allocation, and a join of two tables mostly
/// compares a name with its clone, so pointers are compared first.
impl Ord for NodeName {
    fn cmp(&self, other: &Self) -> Ordering {
        if Arc::ptr_eq(&self.0, &other.0) {
            Ordering::Equal
        } else {
            self.0.cmp(&other.0)
        }
    }
}

impl PartialOrd for NodeName {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl FromStr for NodeName {
    type Err = MalformedName;

    fn from_str(text: &str) -> Result<Self, MalformedName> {
        let is_alphanumeric = |byte: &u8| byte.is_ascii_lowercase() || byte.is_ascii_digit();
        let bytes = text.as_bytes();
        let well_formed = bytes.len() <= NAME_LENGTH_MAX
            && bytes.first().is_some_and(is_alphanumeric)
            && bytes
                .iter()
                .all(|byte| is_alphanumeric(byte) || *byte == b'-');
        if well_formed {
            Ok(Self(text.into()))
        } else {
            Err(MalformedName(text.chars().take(80).collect()))
        }
    }
}

impl Generation {
    pub const fn next(self) -> Self {
        Self {
            incarnation: self.incarnation,
            number: self.number + 1,
        }
    }
}

/// Implements the text form of a numeric ID: a letter, a dash and the number.
macro_rules! numbered {
    ($type:ident, $letter:literal, $pattern:literal, $example:literal, $description:literal) => {
        impl FromStr for $type {
            type Err = MalformedName;

            fn from_str(text: &str) -> Result<Self, MalformedName> {
                let digits = text.strip_prefix(concat!($letter, "-"));
                let digits = digits.filter(|digits| {
                    !digits.is_empty() && digits.bytes().all(|byte| byte.is_ascii_digit())
                });
                let number = digits.and_then(|digits| digits.parse().ok());
                let malformed = || MalformedName(text.chars().take(80).collect());
                number.map(Self).ok_or_else(malformed)
            }
        }

        impl fmt::Display for $type {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, concat!($letter, "-{}"), self.0)
            }
        }

        serde_as_text!($type);
        described_as_text!($type, $pattern, $example, $description);
    };
}

impl fmt::Display for NodeName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl fmt::Debug for NodeName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl fmt::Display for MemberId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

impl fmt::Display for Generation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.incarnation, self.number)
    }
}

impl fmt::Display for MalformedName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "`{}` is not a valid name or ID; a name has only lowercase letters, digits and hyphens, such as `db1`",
            self.0
        )
    }
}

impl std::error::Error for MalformedName {}

serde_as_text!(NodeName);
described_as_text!(
    NodeName,
    "^[a-z0-9][a-z0-9-]{0,62}$",
    "node-1",
    "A node name or a token ID."
);

numbered!(PlanId, "p", "^p-[1-9][0-9]{0,17}$", "p-17", "A plan ID.");
numbered!(
    SnapshotId,
    "s",
    "^s-[1-9][0-9]{0,17}$",
    "s-3",
    "A state snapshot ID."
);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_follow_the_pattern() {
        for good in ["a", "node-1", "9", &"a".repeat(63)] {
            assert!(good.parse::<NodeName>().is_ok(), "{good}");
        }
        for bad in ["", "-a", "A", "a_b", "a/b", "..", &"a".repeat(64), "é"] {
            assert!(bad.parse::<NodeName>().is_err(), "{bad}");
        }
    }

    #[test]
    fn incarnation_outranks_number() {
        let old = Generation {
            incarnation: 1,
            number: 900,
        };
        let new = Generation {
            incarnation: 2,
            number: 1,
        };
        assert!(new > old && old.next() > old);
    }

    #[test]
    fn plan_ids_are_written_with_their_prefix() {
        assert_eq!("p-17".parse(), Ok(PlanId(17)));
        for bad in ["17", "p-", "p--1", "p-+1", "p-99999999999999999999999"] {
            assert!(bad.parse::<PlanId>().is_err(), "{bad}");
        }
    }
}

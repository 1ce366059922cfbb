//! Parses `max_unavailable`, the number of nodes that an update may take down at once. An operator
//! can give a count, a percentage or `auto`, and a plan stores the resulting node count.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::base::quorum_math::majority;
use crate::base::text::{described_as_text, serde_as_text};

/// The number of nodes that may be unavailable at once: a count, a percentage or `auto`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(untagged)]
pub enum AtOnce {
    Nodes(u32),
    Share(Share),
}

/// A limit relative to the size of the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Share {
    Percent(usize),
    /// As many nodes as still leave a majority after one further failure.
    Auto,
}

serde_as_text!(Share);
described_as_text!(
    Share,
    "^(auto|100%|[1-9][0-9]?%)$",
    "25%",
    "A percentage of all nodes in the cluster, or `auto` for as many nodes as leave a majority after one further failure. Both resolve to at least one node."
);

impl AtOnce {
    /// Returns the node count for a cluster of `nodes` nodes.
    pub fn resolve(self, nodes: usize) -> u32 {
        let count = match self {
            Self::Nodes(count) => return count,
            Self::Share(Share::Percent(share)) => nodes.saturating_mul(share) / 100,
            Self::Share(Share::Auto) => nodes.saturating_sub(majority(nodes) + 1),
        };
        u32::try_from(count.max(1)).unwrap_or(u32::MAX)
    }
}

impl FromStr for AtOnce {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text.parse() {
            Ok(count) => Ok(Self::Nodes(count)),
            Err(_) => text.parse().map(Self::Share),
        }
    }
}

impl fmt::Display for Share {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Percent(share) => write!(f, "{share}%"),
            Self::Auto => f.write_str("auto"),
        }
    }
}

impl FromStr for Share {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let parse_percent = || {
            let share = text.strip_suffix('%')?.parse().ok()?;
            (1..=100).contains(&share).then_some(Self::Percent(share))
        };
        match text {
            "auto" => Ok(Self::Auto),
            _ => parse_percent()
                .ok_or("expected a number of nodes, a percentage from 1% to 100%, or `auto`"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentage_and_auto_resolve_to_node_counts() {
        let resolve_text =
            |text: &str, nodes| text.parse::<AtOnce>().map(|limit| limit.resolve(nodes));
        assert_eq!(
            [resolve_text("25%", 3), resolve_text("25%", 40)],
            [Ok(1), Ok(10)]
        );
        assert_eq!(
            [resolve_text("0", 3), resolve_text("7", 3)],
            [Ok(0), Ok(7)],
            "absolute counts are validated when the plan is created"
        );
        let auto = [1, 2, 3, 5, 7, 9].map(|nodes| resolve_text("auto", nodes));
        assert_eq!(auto, [1, 1, 1, 1, 2, 3].map(Ok));
        for invalid in ["0%", "101%", "%", "-1%", "half", ""] {
            assert!(resolve_text(invalid, 3).is_err(), "{invalid}");
        }
    }
}

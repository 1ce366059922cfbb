//! Describes by how many rows a node's SQL tables differ from its peers' after an outage.
//!
//! The peers replicate their SQL writes to the node, and it misses those that they send while it is down.
//! A *gap* is the resulting difference in one table's row count. The host reports the gaps to the
//! operator.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// How many tables a message names.
const NAMED_MAX: usize = 5;

/// The node's rows minus its peers', by table. Missed inserts make it negative, and missed deletes positive.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct TableGaps(pub BTreeMap<String, i64>);

impl TableGaps {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether any table has fewer rows on this node than on its peers.
    pub fn lacks_rows(&self) -> bool {
        self.0.values().any(|rows| *rows < 0)
    }
}

impl fmt::Display for TableGaps {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let describe = |(table, rows): (&String, &i64)| {
            let direction = if *rows < 0 { "fewer" } else { "more" };
            let count = rows.unsigned_abs();
            let noun = if count == 1 { "row" } else { "rows" };
            format!("table {table} has {count} {direction} {noun} than on the peers")
        };
        let mut parts = Vec::from_iter(self.0.iter().take(NAMED_MAX).map(describe));
        if self.0.len() > NAMED_MAX {
            parts.push(format!("{} tables differ in all", self.0.len()));
        }
        f.write_str(&parts.join("; "))
    }
}

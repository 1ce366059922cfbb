//! Compares the row counts of this node's SQL tables with those of its peers.
//!
//! Here, a reading covers all nodes at one time. A table's *gap* is this node's rows minus a peer's, and
//! the table is *level* if it has no gap. A write that is still being replicated also causes a gap, so
//! the caller builds a `Comparison` from one reading, and then counts the differing tables again
//! (`confirm`). A gap is *steady* if every reading found the same one.
//!
//! Aegis never replicates some writes, so a gap alone does not prove a loss. A plan's summary and the
//! `doctor` command report such a gap only as information. A gap is evidence that this node missed writes
//! while it was down only if the table was level before that outage. Row counts do not show a missed
//! `UPDATE` at all.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use aegis_updates_model::data::error::DataError;
use aegis_updates_model::data::table_gaps::TableGaps;
use serde::{Deserialize, Serialize};

/// The number of rows in each table of a running node, or why it could not be counted.
pub type Tables = BTreeMap<String, Result<u64, DataError>>;

type GapsByTable = BTreeMap<String, i64>;
type DifferencesByTable = BTreeMap<String, Difference>;

/// This node's row count minus the peer's, by peer and table, for the tables in which they differ.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RowGaps(BTreeMap<String, GapsByTable>);

/// Why a table is not known to be equal on two nodes. A number is this node's rows minus the peer's.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Difference {
    /// Both nodes have the table, with different numbers of rows.
    Rows(i64),
    /// Only the peer has the table.
    MissingHere(i64),
    /// Only this node has the table.
    MissingThere(i64),
    /// Every reading found a gap, but not the same one. The number is the latest gap.
    Unsettled(i64),
    /// One of the nodes could not count the table.
    Uncounted(DataError),
}

impl Difference {
    fn between(
        local: Option<&Result<u64, DataError>>,
        remote: Option<&Result<u64, DataError>>,
    ) -> Option<Self> {
        let signed = |rows: &u64| rows.cast_signed();
        match (local, remote) {
            (Some(Err(why)), _) | (_, Some(Err(why))) => Some(Self::Uncounted(why.clone())),
            (Some(Ok(here)), Some(Ok(there))) => {
                (here != there).then(|| Self::Rows(signed(here) - signed(there)))
            }
            (Some(Ok(here)), None) => Some(Self::MissingThere(signed(here))),
            (None, Some(Ok(there))) => Some(Self::MissingHere(-signed(there))),
            (None, None) => None,
        }
    }

    /// Returns the gap, unless it kept changing or the table could not be counted.
    const fn gap(&self) -> Option<i64> {
        match self {
            Self::Rows(rows) | Self::MissingHere(rows) | Self::MissingThere(rows) => Some(*rows),
            Self::Unsettled(_) | Self::Uncounted(_) => None,
        }
    }

    const fn is_uncounted(&self) -> bool {
        matches!(self, Self::Uncounted(_))
    }

    /// Combines this difference with the one that the next reading found. A table that could not be
    /// counted stays so, and a gap that has changed becomes `Unsettled`.
    fn followed_by(&self, later: &Self) -> Self {
        match (self, later) {
            (Self::Uncounted(_), _) => self.clone(),
            (_, Self::Rows(rows)) if self != later => Self::Unsettled(*rows),
            _ => later.clone(),
        }
    }
}

/// The differences from each peer, or the reason why its tables could not be compared.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Comparison(BTreeMap<String, Result<DifferencesByTable, DataError>>);

impl Comparison {
    /// Compares the tables of one reading. `known` holds the gaps of an earlier comparison. A gap that is
    /// unchanged since then is left out, so the result has only the new differences.
    pub fn between(
        local: &Result<Tables, DataError>,
        peers: impl IntoIterator<Item = (String, Result<Tables, DataError>)>,
        known: &RowGaps,
    ) -> Self {
        let mut by_peer = BTreeMap::new();
        for (peer, remote) in peers {
            let differences = match (local, remote) {
                (Err(why), _) => Err(why.clone()),
                (_, Err(why)) => Err(why),
                (Ok(local), Ok(remote)) => Ok(new_differences(local, &remote, known.0.get(&peer))),
            };
            by_peer.insert(peer, differences);
        }
        Self(by_peer)
    }

    /// Returns the tables whose difference may be a write in flight, and so needs another reading.
    pub fn tables_to_confirm(&self) -> BTreeSet<String> {
        let mut tables = BTreeSet::new();
        for differences in self.0.values().filter_map(|it| it.as_ref().ok()) {
            let counted = differences.iter().filter(|(_, it)| !it.is_uncounted());
            tables.extend(counted.map(|(table, _)| table.clone()));
        }
        tables
    }

    /// Updates this comparison with `later`, which was built from a new reading of `tables_to_confirm`. A
    /// difference that `later` no longer has was a write in flight, and is dropped. An `Uncounted` table
    /// is kept, because the new reading did not include it.
    pub fn confirm(&mut self, later: &Self) {
        for (peer, later) in &later.0 {
            let Some(Ok(tables)) = self.0.get_mut(peer) else {
                continue;
            };
            match later {
                Ok(later) => {
                    tables.retain(|table, it| later.contains_key(table) || it.is_uncounted());
                    for (table, difference) in tables {
                        if let Some(later) = later.get(table) {
                            *difference = difference.followed_by(later);
                        }
                    }
                }
                Err(why) => {
                    for difference in tables.values_mut() {
                        *difference = Difference::Uncounted(why.clone());
                    }
                }
            }
        }
    }

    /// Returns the steady gaps to each peer that could be compared.
    pub fn gaps(&self) -> RowGaps {
        let steady_gap = |(table, it): (&String, &Difference)| Some((table.clone(), it.gap()?));
        let mut by_peer = BTreeMap::new();
        for (peer, differences) in &self.0 {
            if let Ok(differences) = differences {
                let gaps = differences.iter().filter_map(steady_gap).collect();
                by_peer.insert(peer.clone(), gaps);
            }
        }
        RowGaps(by_peer)
    }

    /// Whether every table was compared with every peer's, and each difference was steady.
    pub fn is_complete(&self) -> bool {
        self.findings().iter().all(RowFinding::is_gap)
    }

    /// Returns the gaps that suggest that this node has missed writes. `known` holds the gaps of an
    /// earlier comparison. A gap is returned if its table was level then, and if this node now has the
    /// gap to every peer. Only the peers that were compared both times are considered.
    pub fn gaps_in_level_tables(&self, known: &RowGaps) -> TableGaps {
        let mut by_peer = Vec::new();
        for (peer, mut gaps) in self.gaps().0 {
            if let Some(earlier) = known.0.get(&peer) {
                gaps.retain(|table, _| !earlier.contains_key(table));
                by_peer.push(gaps);
            }
        }
        shared_gaps(&by_peer)
    }

    /// Lists the differences and the failed comparisons, with the steady gaps first. The list is empty
    /// only if every table was compared with every peer's, and none differs.
    pub fn findings(&self) -> Vec<RowFinding> {
        let mut findings = Vec::new();
        for (peer, tables) in &self.0 {
            let finding = |table: Option<&String>, difference| RowFinding {
                peer: peer.clone(),
                table: table.cloned(),
                difference,
            };
            match tables {
                Ok(tables) => {
                    for (table, difference) in tables {
                        findings.push(finding(Some(table), difference.clone()));
                    }
                }
                Err(why) => findings.push(finding(None, Difference::Uncounted(why.clone()))),
            }
        }
        findings.sort_by_key(|it| !it.is_gap());
        findings
    }
}

/// Returns the differences from one peer, by table. It omits a gap that equals the one in `known`.
fn new_differences(
    local: &Tables,
    remote: &Tables,
    known: Option<&GapsByTable>,
) -> DifferencesByTable {
    let mut differences = BTreeMap::new();
    for table in local.keys().chain(remote.keys()) {
        let Some(difference) = Difference::between(local.get(table), remote.get(table)) else {
            continue;
        };
        let known_gap = known.and_then(|gaps| gaps.get(table));
        let is_unchanged = known_gap.is_some_and(|gap| difference.gap() == Some(*gap));
        if !is_unchanged {
            differences.insert(table.clone(), difference);
        }
    }
    differences
}

/// Returns the part of each table's gap that all peers share.
///
/// A write that this node has missed has reached every peer. A gap to only some of them comes from a
/// write that Aegis does not replicate, or that another node has missed.
fn shared_gaps(by_peer: &[GapsByTable]) -> TableGaps {
    let shared = |table: &String| {
        let gaps = by_peer.iter().map(|it| it.get(table).copied().unwrap_or(0));
        let rows = gaps.reduce(overlap).filter(|rows| *rows != 0)?;
        Some((table.clone(), rows))
    };
    let tables = by_peer.iter().flat_map(BTreeMap::keys);
    TableGaps(tables.filter_map(shared).collect())
}

/// Returns the part that two gaps share: the one closer to zero if both have the same sign, and otherwise
/// zero.
pub(super) fn overlap(first: i64, second: i64) -> i64 {
    second.clamp(first.min(0), first.max(0))
}

/// A lasting difference from a peer, or a comparison that could not be completed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RowFinding {
    peer: String,
    /// `None` if none of the peer's tables could be compared.
    table: Option<String>,
    difference: Difference,
}

impl RowFinding {
    /// Whether this is a steady gap, as opposed to a table that kept changing or could not be counted.
    pub const fn is_gap(&self) -> bool {
        self.difference.gap().is_some()
    }
}

impl fmt::Display for RowFinding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let peer = &self.peer;
        let table = match &self.table {
            Some(table) => format!("table {table}"),
            None => "the tables".to_owned(),
        };
        let gap = |rows: &i64| {
            let direction = if *rows < 0 { "fewer" } else { "more" };
            let noun = if rows.abs() == 1 { "row" } else { "rows" };
            format!("{} {direction} {noun}", rows.abs())
        };
        match &self.difference {
            Difference::Rows(rows) => write!(f, "{table} has {} than on {peer}", gap(rows)),
            Difference::MissingHere(_) => write!(f, "{table} is missing, but exists on {peer}"),
            Difference::MissingThere(_) => write!(f, "{table} is missing on {peer}"),
            Difference::Unsettled(rows) => write!(
                f,
                "{table} could not be compared with {peer}, because it kept changing (it last had {})",
                gap(rows)
            ),
            Difference::Uncounted(why) => {
                write!(f, "{table} could not be compared with {peer}: {why}")
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A digit is the rows of table `t`, `-` is no table, `?` a failed count and `!` no response.
    fn tables(symbol: char) -> Result<Tables, DataError> {
        let rows = match symbol {
            '!' => return Err(DataError::failed("down")),
            '-' => return Ok(Tables::new()),
            _ => symbol.to_digit(10).map(u64::from),
        };
        let rows = rows.ok_or_else(|| DataError::failed("busy"));
        Ok(Tables::from([("t".to_owned(), rows)]))
    }

    /// Each reading is this node's symbol and the peer's.
    fn compare(readings: &str, known: &RowGaps) -> Comparison {
        let mut all = readings.split(' ').map(|reading| {
            let symbols = Vec::from_iter(reading.chars());
            let peers = [("n2".to_owned(), tables(symbols[1]))];
            Comparison::between(&tables(symbols[0]), peers, known)
        });
        let mut comparison = all.next().unwrap();
        all.for_each(|later| comparison.confirm(&later));
        comparison
    }

    fn describe(comparison: &Comparison) -> String {
        let findings = comparison.findings();
        findings.iter().map(ToString::to_string).collect()
    }

    #[test]
    fn only_new_and_lasting_differences_are_gaps() {
        for (before, readings, expected) in [
            ("55", "55", ""),
            ("55", "45 55", ""),
            ("55", "-0 00", ""),
            ("35", "35", ""),
            ("35", "25 46", ""),
            ("35", "55", ""),
            ("-0", "-0", ""),
            ("35", "25 36", "table t has 3 fewer rows than on n2"),
            ("55", "65 65", "table t has 1 more row than on n2"),
            ("55", "-0 -0", "table t is missing, but exists on n2"),
            ("55", "3- 4-", "table t is missing on n2"),
        ] {
            let found = compare(readings, &compare(before, &RowGaps::default()).gaps());
            assert_eq!(describe(&found), expected, "{before}, {readings}");
            assert!(found.findings().iter().all(RowFinding::is_gap));
        }
    }

    #[test]
    fn gap_counts_only_in_a_level_table_and_towards_every_peer() {
        // Each reading is this node's symbol, followed by those of two peers.
        let read = |reading: &str, known: &RowGaps| {
            let mut nodes = reading.chars().map(tables);
            let local = nodes.next().unwrap();
            let names = ["n2", "n3"].map(str::to_owned);
            Comparison::between(&local, names.into_iter().zip(nodes), known)
        };
        for (before, after, expected) in [
            ("555", "578", Some(-2)),
            ("555", "533", Some(2)),
            ("555", "57!", Some(-2)),
            ("555", "575", None),
            ("555", "573", None),
            ("555", "5!!", None),
            ("355", "388", None),
            ("!55", "588", None),
        ] {
            let known = read(before, &RowGaps::default()).gaps();
            let gaps = read(after, &known).gaps_in_level_tables(&known);
            assert_eq!(gaps.0.get("t").copied(), expected, "{before} {after}");
        }
    }

    #[test]
    fn incomplete_comparison_is_neither_a_gap_nor_equal() {
        for readings in ["!5", "5!", "5?", "?5 55", "45 4!", "45 ?5", "05 06 06"] {
            let found = compare(readings, &RowGaps::default());
            assert!(describe(&found).contains("not be compared"), "{readings}");
            assert!(!found.findings()[0].is_gap(), "{readings}");
            assert!(found.gaps().0.values().all(BTreeMap::is_empty));
        }
    }
}

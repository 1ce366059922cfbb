//! Decides whether a node missed its peers' replicated writes while its database was down outside a plan.
//! During a plan the host stores those writes, but otherwise nothing does.
//!
//! A *reading* counts each table's rows on this node and on its peers. A table's *gap* is this node's
//! rows minus a peer's, and the table is *level* if it has no gap. A *run* is the life of one database
//! process. `find_level` records the level tables while a run serves. After an outage, `find_gaps` checks
//! those tables in the next run.
//!
//! Both functions take two readings, `first` and `last`. The caller takes a second reading only to confirm
//! a new gap, and otherwise passes the same reading twice.
//!
//! The only evidence is the number of rows, so a missed `UPDATE` goes unnoticed. Aegis does not replicate
//! parameterized statements or transactions, so tables can also differ without any outage. A gap
//! therefore counts only if it meets all of these conditions:
//!
//! | Condition | What it rules out |
//! |---|---|
//! | The table was level before the outage | A table that has always differed |
//! | All peers have the same number of rows | An unreplicated write to a peer |
//! | The peers' rows have since changed in a way that explains the gap | An unreplicated write to this node |
//! | The peers have rows in the table | A peer that has lost its own data, as one without a data directory does in a reboot |
//! | Two readings show the same gap | A write in flight |

use std::collections::{BTreeMap, BTreeSet};

use aegis_updates_model::data::Items;
use aegis_updates_model::data::carry::Run;
use aegis_updates_model::data::table_gaps::TableGaps;

use super::row_gaps::overlap;
use crate::data::records::LevelTables;

/// How long after the start of a run `find_gaps` may put off its result, because a peer has not responded
/// or a gap is still changing.
const COMPARISON_TIMEOUT_MS: u64 = 300_000;

/// The rows of each table on this node and on its peers, read at the same time.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TableCounts {
    pub local: Items,
    /// `None` for a peer that has not responded.
    pub peers: Vec<Option<Items>>,
}

impl TableCounts {
    fn has_any_peer(&self) -> bool {
        self.peers.iter().any(Option::is_some)
    }

    fn has_every_peer(&self) -> bool {
        self.peers.iter().all(Option::is_some)
    }

    fn tables(&self) -> BTreeSet<&String> {
        let nodes = self.peers.iter().flatten().chain([&self.local]);
        nodes.flat_map(Items::keys).collect()
    }

    fn local_rows(&self, table: &str) -> u64 {
        self.local.get(table).copied().unwrap_or(0)
    }

    /// Returns this node's rows minus those of each peer that has responded.
    fn gaps_to_peers(&self, table: &str) -> Vec<i64> {
        let local = self.local_rows(table).cast_signed();
        let gap = |peer: &Items| local - peer.get(table).copied().unwrap_or(0).cast_signed();
        self.peers.iter().flatten().map(gap).collect()
    }

    fn is_level(&self, table: &str) -> bool {
        self.gaps_to_peers(table).iter().all(|gap| *gap == 0)
    }

    /// Whether any table has a gap that is new, because `before` records the table as level. If `before` is
    /// `None`, every gap is new. The caller then takes a second reading, to rule out a write in flight.
    pub(crate) fn has_new_difference(&self, before: Option<&LevelTables>) -> bool {
        let was_level = |table: &str| before.is_none_or(|it| it.rows_of(table).is_some());
        let mut tables = self.tables().into_iter();
        tables.any(|table| was_level(table) && !self.is_level(table))
    }

    /// Returns the part of a table's gap that missed writes explain, or 0 if the peers disagree.
    ///
    /// `level_rows` is the table's number of rows when it was last level. If this node had missed every
    /// write since, its gap would be `level_rows` minus the peers' rows. `overlap` limits the actual gap to
    /// that. For example, if this node lacks 5 rows and the peers have gained 3, the result is -3.
    fn missed_rows(&self, table: &str, level_rows: u64) -> i64 {
        let gaps = self.gaps_to_peers(table);
        let peers_agree = gaps.iter().min() == gaps.iter().max();
        let Some(&gap) = gaps.first().filter(|_| peers_agree) else {
            return 0;
        };
        let peer_rows = self.local_rows(table).cast_signed() - gap;
        if peer_rows == 0 {
            return 0;
        }
        overlap(gap, level_rows.cast_signed() - peer_rows)
    }
}

/// Returns which tables are level during `run`, with their numbers of rows, and which differ. A table need
/// be level in only one of the two readings. Returns `None` if either reading has no response from any peer.
pub(crate) fn find_level(run: Run, first: &TableCounts, last: &TableCounts) -> Option<LevelTables> {
    if !first.has_any_peer() || !last.has_any_peer() {
        return None;
    }
    let mut level = LevelTables {
        run,
        rows: Items::new(),
        differing: BTreeSet::new(),
    };
    for table in last.tables() {
        if first.is_level(table) || last.is_level(table) {
            level.rows.insert(table.clone(), last.local_rows(table));
        } else {
            level.differing.insert(table.clone());
        }
    }
    Some(level)
}

/// Returns the gaps that the outage has left in the tables that were level `before`. The new run has
/// lasted for `run_age_ms`.
///
/// Returns `None` if the caller should try again later, in two cases:
///
/// - A peer has not responded.
/// - A gap differs between the two readings, and no other table already shows missed writes.
///
/// Once the run has lasted for `COMPARISON_TIMEOUT_MS`, this ignores such peers and changing gaps instead.
pub(crate) fn find_gaps(
    before: &LevelTables,
    first: &TableCounts,
    last: &TableCounts,
    run_age_ms: u64,
) -> Option<TableGaps> {
    let may_wait = run_age_ms < COMPARISON_TIMEOUT_MS;
    if may_wait && !(first.has_every_peer() && last.has_every_peer()) {
        return None;
    }
    let mut gaps = BTreeMap::new();
    let mut is_steady = true;
    for table in last.tables() {
        let Some(level_rows) = before.rows_of(table) else {
            continue;
        };
        if first.is_level(table) || last.is_level(table) {
            continue;
        }
        if first.gaps_to_peers(table) != last.gaps_to_peers(table) {
            is_steady = false;
            continue;
        }
        let missed = last.missed_rows(table, level_rows);
        if missed != 0 {
            gaps.insert(table.clone(), missed);
        }
    }
    let must_wait = may_wait && !is_steady && gaps.is_empty();
    (!must_wait).then_some(TableGaps(gaps))
}

#[cfg(test)]
mod tests {
    use super::*;

    const RUN: Run = Run {
        id: (1, 1),
        started_unix_ms: 0,
        boot: None,
    };

    /// Each symbol is a node, beginning with this one. A digit is the rows of table `t`, `-` is no
    /// table, and `!` is no response.
    fn counts(symbols: &str) -> TableCounts {
        let mut nodes = symbols.chars().map(|symbol| {
            let table = symbol
                .to_digit(10)
                .map(|it| ("t".to_owned(), u64::from(it)));
            (symbol != '!').then(|| Items::from_iter(table))
        });
        TableCounts {
            local: nodes.next().unwrap().unwrap(),
            peers: nodes.collect(),
        }
    }

    /// Returns the gap of table `t`, or `None` if the comparison must be repeated.
    fn gap(before: &str, first: &str, last: &str, run_age_ms: u64) -> Option<i64> {
        let before = find_level(RUN, &counts(before), &counts(before)).unwrap();
        let gaps = find_gaps(&before, &counts(first), &counts(last), run_age_ms)?;
        Some(gaps.0.get("t").copied().unwrap_or(0))
    }

    #[test]
    fn missed_inserts_and_deletes_are_gaps() {
        for (before, first, last, expected) in [
            ("555", "577", "577", -2),
            ("555", "688", "799", -2),
            ("555", "533", "533", 2),
            ("55", "58", "58", -3),
            ("---", "-33", "-33", -3),
        ] {
            assert_eq!(gap(before, first, last, 0), Some(expected), "{last}");
        }
    }

    #[test]
    fn tables_that_rightly_differ_have_no_gap() {
        for (before, after) in [
            ("555", "777"),
            ("355", "388"),
            ("555", "755"),
            ("555", "355"),
            ("555", "575"),
            ("000", "357"),
            ("55", "5-"),
            ("555", "500"),
        ] {
            assert_eq!(gap(before, after, after, 0), Some(0), "{before} {after}");
        }
    }

    #[test]
    fn write_in_flight_is_no_gap() {
        assert_eq!(gap("555", "566", "666", 0), Some(0));
        assert_eq!(gap("555", "566", "688", 0), None);
        assert_eq!(gap("555", "566", "688", COMPARISON_TIMEOUT_MS), Some(0));
        let level = find_level(RUN, &counts("566"), &counts("666")).unwrap();
        assert_eq!(level.rows_of("t"), Some(6));
    }

    #[test]
    fn peer_that_is_down_delays_the_verdict_and_is_no_evidence() {
        assert_eq!(gap("555", "57!", "57!", 0), None);
        assert_eq!(gap("555", "57!", "57!", COMPARISON_TIMEOUT_MS), Some(-2));
        assert_eq!(gap("555", "5!!", "5!!", COMPARISON_TIMEOUT_MS), Some(0));
        assert_eq!(find_level(RUN, &counts("5!!"), &counts("5!!")), None);
    }

    #[test]
    fn only_a_new_difference_needs_a_second_reading() {
        for (before, now, expected) in [
            ("555", "666", false),
            ("355", "366", false),
            ("555", "566", true),
        ] {
            let level = find_level(RUN, &counts(before), &counts(before));
            let found = counts(now).has_new_difference(level.as_ref());
            assert_eq!(found, expected, "{before} {now}");
        }
    }
}

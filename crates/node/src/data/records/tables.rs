//! Stores how this node's SQL tables compare with its peers', to detect the replicated writes that the
//! node misses during an outage outside a plan.
//!
//! Between plans, the host regularly compares each table's row count with the peers'. A table is
//! *level* if every node has the same count. If a table was level before an outage and differs
//! afterwards, the node has missed writes, and the difference in rows is a *gap*.

use std::collections::BTreeSet;

use aegis_updates_model::data::carry::Run;
use aegis_updates_model::data::table_gaps::TableGaps;
use aegis_updates_model::data::{Items, LossCause, LostData};
use serde::{Deserialize, Serialize};

use super::{CrashWatch, Records};

/// The result of the last comparison with the peers. A table that is in neither `rows` nor `differing`
/// existed on no node, so it counts as level with zero rows.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LevelTables {
    /// The run during which the tables were compared. If a different run is alive now, the database has had
    /// an outage since the comparison.
    pub run: Run,
    /// The row count of each level table.
    pub rows: Items,
    /// The tables that were not level.
    pub differing: BTreeSet<String>,
}

impl LevelTables {
    /// Returns the table's row count if it was level, or else `None`.
    pub(crate) fn rows_of(&self, table: &str) -> Option<u64> {
        let rows = self.rows.get(table).copied().unwrap_or(0);
        (!self.differing.contains(table)).then_some(rows)
    }
}

impl Records {
    pub(crate) const fn level_tables(&self) -> Option<&LevelTables> {
        self.level_tables.as_ref()
    }

    pub(crate) fn record_level_tables(&mut self, level: Option<LevelTables>) {
        self.level_tables = level;
    }

    /// If there are gaps, stores them for the `status` command, and queues a report of the missed writes
    /// for the cluster.
    pub(crate) fn record_table_gaps(&mut self, gaps: TableGaps) {
        if !gaps.is_empty() {
            self.outbox
                .add_missed_writes(LostData::of_gaps(&gaps, LossCause::Outage));
            self.table_gaps = gaps;
        }
    }

    /// Discards the stored gaps and the last comparison when a plan includes this node. During a plan, the
    /// host detects missed writes by other means, so a gap would report the same outage twice.
    ///
    /// `crash_watch` names the latest run that the host has counted. If the comparison is from an earlier
    /// run, an outage preceded the plan and has yet to be checked for gaps, so the comparison is kept.
    pub fn leave_outages_to_plan(&mut self) {
        self.table_gaps = TableGaps::default();
        if let Some(followed) = self.crash_watch().and_then(CrashWatch::run) {
            self.level_tables.take_if(|it| it.run.is_same_as(followed));
        }
    }
}

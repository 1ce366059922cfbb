//! The record of which SQL tables were level with the peers' before an outage outside a plan (R31).

use std::collections::BTreeSet;

use aegis_updates_model::data::carry::Run;
use aegis_updates_model::data::table_gaps::TableGaps;
use aegis_updates_model::data::{Items, LossCause, LostData};
use serde::{Deserialize, Serialize};

use super::{CrashWatch, Records};

/// The result of the last comparison. A table that it does not name existed on no node, so it was level too.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LevelTables {
    /// The run that was compared. Any other run has followed an outage.
    pub run: Run,
    /// The tables that had the same number of rows on every node.
    pub rows: Items,
    pub differing: BTreeSet<String>,
}

impl LevelTables {
    /// Returns the rows that a table had, unless it differed.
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

    /// Puts the loss behind these gaps in the outbox.
    pub(crate) fn record_table_gaps(&mut self, gaps: TableGaps) {
        if !gaps.is_empty() {
            self.outbox
                .add_missed_writes(LostData::of_gaps(&gaps, LossCause::Outage));
            self.table_gaps = gaps;
        }
    }

    /// Leaves the outages from now on to a plan's watch, so that none is reported twice. If the run that
    /// was last compared has already exited, its comparison stays due.
    pub fn leave_outages_to_plan(&mut self) {
        self.table_gaps = TableGaps::default();
        if let Some(followed) = self.crash_watch().and_then(CrashWatch::run) {
            self.level_tables.take_if(|it| it.run.is_same_as(followed));
        }
    }
}

//! Finds the replicated writes that a node has missed in an outage outside a plan, by comparing the row
//! counts of its SQL tables with those of its peers.
//!
//! A table is *level* if it has the same number of rows on every node. For example, the host records that
//! `orders` is level at 100 rows, and then the database crashes. In the next run, the peers have 103 rows
//! and this node has 100. That *gap* points to three missed writes. `evidence::level_tables` decides which
//! gaps count.

use aegis_updates_model::data::DataError;

use super::host::{DataHost, Sampling};
use super::step::Step;
use crate::data::evidence::level_tables::{find_gaps, find_level};

impl<H: DataHost> Step<'_, H> {
    /// Records which tables are level now. If the previous comparison was of another run, also records the
    /// gaps that the outage has left. An error changes nothing, and the caller tries again later.
    pub(super) async fn compare_tables(&mut self) -> Result<(), DataError> {
        // `table_counts` reads the peers from the process's command line, which a restart may have changed,
        // so find the current process first.
        self.host.observe_process().await?;
        let Some(first) = self.host.table_counts(Sampling::Once).await? else {
            // No peer replicates to this node, so there is nothing to compare.
            self.records.record_level_tables(None);
            return self.store().await;
        };
        let before = self.records.level_tables().cloned();
        // A new difference may be a write that is still being replicated, so count again after a wait.
        let mut second = None;
        if first.has_new_difference(before.as_ref()) {
            second = self.host.table_counts(Sampling::Settled).await?;
        }
        let last = second.as_ref().unwrap_or(&first);
        // The counts must be of the run that the stored records follow. If the database has restarted
        // meanwhile, recording them could hide that outage.
        let running = self.observe_run().await?;
        let Some((run, _)) = running.filter(|(run, _)| self.is_following(*run)) else {
            return Err(no_response("the database has exited during the count"));
        };
        let level = find_level(run, &first, last);
        let before_outage = before.filter(|it| !it.run.is_same_as(run));
        if let Some(before) = before_outage {
            let run_age_ms = self.host.unix_ms().saturating_sub(run.started_unix_ms);
            // Early in a run, `find_gaps` asks for a retry if the counts are inconclusive.
            let Some(gaps) = find_gaps(&before, &first, last, run_age_ms) else {
                return Err(no_response("a peer is down, or a table is changing"));
            };
            self.records.record_table_gaps(gaps);
        } else if level.is_none() {
            // Keep the previous comparison.
            return Err(no_response("no peer has listed its tables"));
        }
        self.records.record_level_tables(level);
        self.store().await
    }
}

fn no_response(detail: &str) -> DataError {
    let detail = detail.to_owned();
    DataError::NoResponse { detail }
}

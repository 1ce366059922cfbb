//! Finds the replicated writes that a node has missed in an outage outside a plan, by comparing the row
//! counts of its SQL tables with those of its peers.
//!
//! A *run* is the lifetime of one database process. A table is *level* if it has the same number of rows on
//! every node. The host records the level tables at intervals. If a later comparison finds another run,
//! there was an outage in between, and a *gap* (a difference in rows) in a table that was level points to
//! missed writes. `evidence::level_tables` decides which gaps count.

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
        let second = match first.has_new_difference(before.as_ref()) {
            true => self.host.table_counts(Sampling::Settled).await?,
            false => None,
        };
        let last = second.as_ref().unwrap_or(&first);
        // The host's stored state names the run that it is monitoring. Check after counting that this run
        // still exists. If the database had restarted meanwhile, the new run's counts would be recorded for
        // the old run, and would hide the outage.
        let running = self.observe_run().await?;
        let Some((run, _)) = running.filter(|(run, _)| self.is_following(*run)) else {
            return Err(no_response("the database has exited during the count"));
        };
        let level = find_level(run, &first, last);
        match before.filter(|it| !it.run.is_same_as(run)) {
            // The previous comparison was of another run, so an outage lies in between.
            Some(before) => {
                let run_age_ms = self.host.unix_ms().saturating_sub(run.started_unix_ms);
                // `find_gaps` returns `None` to ask for a retry, if early counts are inconclusive.
                let Some(gaps) = find_gaps(&before, &first, last, run_age_ms) else {
                    return Err(no_response("a peer is down, or a table is changing"));
                };
                self.records.record_table_gaps(gaps);
            }
            // There was no outage, but `level` is `None` because no peer has responded. Keep the previous
            // comparison.
            None if level.is_none() => return Err(no_response("no peer has listed its tables")),
            None => {}
        }
        self.records.record_level_tables(level);
        self.store().await
    }
}

fn no_response(detail: &str) -> DataError {
    let detail = detail.to_owned();
    DataError::NoResponse { detail }
}

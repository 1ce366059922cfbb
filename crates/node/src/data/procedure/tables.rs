//! Compares the SQL tables with the peers' between plans: at intervals, to know which are level, and after
//! an outage, to find the writes that the node has missed. `evidence::level_tables` decides.

use aegis_updates_model::data::DataError;

use super::host::{DataHost, Sampling};
use super::step::Step;
use crate::data::evidence::level_tables::{find_gaps, find_level};

impl<H: DataHost> Step<'_, H> {
    /// Reports the gaps if an outage has preceded this run, and records which tables are level now. It
    /// fails without a change if it must be repeated.
    pub(super) async fn compare_tables(&mut self) -> Result<(), DataError> {
        // The new run may have other peers.
        self.host.observe_process().await?;
        let Some(first) = self.host.table_counts(Sampling::Once).await? else {
            self.records.record_level_tables(None);
            return self.store().await;
        };
        let before = self.records.level_tables().cloned();
        let second = match first.has_new_difference(before.as_ref()) {
            true => self.host.table_counts(Sampling::Settled).await?,
            false => None,
        };
        let last = second.as_ref().unwrap_or(&first);
        // Checked afterwards, because counts of the next run would hide its outage.
        let running = self.observe_run().await?;
        let Some((run, _)) = running.filter(|(run, _)| self.is_following(*run)) else {
            return Err(no_response("the database has exited during the count"));
        };
        let level = find_level(run, &first, last);
        match before.filter(|it| !it.run.is_same_as(run)) {
            Some(before) => {
                let run_age_ms = self.host.unix_ms().saturating_sub(run.started_unix_ms);
                let Some(gaps) = find_gaps(&before, &first, last, run_age_ms) else {
                    return Err(no_response("a peer is down, or a table is changing"));
                };
                self.records.record_table_gaps(gaps);
            }
            // The last comparison of this run is still the best that is known.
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

//! Ends a restart whose data cannot be checked, if keeping clients out would protect nothing (R18).

use aegis_updates_model::data::{Amount, DataError, Finding, Objection};

use super::host::{DataHost, Process};
use super::step::Step;

/// How long a check that may pass is repeated.
const RETRY_MS: u64 = 10_000;

impl<H: DataHost> Step<'_, H> {
    /// Returns the findings if the node serves despite `objection`. An import that is due stays due, and
    /// every copy stays.
    pub(super) async fn end_unchecked(
        &mut self,
        objection: &Objection,
    ) -> Result<Option<Vec<Finding>>, DataError> {
        let Some((restart, why)) = self.records.restart().zip(cause_of(objection)) else {
            return Ok(None);
        };
        let binary = restart.last_binary();
        if restart.reason_to_shut_out(binary).is_some() {
            return Ok(None);
        }
        let now_ms = self.host.unix_ms();
        let retry_ms = match restart.task().is_rollback && restart.has_own_files(binary) {
            true if why.is_interruption() => RETRY_MS.min(restart.task().start_timeout.0 / 2),
            true => 0,
            // The node fails first, so that the plan does not continue on unchecked data.
            false if !self.host.has_given_up() => return Ok(None),
            false => RETRY_MS,
        };
        let has_replaced_data = restart.task().is_rollback && !restart.has_own_files(binary);
        let replaced = restart.origin().copy.clone().filter(|_| has_replaced_data);
        if self.records.record_unchecked(now_ms)? < retry_ms {
            return self.store().await.map(|()| None);
        }
        if self.host.observe_process().await? != Process::Running(binary) {
            return Ok(None);
        }
        if let Some((copy, _)) = replaced {
            self.records.retain_replaced(&copy, now_ms);
        }
        self.records.add_finding(Finding::NotCompared(why.clone()));
        let findings = self.records.end_restart(binary);
        self.store().await?;
        Ok(Some(findings))
    }
}

/// Returns why the data could not be counted, or `None` if records are known to be missing.
fn cause_of(objection: &Objection) -> Option<&DataError> {
    match objection {
        Objection::NotVerified(why) => Some(why),
        Objection::Missing(losses) => match &losses.first()?.amount {
            Amount::NotServed { why, .. } => Some(why),
            _ => None,
        },
        _ => None,
    }
}

//! Lets a node serve although its data could not be counted after a restart.
//!
//! Clients are shut out until the `verify` step has compared the record counts from before and after
//! the restart. If the count keeps failing, for example because the database refuses the daemon's
//! login, that outage would never end. `verify` therefore calls `end_unchecked` after each failure. If
//! keeping clients out protects no data, that method ends the restart and reports that the data was not
//! checked.

use aegis_updates_model::data::{Amount, DataError, Finding, Objection};

use super::host::{DataHost, Process};
use super::step::Step;

/// How long a failing count is repeated before the node serves without it.
const RETRY_MS: u64 = 10_000;

impl<H: DataHost> Step<'_, H> {
    /// Ends the restart despite `objection`, the failure of `verify`, and returns the notes for the
    /// operator. Returns `None` if the node must stay out of rotation for now.
    ///
    /// The data is unchecked, so this deletes no copy of it. Nor does it delete exported secrets that the new
    /// process has yet to import. Even if this returns `None`, it may store the time of the first failure,
    /// from which the retries are timed.
    pub(super) async fn end_unchecked(
        &mut self,
        objection: &Objection,
    ) -> Result<Option<Vec<Finding>>, DataError> {
        let Some(restart) = self.records.restart() else {
            return Ok(None);
        };
        let Some(why) = why_uncounted(objection) else {
            return Ok(None);
        };
        let binary = restart.last_binary();
        // Clients stay out if a restore of the files is incomplete, if records are known to be missing, or
        // if new writes would keep a rollback from restoring the old files.
        if restart.reason_to_shut_out(binary).is_some() {
            return Ok(None);
        }
        let now_ms = self.host.unix_ms();
        let task = restart.task();
        // The safest case: a rollback has started the last verified binary, on the files that it left itself.
        let is_back_on_own_files = task.is_rollback && restart.has_own_files(binary);
        // In any other case, wait until the node's update has been reported as failed and the host makes no
        // further attempt (`has_given_up`). If the restart ended earlier, the plan would take it for a
        // success, and continue with the next node.
        if !is_back_on_own_files && !self.host.has_given_up() {
            return Ok(None);
        }
        // How long the count must have been failing before the node serves without it.
        let retry_ms = if !is_back_on_own_files {
            RETRY_MS
        } else if why.is_interruption() {
            // A temporary error interrupted the count, so retry, but stop before the rollback times out.
            RETRY_MS.min(task.start_timeout.0 / 2)
        } else {
            // The database has refused the count, and would refuse it again.
            0
        };
        // A rollback to another binary or onto changed files may have lost records unnoticed.
        let may_have_lost_records = task.is_rollback && !is_back_on_own_files;
        let origin_copy = restart.origin().copy.clone();
        let lacks_archived_secrets = restart.restored_archive().is_some();
        let failing_for_ms = self.records.record_unchecked(now_ms)?;
        if failing_for_ms < retry_ms {
            self.store().await?;
            return Ok(None);
        }
        // If the binary has exited or been replaced in the meantime, it cannot serve, so the restart is not
        // over.
        if self.host.observe_process().await? != Process::Running(binary) {
            return Ok(None);
        }
        // Keep the copy from before the restart, so that an operator can recover such records.
        if may_have_lost_records && let Some((copy, _fence)) = origin_copy {
            self.records.retain_replaced(&copy, now_ms);
        }
        if lacks_archived_secrets {
            self.records.add_finding(Finding::ArchiveNotImported);
        }
        self.records.add_finding(Finding::NotCompared(why.clone()));
        let findings = self.records.end_restart(binary);
        self.store().await?;
        Ok(Some(findings))
    }
}

/// Returns why the data could not be counted, or `None` if the objection has another cause.
fn why_uncounted(objection: &Objection) -> Option<&DataError> {
    match objection {
        Objection::NotVerified(why) => Some(why),
        // The requests for one kind of data fail, although its records may be there.
        Objection::Missing(losses) => match &losses.first()?.amount {
            Amount::NotServed { why, .. } => Some(why),
            _ => None,
        },
        _ => None,
    }
}

//! Counts a restarted database, and compares it with what it should hold. The `verify` step calls
//! `Check::compare` before the node returns to rotation.
//!
//! This file holds the order of the steps. The submodule `expected` works out what the database should
//! hold, and the submodule `trials` counts saved files. `judge` turns the differences into a `Verdict`:
//! the losses that keep the node out of rotation, and the findings (notes) for the operator.

mod expected;
mod sealed;
mod trials;

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::data::{DataError, Fence, Files, Finding, Reading, is_same_hold};

use super::host::{DataHost, Sampling};
use crate::data::decision::{Verdict, judge};
use crate::data::records::{Records, Restart};

/// The context for checking the data of `binary`, which runs after a restart.
pub(super) struct Check<'a, H> {
    pub host: &'a mut H,
    pub records: &'a mut Records,
    /// The stored state of the restart, as it was when `verify` began.
    pub restart: &'a Restart,
    pub binary: Digest,
}

/// The origin's reading, and the fence under which it was taken, if there was one.
type Counted = (Reading, Option<Fence>);

impl<H: DataHost> Check<'_, H> {
    /// Returns the verdict, and the restarted database's reading if it could be counted. An error leaves
    /// the data unverified, and the caller tries again.
    ///
    /// A binary without an API for counting (`NotCountable`) is treated as holding no records if the origin
    /// can be counted, because a release that has lost that API must not turn the checks off.
    pub(crate) async fn compare(&mut self) -> Result<(Verdict, Option<Reading>), DataError> {
        // A rollback that restores a `--back-up-data` copy discards the later writes on purpose, so there
        // is nothing to compare.
        if self.restart.restores_backup() {
            return Ok((Verdict::default(), None));
        }
        // The count from before the stop. If there is none, `read_origin` counts the origin's copy instead.
        let mut before = self.restart.origin().reading.clone();
        let counted = self.host.count(Sampling::Once).await;
        let is_live_count = counted.is_ok();
        let actual = match counted {
            Ok(reading) => reading,
            Err(why) if why.is_login() => match self.count_without_login(&why).await? {
                Some(reading) => reading,
                None => return Ok((not_compared(why), None)),
            },
            // The previous binary may have had the API, and only been down or slow before the stop.
            Err(why @ DataError::NotCountable) if before.is_none() => {
                if self.restart.is_update(self.binary) {
                    before = self.read_origin().await?;
                }
                if before.is_none() {
                    return Ok((not_compared(why), None));
                }
                Reading::default()
            }
            Err(DataError::NotCountable) => Reading::default(),
            Err(why) => return Err(why),
        };
        if before.is_none() {
            before = self.read_origin().await?;
        }
        self.records.record_origin_reading(before.clone())?;
        self.require_same_process().await?;
        let (verdict, actual) = self
            .judge_counts(before.as_ref(), actual, is_live_count)
            .await?;
        Ok((verdict, Some(actual)))
    }

    /// Judges `actual`, the restarted database's reading, against `before`, the origin's. `is_live_count`
    /// is false if `actual` does not come from the running process. Returns the verdict, and the reading on
    /// which it is based.
    async fn judge_counts(
        &mut self,
        before: Option<&Counted>,
        mut actual: Reading,
        is_live_count: bool,
    ) -> Result<(Verdict, Reading), DataError> {
        let mut expected = self.expected(before, is_live_count);
        let tolerance = self.tolerance(before);
        let mut verdict = judge(&expected, &actual, &tolerance);
        // Before reporting a loss, let running requests finish and count again. A `Settled` count also
        // detects whether clients are still changing a model, which would explain the difference.
        if is_live_count && verdict.findings.iter().any(Finding::is_lost) {
            actual = self.host.count(Sampling::Settled).await?;
            verdict = judge(&expected, &actual, &tolerance);
        }
        // A lower count fails the node only if a rollback would recover the records. `add_controls`
        // counts the saved copies in trials, and adds those counts (the *controls*) to `expected`. They
        // show `judge` what a rollback would recover.
        self.add_controls(&actual, &mut expected, &verdict).await?;
        Ok((judge(&expected, &actual, &tolerance), actual))
    }

    /// Counts a scratch copy of the live files in a trial, because the daemon cannot log in to the
    /// database. A trial has its own login. `why` is the error of the failed login.
    ///
    /// Returns `None` if the trial yields no reading, and the node then serves without a comparison.
    /// Fails with `why` instead if the new release has broken the login, or if the comparison is
    /// required.
    async fn count_without_login(&mut self, why: &DataError) -> Result<Option<Reading>, DataError> {
        if *why == DataError::LoginRefused && self.release_broke_login() {
            return Err(why.clone());
        }
        let reading = self.read(Files::Live, self.binary).await?;
        // The comparison is required if the binary has changed and there is an earlier count to compare
        // with.
        let origin = self.restart.origin();
        let must_compare = origin.reading.is_some() && self.binary != origin.binary;
        if reading.is_none() && must_compare {
            return Err(why.clone());
        }
        Ok(reading)
    }

    /// Whether the new release is to blame for a refused login. That is so if the login worked before the
    /// stop and the same fence has lasted since, so that no client can have changed the password. This
    /// applies only to an update that can still be rolled back.
    fn release_broke_login(&mut self) -> bool {
        let origin = self.restart.origin();
        let Some((_, fence_at_count)) = &origin.reading else {
            return false;
        };
        !origin.refused_login
            && self.restart.can_roll_back(self.binary)
            && is_same_hold(fence_at_count.as_ref(), self.host.fence().as_ref())
    }

    /// Fails if the database has exited since the secrets were imported into it. The count may then come
    /// from a later process, which lacks those secrets and would show a false loss.
    async fn require_same_process(&mut self) -> Result<(), DataError> {
        if let Some(holder) = self.records.carry().holder()
            && !self.records.carry().export().is_empty()
        {
            self.host.observe_process().await?;
            let running = self.host.memory().await?.run;
            if running.is_none_or(|run| run.id != holder.run().id) {
                return Err(DataError::failed("the database has restarted again"));
            }
        }
        Ok(())
    }
}

/// Returns a verdict that lets the node serve, and reports that its data was not compared.
fn not_compared(why: DataError) -> Verdict {
    let mut verdict = Verdict::default();
    verdict.findings.push(Finding::NotCompared(why));
    verdict
}

//! Times the check of a *replacement*: a binary that was installed outside a plan, and that may skip the data
//! files that it cannot read.
//!
//! The leader advises the operator to accept a replacement only after this host has marked it as *examined*.
//! The mark means that the leader need not wait for a check. It does not mean that the check has passed.

use std::time::Duration;

use aegis_updates_node::data::follow_up::FollowUp;
use tokio::time::Instant;

use super::RunMonitor;
use super::attempt::{Attempt, has_plan_work, try_preemptible_step};

/// The least time between two checks of a replacement that is running and skips data files that it cannot
/// read.
const SKIPPED_FILES_INTERVAL: Duration = Duration::from_secs(10);
/// The least time between two checks of any other replacement, such as one that has not started yet.
const CHECK_INTERVAL: Duration = Duration::from_secs(600);
/// The first pause before a failed check of a replacement is repeated.
const CHECK_RETRY_MIN: Duration = Duration::from_secs(2);
/// If the check keeps failing and its retries are this far apart, the host marks the replacement as examined
/// anyway, so that the operator does not wait for the leader's advice indefinitely.
const GIVE_UP_PAUSE: Duration = Duration::from_secs(8);
/// Limits the load of the checks: one that took 3 s is followed by a pause of at least 60 s.
const CHECK_PAUSE_FACTOR: u32 = 20;

impl RunMonitor<'_> {
    /// Runs `step`, which checks whether a replacement can read the data, if that is due. Then marks the
    /// binaries as examined, unless the check has failed with a temporary error and is retried soon. While a
    /// plan has work for this node, the mark is set without a check.
    pub(super) async fn check_replacement(&mut self, step: FollowUp) {
        if has_plan_work(self.protector) {
            return self.record_examined();
        }
        if !self.replacement_pace.is_due() {
            return;
        }
        let began = Instant::now();
        let least_pause = || began.elapsed() * CHECK_PAUSE_FACTOR;
        let will_retry_soon = match try_preemptible_step(self.protector, step).await {
            Ok(Attempt::Postponed) => return,
            Ok(Attempt::Done) => {
                self.replacement_pace.pause(self.replacement_interval());
                false
            }
            Err(why) => {
                tracing::warn!(%why, "cannot check whether the replaced binary reads the data");
                let pace = &mut self.replacement_pace;
                let backoff = pace.back_off(CHECK_RETRY_MIN, CHECK_INTERVAL);
                why.may_pass() && backoff.max(least_pause()) < GIVE_UP_PAUSE
            }
        };
        self.replacement_pace.extend_to(least_pause());
        if !will_retry_soon {
            self.record_examined();
        }
    }

    /// Returns the pause before the next check of a replacement. A running binary that skips files can
    /// overwrite them at any time, so it is checked more often.
    fn replacement_interval(&self) -> Duration {
        let state = self.protector.state_file.published();
        let unreadable = state.and_then(|it| it.records.status().unreadable);
        match (unreadable, self.probed) {
            (Some(it), Some(probed)) if it.binary == probed.running => SKIPPED_FILES_INTERVAL,
            _ => CHECK_INTERVAL,
        }
    }

    /// Marks the running and the installed binary as examined.
    pub(super) fn record_examined(&self) {
        if let Some(probed) = self.probed {
            self.protector.probed_binaries.record_examined(probed);
        }
    }
}

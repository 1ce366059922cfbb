//! Decides whether a fence may outlast the host's attempts at a restart.

use crate::base::digest::Digest;
use crate::data::records::{Records, Restart};
pub use crate::data::values::shut_out::FenceCause as Cause;
use crate::fleet::observation::Database;
use crate::fleet::view::Sample;

/// How long `verify` gets to end the fence. It imports the secrets first.
const CHECK_WAIT_MS: u64 = 45_000;

impl Cause {
    /// Reports the fence, and adds its text to the sample's problem.
    pub fn add_to(self, sample: &mut Sample) {
        let remarks = &mut sample.remarks;
        let is_under_review = matches!(self, Self::NoResponse | Self::Checking);
        remarks.fence_cause = Some(self);
        remarks.is_problem_passing = Some(is_under_review && remarks.problem.is_none());
        let text = match sample.healthy {
            true => &mut remarks.problem,
            false => &mut remarks.unhealthy_reason,
        };
        *text = Some(
            text.take()
                .map_or_else(|| self.to_string(), |it| format!("{it}; {self}")),
        );
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Review {
    Keep(Cause),
    LetIn,
}

/// Reviews a fence that no restart in progress needs. `earlier` is the last cause, and for how many
/// milliseconds that has applied.
pub fn review(
    records: &Records,
    database: &Database,
    responds: bool,
    earlier: Option<(Cause, u64)>,
) -> Review {
    let restart = records.restart();
    let Some(binary) = database.digest.or(database.installed) else {
        return Review::Keep(Cause::NoResponse);
    };
    let keep_briefly = |cause| match earlier {
        Some((earlier, for_ms)) if earlier == cause && for_ms >= CHECK_WAIT_MS => Review::LetIn,
        _ => Review::Keep(cause),
    };
    // After a failed restart, an unbroken fence lets the rollback restore the settings.
    let is_back = |it: &Restart| {
        it.has_own_files(binary) && (it.task().is_rollback || !records.has_started())
    };
    match restart.and_then(|it| it.reason_to_shut_out(binary)) {
        Some(cause) => Review::Keep(cause),
        None if database.healthy => keep_briefly(Cause::Checking),
        None if responds => Review::LetIn,
        None if restart.is_none_or(is_back) => keep_briefly(Cause::NoResponse),
        None => Review::Keep(Cause::NoResponse),
    }
}

impl Restart {
    /// Returns why clients could make a loss permanent while `binary` runs, if they could.
    pub(crate) fn reason_to_shut_out(&self, binary: Digest) -> Option<Cause> {
        if !self.is_restored() {
            Some(Cause::RestoreIncomplete)
        } else if self.has_own_files(binary) && self.lacks_only_access() {
            None
        } else if !self.missing().is_empty() {
            Some(Cause::DataMissing)
        } else {
            let is_suspect = !self.suspect().is_subset(self.accepted());
            (self.can_roll_back(binary) || is_suspect).then_some(Cause::Unverified)
        }
    }
}

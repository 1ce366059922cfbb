//! Decides whether a fence may outlast the host's attempts at a restart.

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::data::shut_out::FenceCause;
use aegis_updates_model::fleet::observation::Database;

use crate::data::records::{Records, Restart};

/// How long `verify` gets to end the fence. It imports the secrets first.
const CHECK_WAIT_MS: u64 = 45_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Review {
    Keep(FenceCause),
    LetIn,
}

/// Reviews a fence that no restart in progress needs. `earlier` is the last cause, and for how many
/// milliseconds that has applied.
pub fn review(
    records: &Records,
    database: &Database,
    responds: bool,
    earlier: Option<(FenceCause, u64)>,
) -> Review {
    let restart = records.restart();
    let Some(binary) = database.digest.or(database.installed) else {
        return Review::Keep(FenceCause::NoResponse);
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
        None if database.healthy => keep_briefly(FenceCause::Checking),
        None if responds => Review::LetIn,
        None if restart.is_none_or(is_back) => keep_briefly(FenceCause::NoResponse),
        None => Review::Keep(FenceCause::NoResponse),
    }
}

impl Restart {
    /// Returns why clients could make a loss permanent while `binary` runs, if they could.
    pub(crate) fn reason_to_shut_out(&self, binary: Digest) -> Option<FenceCause> {
        if !self.is_restored() {
            Some(FenceCause::RestoreIncomplete)
        } else if self.has_own_files(binary) && self.lacks_only_access() {
            None
        } else if !self.missing().is_empty() {
            Some(FenceCause::DataMissing)
        } else {
            let is_suspect = !self.suspect().is_subset(self.accepted());
            (self.can_roll_back(binary) || is_suspect).then_some(FenceCause::Unverified)
        }
    }
}

//! Decides whether clients stay shut out after the host has given up on a restart.
//!
//! During a restart, a *fence* of firewall rules keeps clients from the database until its data has been
//! verified. If the restart fails, that fence must not become a lasting outage. It stays only while
//! clients could make a loss permanent, the checks are being repeated, or the database does not respond.

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::data::shut_out::FenceCause;
use aegis_updates_model::fleet::observation::Database;

use crate::data::records::{Records, Restart};

/// How long a fence that protects no data is kept, so that the data checks can still end it. They import
/// the database's secrets first.
const CHECK_WAIT_MS: u64 = 45_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Review {
    /// The fence stays, and `status` reports this cause.
    Keep(FenceCause),
    /// Clients are let in, although the data is not verified.
    LetIn,
}

/// Reviews the fence of a restart that the host has given up on. The host calls this every second.
///
/// `database` and `responds` come from the latest health probe. `earlier` is the cause that the previous
/// review returned, and for how many milliseconds it has applied.
pub fn review(
    records: &Records,
    database: &Database,
    responds: bool,
    earlier: Option<(FenceCause, u64)>,
) -> Review {
    let keep_briefly = |cause| match earlier {
        Some((earlier, for_ms)) if earlier == cause && for_ms >= CHECK_WAIT_MS => Review::LetIn,
        _ => Review::Keep(cause),
    };
    // The binary that runs, or else the one that would start.
    let Some(binary) = database.digest.or(database.installed) else {
        return Review::Keep(FenceCause::NoResponse);
    };
    if let Some(restart) = records.restart()
        && let Some(cause) = restart.reason_to_shut_out(binary)
    {
        return Review::Keep(cause);
    }
    if database.healthy {
        return keep_briefly(FenceCause::Checking);
    }
    // The data checks cannot pass on an unhealthy database, but clients may still get some use of it.
    if responds {
        return Review::LetIn;
    }
    // Even a restart of the same binary may have changed its settings. A rollback restores those only
    // behind an unbroken fence, so the fence stays while that rollback is still to come.
    let is_rolled_back_or_untouched = records.restart().is_none_or(|restart| {
        restart.has_own_files(binary) && (restart.task().is_rollback || !records.has_started())
    });
    match is_rolled_back_or_untouched {
        true => keep_briefly(FenceCause::NoResponse),
        false => Review::Keep(FenceCause::NoResponse),
    }
}

impl Restart {
    /// Returns why clients could make a loss permanent while `binary` runs, if they could.
    pub(crate) fn reason_to_shut_out(&self, binary: Digest) -> Option<FenceCause> {
        if !self.is_restored() {
            return Some(FenceCause::RestoreIncomplete);
        }
        // The last verified binary runs on the files that it left. At worst, the requests that count some
        // of its data fail.
        if self.has_own_files(binary) && self.lacks_only_access() {
            return None;
        }
        if !self.missing().is_empty() {
            return Some(FenceCause::DataMissing);
        }
        // Client writes would keep a rollback from restoring the old files, and could hide the records
        // that an earlier attempt lost without consent.
        let has_unaccepted_loss = !self.suspect().is_subset(self.accepted());
        (self.can_roll_back(binary) || has_unaccepted_loss).then_some(FenceCause::Unverified)
    }
}

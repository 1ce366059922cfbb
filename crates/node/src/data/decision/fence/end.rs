//! Decides whether clients stay shut out after a restart of the database has failed.
//!
//! During a restart, the fence keeps clients from the database until its data is verified. If the restart
//! fails, that may never happen, but the fence must not become a lasting outage. `review` takes the first
//! case that applies:
//!
//! 1. If client writes could make a loss of data permanent, the fence stays.
//! 2. If the database is healthy, the fence stays for `CHECK_WAIT_MS`, while the host repeats the checks.
//! 3. If the database is unhealthy but responds, clients are let in.
//! 4. If it does not respond, the fence stays for `CHECK_WAIT_MS`, or for as long as a rollback may follow.
//!
//! A binary has its *own files* if it is the last binary whose data was verified, and the data files are as
//! it left them.

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::data::shut_out::FenceCause;
use aegis_updates_model::fleet::observation::Database;

use crate::data::records::{Records, Restart};

/// How long the fence stays if clients could do no harm. That gives the host time to import the database's
/// secrets and verify the data before clients return.
const CHECK_WAIT_MS: u64 = 45_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Review {
    /// The fence stays, and `status` reports this cause.
    Keep(FenceCause),
    /// Clients are let in, although the data is not verified.
    LetIn,
}

/// Decides whether the fence of a failed restart stays. The host calls this every second.
///
/// `records` is the host's durable state of the data checks. `database` and `responds` come from the
/// latest health probe. `earlier` is the cause that the previous review returned, and for how many
/// milliseconds that cause has applied.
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
    // Judge the binary that runs, or else the one that would start. With neither, clients have nothing to
    // reach.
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
    if rollback_may_follow(records, binary) {
        Review::Keep(FenceCause::NoResponse)
    } else {
        keep_briefly(FenceCause::NoResponse)
    }
}

/// Whether a rollback may still follow the failed restart. That can hold even if `binary` has its own
/// files: its start may have applied new settings, which a rollback undoes only if no client has been let
/// in.
fn rollback_may_follow(records: &Records, binary: Digest) -> bool {
    let Some(restart) = records.restart() else {
        return false;
    };
    let has_started_update = !restart.task().is_rollback && records.has_started();
    !restart.has_own_files(binary) || has_started_update
}

impl Restart {
    /// Returns why clients could make a loss permanent while `binary` runs, if they could.
    pub(crate) fn reason_to_shut_out(&self, binary: Digest) -> Option<FenceCause> {
        // Clients would write to files that are only partly restored.
        if !self.is_restored() {
            return Some(FenceCause::RestoreIncomplete);
        }
        // Clients can do no harm if the binary has its own files, and no record is known to be gone.
        // `lacks_only_access` holds if no records are missing, or if they only seem to be missing because
        // the database fails the requests that count them.
        if self.has_own_files(binary) && self.lacks_only_access() {
            return None;
        }
        if !self.missing().is_empty() {
            return Some(FenceCause::DataMissing);
        }
        // No records are known to be missing, but the data is not verified. Clients stay out in two cases:
        //
        // - A rollback is still possible. Client writes would keep it from restoring the old files.
        // - An earlier start lost records in some kinds of data (`suspect`), and the operator has not
        //   accepted that loss. New records from clients could make up the count, and so hide the loss.
        let has_unaccepted_loss = !self.suspect().is_subset(self.accepted());
        (self.can_roll_back(binary) || has_unaccepted_loss).then_some(FenceCause::Unverified)
    }
}

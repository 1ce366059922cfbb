//! Decides whether clients stay shut out after the host has given up on a restart.
//!
//! During a restart, a *fence* of firewall rules keeps clients from the database until its data has been
//! *verified*: the data checks have found no records missing. If the restart fails, that fence must not
//! become a lasting outage. It stays only while clients could make a loss permanent, the checks are being
//! repeated, or the database does not respond.
//!
//! A binary has its *own files* if it is the last verified binary, and the data files are as it left
//! them.

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::data::shut_out::FenceCause;
use aegis_updates_model::fleet::observation::Database;

use crate::data::records::{Records, Restart};

/// How long a fence that protects no data is kept. That gives the data checks time to import the
/// database's secrets and verify the data before clients return.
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
    // The database does not respond. A failed start may have applied new settings, even with the same
    // binary, and a rollback undoes them only if no client has been let in. The fence therefore stays
    // without a time limit while such a rollback may still come.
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
        // Clients would write to files that are only partly restored.
        if !self.is_restored() {
            return Some(FenceCause::RestoreIncomplete);
        }
        // Clients can do no harm if the binary has its own files, and no record is known to be gone.
        // `lacks_only_access` allows only records whose count failed because their API route does not
        // work.
        if self.has_own_files(binary) && self.lacks_only_access() {
            return None;
        }
        if !self.missing().is_empty() {
            return Some(FenceCause::DataMissing);
        }
        // The data is not verified. Client writes would keep a rollback from restoring the old files.
        // They could also hide a loss in the `suspect` kinds of data, in which an earlier start lacked
        // records. That matters unless the operator has `accepted` the loss.
        let has_unaccepted_loss = !self.suspect().is_subset(self.accepted());
        (self.can_roll_back(binary) || has_unaccepted_loss).then_some(FenceCause::Unverified)
    }
}

//! Converts how release 0.2.0 recorded the restore of a `--back-up-data` copy in `state.json`. That
//! is a copy of the whole data directory, which a rollback puts back before the previous binary
//! starts.
//!
//! That release stored the restore in a field of its own, `whole_restore`. It is now part of the
//! restart in `Records`. Without this conversion, a daemon that is upgraded during a rollback could
//! start the database on half-restored files.

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::data::copy::CopyId;
use aegis_updates_model::data::error::WrongState;
use aegis_updates_model::data::task::DataTask;
use aegis_updates_node::data::records::Records;
use serde::Deserialize;
use serde_json::{Value, json};

/// The copy that a rollback has to restore before `binary` starts.
#[derive(Deserialize)]
pub(super) struct WholeRestore {
    binary: Digest,
    copy: CopyId,
    /// The restore may already have changed the live files.
    has_begun: bool,
}

impl WholeRestore {
    /// Records this restore in `records` as planned, or as unfinished if it has begun.
    pub(super) fn add_to(self, records: &mut Records) -> Result<(), WrongState> {
        let task = records.restart().map(|restart| restart.task().clone());
        let task = task.filter(|task| task.target == self.binary);
        // No restart is heading for this binary, and no file has changed, so there is nothing to
        // record. A later rollback finds the copy itself.
        if task.is_none() && !self.has_begun {
            return Ok(());
        }
        let task = task.unwrap_or_else(|| DataTask::recovery(self.binary));
        records.plan_whole_restore(&task, &self.copy, None);
        if self.has_begun {
            records.record_start(None, None)?;
        }
        Ok(())
    }
}

/// Clears the list of restores in a restart that was to restore a backup, if earlier attempts left
/// that list. Returns whether it did. The current code would read such a list as proof that the
/// backup is in place, and delete the backup.
///
/// Such a restart still has `origin.copy`, the copy from before the update, which later releases
/// clear when they restore a backup.
pub(super) fn remove_stale_restores(file: &mut Value) -> bool {
    let Some(restart) = file.pointer_mut("/records/restart") else {
        return false;
    };
    // `is_unchecked` is the stored name of `restores_backup`. Index 0 is null in an empty list.
    let is_stale = restart["is_unchecked"] == true
        && !restart["origin"]["copy"].is_null()
        && restart["unfinished"][0].is_null()
        && !restart["restores"][0].is_null();
    if is_stale {
        restart["restores"] = json!([]);
    }
    is_stale
}

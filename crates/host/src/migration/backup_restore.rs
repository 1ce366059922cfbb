//! Converts the record of a pending restore in a `state.json` that aegis-updates 0.2.0 wrote. The
//! restore is that of a *backup*: the copy of the whole data directory that `--back-up-data` makes, and
//! that a rollback puts back before the previous binary starts.
//!
//! Version 0.2.0 stored the restore in a separate field, `whole_restore`. `Records`, the current state
//! of the data checks, stores it in its record of the restart in progress. Without this conversion, a
//! daemon that is upgraded during a rollback could start the database on half-restored files.

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::data::copy::CopyId;
use aegis_updates_model::data::error::WrongState;
use aegis_updates_model::data::task::DataTask;
use aegis_updates_node::data::records::Records;
use serde::Deserialize;
use serde_json::{Value, json};

/// The old `whole_restore` field: the backup that a rollback must restore before `binary` starts.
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
        // No restart in progress will start this binary, and no file has changed, so there is nothing
        // to record. A later rollback finds the backup without this record.
        if task.is_none() && !self.has_begun {
            return Ok(());
        }
        // The files are half restored even if no restart is recorded, so use the task of an automatic
        // rollback.
        let task = task.unwrap_or_else(|| DataTask::recovery(self.binary));
        records.plan_whole_restore(&task, &self.copy, None);
        if self.has_begun {
            // This marks the planned restore as begun and unfinished, so it runs again before a start.
            records.record_start(None, None)?;
        }
        Ok(())
    }
}

/// Clears a stale `restores` list in the JSON of `state.json`, and returns whether it did.
///
/// `restores` lists the restores that a restart has completed. When version 0.2.0 planned to restore a
/// backup, it kept the entries of the restart's earlier attempts. The current code would take them as
/// proof that the backup has been restored, and would delete the backup.
///
/// Such a restart is recognized by `origin.copy`, the copy from before the update, which later versions
/// clear when they restore a backup. A restart with an `unfinished` restore is left as it is.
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

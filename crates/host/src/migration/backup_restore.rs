//! Converts a pending restore of a backup in a `state.json` that aegis-updates 0.2.0 wrote. A *backup* is
//! the copy of the whole data directory that `--back-up-data` makes. A rollback restores it before the
//! previous binary starts.
//!
//! Version 0.2.0 stored that restore in a separate field, `whole_restore`. Today the file holds
//! `Records`, the state of the data checks, and the restore is part of its `restart`: the entry for the
//! database restart in progress. Without this conversion, a daemon that is upgraded during a rollback
//! could start the database on half-restored files.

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
    /// Adds this restore to the restart in `records`: as planned, or as unfinished if it has begun. A
    /// restart belongs to a *task*, the request to start one binary (its `target`).
    pub(super) fn add_to(self, records: &mut Records) -> Result<(), WrongState> {
        let task = records.restart().map(|restart| restart.task().clone());
        let task = task.filter(|task| task.target == self.binary);
        // No restart in progress will start this binary, and no file has changed, so the restore can be
        // dropped. A later rollback looks for the backup on disk.
        if task.is_none() && !self.has_begun {
            return Ok(());
        }
        // If there is no task at this point, the restore has begun, and it must still be finished. Create
        // the task that an automatic rollback to this binary would have.
        let task = task.unwrap_or_else(|| DataTask::recovery(self.binary));
        records.plan_whole_restore(&task, &self.copy, None);
        if self.has_begun {
            // `record_start` marks the planned restore as unfinished, so the host repeats the restore
            // before it starts the database.
            records.record_start(None, None)?;
        }
        Ok(())
    }
}

/// Clears a stale `restores` list in the JSON of `state.json`, and returns whether it did.
///
/// One restart can span several attempts to start a binary, such as an update and then its rollback.
/// `restores` lists the restores of those attempts. When version 0.2.0 planned to restore the backup, it
/// left the earlier attempts' entries in the list. The current code would take them as proof that the
/// backup has been restored, and would delete the backup.
///
/// The list is stale if all of these hold:
///
/// - The restart restores the backup (`is_unchecked`).
/// - The restart still names the copy from before the update (`origin.copy`). Later versions clear that
///   field when they restore a backup, so version 0.2.0 wrote this restart.
/// - No restore is in progress (`unfinished` is empty). While one is, the current code does not take the
///   backup for restored.
pub(super) fn remove_stale_restores(file: &mut Value) -> bool {
    let Some(restart) = file.pointer_mut("/records/restart") else {
        return false;
    };
    // Index 0 of an empty list is null.
    let is_stale = restart["is_unchecked"] == true
        && !restart["origin"]["copy"].is_null()
        && restart["unfinished"][0].is_null()
        && !restart["restores"][0].is_null();
    if is_stale {
        restart["restores"] = json!([]);
    }
    is_stale
}

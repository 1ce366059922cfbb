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
    /// Adds this restore to the restart in `records`: as planned, or as unfinished if it has begun.
    pub(super) fn add_to(self, records: &mut Records) -> Result<(), WrongState> {
        let task = match records.restart().map(|restart| restart.task()) {
            Some(task) if task.target == self.binary => task.clone(),
            // No restart will start this binary, but the restore must be finished, as in an automatic
            // rollback.
            _ if self.has_begun => DataTask::recovery(self.binary),
            // No file has changed, so the restore can be dropped. A later rollback looks for the backup on
            // disk.
            _ => return Ok(()),
        };
        records.plan_whole_restore(&task, &self.copy, None);
        if self.has_begun {
            // Recording a start, here without a new copy or a fence, marks the planned restore as unfinished.
            // The host then repeats the restore before it starts the database.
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
pub(super) fn remove_stale_restores(file: &mut Value) -> bool {
    let Some(restart) = file.pointer_mut("/records/restart") else {
        return false;
    };
    // Index 0 of an empty or missing list is null.
    let has_entries = |list: &str| !restart[list][0].is_null();
    // The stored name says that the data is not checked after the restore of a backup.
    let restores_backup = restart["is_unchecked"] == true;
    // Later versions clear `origin.copy` when they restore a backup.
    let has_old_form = restores_backup && !restart["origin"]["copy"].is_null();
    // While a restore is unfinished, the current code does not take the backup for restored.
    let is_stale = has_old_form && has_entries("restores") && !has_entries("unfinished");
    if is_stale {
        restart["restores"] = json!([]);
    }
    is_stale
}

//! Converts the record of a `--back-up-data` restore in release 0.2.0.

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
    has_begun: bool,
}

impl WholeRestore {
    pub(super) fn add_to(self, records: &mut Records) -> Result<(), WrongState> {
        let task = records.restart().map(|restart| restart.task().clone());
        let task = task.filter(|task| task.target == self.binary);
        // Otherwise the start finds the copy itself.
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

/// Removes the restores of previous attempts from a restart that was to restore a backup, and returns
/// whether there were any. They would otherwise show that the backup is in place, and get it deleted.
///
/// Such a restart is recognized by its origin's copy, which later releases reset at that restore.
pub(super) fn remove_stale_restores(file: &mut Value) -> bool {
    let Some(restart) = file.pointer_mut("/records/restart") else {
        return false;
    };
    let is_stale = restart["is_unchecked"] == true
        && !restart["origin"]["copy"].is_null()
        && restart["unfinished"][0].is_null()
        && !restart["restores"][0].is_null();
    if is_stale {
        restart["restores"] = json!([]);
    }
    is_stale
}

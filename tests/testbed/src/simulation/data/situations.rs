//! Recognizes rare situations from a model host's true state. The `rare_*` tests assert that their
//! seeds still reach them.

use aegis_updates_model::data::task::DataTask;

use super::database::{CONVERTED_MODEL, OPAQUE_FILE, STRAY_FILE};
use super::host::{Data, ModelHost, SavedCopy};
use super::other_files::{LOG, WIDGETS};

impl ModelHost<'_> {
    /// Records the situations in which `task` is about to be protected.
    pub(super) fn record_task_situations(&mut self, task: &DataTask) {
        let target_format = self.config.conduct_of(task.target).format;
        let installed_format = self.config.conduct_of(self.host.model.installed).format;
        let is_down = self.host.model.running.is_none();
        let data = &mut self.host.data;
        let converted = data.files.get(CONVERTED_MODEL);
        let needs_conversion = converted.is_some_and(|it| it.format > target_format);
        if task.is_rollback && needs_conversion && data.lacks(CONVERTED_MODEL) {
            data.situations
                .insert("a rollback would convert an incomplete model");
        }
        if is_down && installed_format < target_format {
            data.situations
                .insert("a node is down with an older binary installed");
        }
        let requested = task.policy.restore_copy.as_ref();
        let copy = requested.and_then(|it| data.copies.get(it));
        let has_unreadable_file = copy
            .into_iter()
            .flat_map(|it| &it.files)
            .any(|(name, file)| {
                file.format > target_format || [STRAY_FILE, OPAQUE_FILE].contains(name)
            });
        if has_unreadable_file {
            data.situations
                .insert("a requested copy has an unreadable file");
        }
    }

    /// Records that the binary about to be verified is not the target of the protected rollback.
    pub(super) fn record_withdrawn_rollback(&mut self) {
        let running = self.host.model.running.as_ref().map(|it| it.digest);
        let data = &mut self.host.data;
        if let (Some(target), Some(running)) = (data.protected_rollback, running)
            && target != running
        {
            data.situations.insert("a rollback is withdrawn");
        }
    }
}

impl Data {
    /// Records that the file `name` is restored without the rest of `copy`.
    pub(super) fn record_partial_restore(&mut self, name: &str, copy: &SavedCopy) {
        if name == WIDGETS {
            self.situations
                .insert("another file than a log is restored");
        }
        if name == LOG && copy.files.get(LOG).is_some_and(|it| !it.rows.is_empty()) {
            self.situations.insert("a log with records is restored");
        }
    }
}

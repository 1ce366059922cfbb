//! Determines what a rollback would lose by restoring some models from the copy that was saved before the
//! update. It restores nothing itself.
//!
//! | The model's current files | Its records | What the restore loses |
//! |---|---|---|
//! | Are identical to the copy's | Are the same | Only the records that the old binary cannot read |
//! | Differ from the copy's | Are proven equal | Nothing |
//! | Differ from the copy's | Differ, or cannot be compared | Every change since the copy |
//!
//! For example, 0.3.0 (the writer) has rewritten the `documents` files in a format that 0.2.6 (the target)
//! cannot read. If 0.3.0 reads the same documents from the copy as from the current files, no client has
//! changed any, and the restore loses nothing.
//!
//! A file is *unread* in a reading if it has content, but the binary reported no records from it.
//!
//! An `ask_` call returns `Stop::Ask` until the host has gathered its fact and repeats the decision.

use std::collections::BTreeSet;

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::data::{
    Amount, CopyId, Files, Loss, Reading, Trial, does_not_start, models_of,
};

use super::facts::Facts;
use super::questions::Stop;

/// What each binary reads from the copy and from the current files. A reading is `None` if it could not be
/// taken, as when the binary does not start.
struct Readings<'a> {
    /// The counts of the running database.
    live: Option<&'a Reading>,
    target_on_copy: &'a Reading,
    target_on_files: Option<&'a Reading>,
    writer_on_copy: Option<&'a Reading>,
    writer_on_files: Option<&'a Reading>,
}

/// Returns what the target reads from `copy`, and what restoring `models` from it would lose.
///
/// Changes are detected by hashes of the records, which the writer computes for both the copy and the
/// current files. A mere change of the file format is therefore no loss. `target_on_files` is `None` if
/// the target does not start on the current files.
pub(crate) fn cost_of_restore<'a>(
    facts: &'a Facts,
    copy: &CopyId,
    models: &BTreeSet<String>,
    target_on_files: Option<&Reading>,
) -> Result<(&'a Reading, Vec<Loss>), Stop> {
    let ask_for_hashes = |files: &Files, binaries: &[Digest]| {
        facts.ask_for_trial(Trial {
            digests: models.clone(),
            ..Trial::new(files, binaries)
        })
    };
    let both = [facts.task.target, facts.writer];
    let on_copy = ask_for_hashes(&Files::Copy(copy.clone()), &both)?;
    let [target_on_copy, writer_on_copy] = on_copy.readings();
    let target_on_copy = target_on_copy.map_err(does_not_start)?;
    // Skip the trial on the current files if the writer cannot read the copy, because there would be no
    // hashes to compare.
    let writer_on_files = match writer_on_copy {
        Ok(_) => ask_for_hashes(&facts.files(), &[facts.writer])?
            .reading()
            .ok(),
        Err(_) => None,
    };
    let changed = facts.ask_what_changed_since(copy)?;

    let readings = Readings {
        live: facts.counted(),
        target_on_copy,
        target_on_files,
        writer_on_copy: writer_on_copy.ok(),
        writer_on_files,
    };
    Ok((target_on_copy, readings.losses(models, &changed)))
}

impl Readings<'_> {
    /// Returns what restoring `models` loses. `changed` are the models whose files differ from the copy's.
    fn losses(&self, models: &BTreeSet<String>, changed: &BTreeSet<String>) -> Vec<Loss> {
        let mut losses = Vec::new();
        for model in models.intersection(changed) {
            if !self.is_proven_equal(model) {
                losses.push(self.discarded_changes(model));
            }
        }
        // `live` is only the fallback, because a running database can hold records that its files lack.
        let Some(current) = self.writer_on_files.or(self.live) else {
            return losses;
        };
        // For each model with a loss, also name the files that are unread now, although the target reads
        // them in the copy. If an operator repairs those files, the restore may become unnecessary.
        let mut unread_files = self.target_on_copy.unread_by(current);
        unread_files.retain(|unread| losses.iter().any(|loss| loss.model == unread.model));
        losses.extend(unread_files);
        // If a model's files are identical in the copy, restoring them changes nothing. Any `current`
        // record that the target cannot read from them is still lost.
        let identical = models.difference(changed);
        losses.extend(identical.filter_map(|model| current.loss(model, self.target_on_copy)));
        losses
    }

    /// Whether the copy and the current files are proven to hold the same records of `model`. The writer's
    /// hashes must be equal, and there must be no sign that the writer has overlooked records.
    fn is_proven_equal(&self, model: &str) -> bool {
        let (Some(writer_on_copy), Some(writer_on_files)) =
            (self.writer_on_copy, self.writer_on_files)
        else {
            return false;
        };
        // The hashes cover only what the writer reads. Its counts must therefore match those of a second
        // reader: the target for the copy, and the running database for the current files.
        let reads_whole_copy = writer_on_copy.items(model) == self.target_on_copy.items(model);
        let matches_live = self
            .live
            .is_none_or(|live| live.items(model) == writer_on_files.items(model));
        // A faulty writer may erase the model at each start, and would then find both inputs empty. An
        // empty model therefore proves nothing unless `live` confirms it.
        let may_drop_model = !writer_on_copy.has_records(model) && self.live.is_none();
        let reads_all = reads_whole_copy && matches_live && !may_drop_model;
        // If the writer reads a file in the copy but not its current version, the hashes miss whatever
        // clients have written to that file since.
        let has_unread_file = models_of(&writer_on_copy.unread_by(writer_on_files)).contains(model);
        reads_all && !has_unread_file && writer_on_copy.has_same_records(model, writer_on_files)
    }

    /// Describes the loss of a model's changes for the operator: the number of records now and in the
    /// copy, and the files that make the restore necessary because the target cannot read them.
    fn discarded_changes(&self, model: &str) -> Loss {
        // Prefer `live`, because it is what clients see, including unsaved records.
        let current = self.live.or(self.writer_on_files);
        let now = current.and_then(|it| it.total_with_expiring(model));
        let copy = self.target_on_copy.total_with_expiring(model);
        let unread = match self.target_on_files {
            Some(on_files) => self.target_on_copy.files_unread_by(model, on_files),
            None => Vec::new(),
        };
        Loss::new(model, Amount::Changes { now, copy, unread })
    }
}

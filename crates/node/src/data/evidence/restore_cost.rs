//! Before an update, the host makes a *copy* of the data directory. A rollback can restore some models
//! (kinds of data) from that copy, which overwrites their current files. This module determines what such a
//! restore would lose. It restores nothing itself.
//!
//! | The model's current files | Its records | What the restore loses |
//! |---|---|---|
//! | Are identical to the copy's | Are the same | Only the records that the old binary cannot read |
//! | Differ from the copy's | Are proven equal | Nothing |
//! | Differ from the copy's | Differ, or cannot be compared | Every change since the copy |
//!
//! The *target* is the old binary, and the *writer* is the binary that wrote the current files. A
//! *trial* runs a binary on a temporary duplicate of some files, and returns a *reading*: record counts
//! and hashes. Each reading is named after its binary and its input. For example, `writer_on_copy` is
//! what the writer reads from the copy, and `writer_on_files` is what it reads from the current files.
//! `live` holds the counts of the running database, if they are known. A file is *unread* in a reading if
//! it has content, but the binary reported no records from it.
//!
//! `Facts` holds what the host has gathered so far, such as the results of trials. An `ask_` call returns
//! one of those facts. If the fact is missing, the call returns `Stop::Ask`: the host then gathers it, and
//! runs the whole decision again.

use std::collections::BTreeSet;

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::data::{
    Amount, CopyId, Files, Loss, Reading, Trial, does_not_start, models_of,
};

use super::facts::Facts;
use super::questions::Stop;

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

    let live = facts.counted();
    let mut losses = Vec::new();
    for model in models.intersection(&changed) {
        if !is_proven_equal(
            model,
            live,
            target_on_copy,
            writer_on_copy.ok(),
            writer_on_files,
        ) {
            // The loss tells the operator how many records the model has now. Prefer `live` for that
            // number, because it is what clients see, including unsaved records.
            let now = live.or(writer_on_files);
            let loss = discarded_changes(model, now, target_on_copy, target_on_files);
            losses.push(loss);
        }
    }
    // `in_files` is what the current files hold. `live` is only the fallback for it, because a running
    // database can hold records that its files lack.
    if let Some(in_files) = writer_on_files.or(live) {
        // For each model with a loss, also name the files that are unread now, although the target reads
        // them in the copy. If an operator repairs those files, the restore may become unnecessary.
        let mut unread = target_on_copy.unread_by(in_files);
        unread.retain(|file| losses.iter().any(|loss| loss.model == file.model));
        losses.extend(unread);
        // If a model's files are identical in the copy, restoring them changes nothing. Any record that
        // the target cannot read from them is still lost.
        let identical = models.difference(&changed);
        losses.extend(identical.filter_map(|model| in_files.loss(model, target_on_copy)));
    }
    Ok((target_on_copy, losses))
}

/// Whether the copy and the current files are proven to hold the same records of `model`. The writer's
/// hashes must be equal, and there must be no sign that the writer has overlooked records.
fn is_proven_equal(
    model: &str,
    live: Option<&Reading>,
    target_on_copy: &Reading,
    writer_on_copy: Option<&Reading>,
    writer_on_files: Option<&Reading>,
) -> bool {
    let Some((writer_on_copy, writer_on_files)) = writer_on_copy.zip(writer_on_files) else {
        return false;
    };
    // The hashes cover only what the writer reads. Its counts per table or collection (`items`) must
    // therefore match those of a second reader: the target for the copy, and the running database for
    // the current files.
    let reads_whole_copy = writer_on_copy.items(model) == target_on_copy.items(model);
    let matches_live = live.is_none_or(|live| live.items(model) == writer_on_files.items(model));
    // A faulty writer may erase the model at each start, and would then find both inputs empty. An
    // empty model therefore proves nothing unless `live` confirms it.
    let may_drop_model = !writer_on_copy.has_records(model) && live.is_none();
    let reads_all = reads_whole_copy && matches_live && !may_drop_model;
    // If the writer reads a file in the copy but not its current version, the hashes miss whatever clients
    // have written to that file since.
    let has_unread_file = models_of(&writer_on_copy.unread_by(writer_on_files)).contains(model);
    reads_all && !has_unread_file && writer_on_copy.has_same_records(model, writer_on_files)
}

/// Describes the loss of a model's changes for the operator: the number of records now and in the
/// copy, and the files that make the restore necessary because the target cannot read them.
fn discarded_changes(
    model: &str,
    now: Option<&Reading>,
    target_on_copy: &Reading,
    target_on_files: Option<&Reading>,
) -> Loss {
    let now = now.and_then(|now| now.total_with_expiring(model));
    let copy = target_on_copy.total_with_expiring(model);
    let unread = target_on_files.map(|it| target_on_copy.files_unread_by(model, it));
    let unread = unread.unwrap_or_default();
    Loss::new(model, Amount::Changes { now, copy, unread })
}

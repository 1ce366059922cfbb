//! Determines what a rollback would discard by restoring some models (kinds of data) from the copy
//! that was made before the update. It restores nothing itself.
//!
//! | The model's current files | Its records | Loss |
//! |---|---|---|
//! | Equal the copy's | | What the target still does not read |
//! | Differ | Are proven equal | None |
//! | Differ | Differ, or cannot be compared | Every change since the copy |
//!
//! The *target* is the old binary, and the *writer* is the one that wrote the current files. Each is
//! run on scratch files in a *trial*, and its reading (record counts and hashes) is named after the
//! binary and its input: `writer_on_copy` is what the writer reads from the copy, and
//! `writer_on_files` what it reads from the current files. `live` is the running process's count.
//!
//! An `ask_` call returns a fact that the host has gathered. If the fact is missing, the call
//! returns `Stop::Ask`: the host then gathers it, and runs the whole decision again.

use std::collections::BTreeSet;

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::data::{
    Amount, CopyId, Files, Loss, Reading, Trial, does_not_start, models_of,
};

use super::facts::Facts;
use super::questions::Stop;

/// Returns what the target reads from `copy`, and what restoring `models` from it would lose.
///
/// The writer hashes the records of both the copy and the current files, so a change of the file
/// format alone is no loss. `target_on_files` is `None` if the target does not start on those files.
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
    // Without the writer's reading of the copy, a trial on the files has nothing to be compared with.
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
            // The operator is told what clients see, including unsaved records, so `live` comes first.
            let now = live.or(writer_on_files);
            let loss = discarded_changes(model, now, target_on_copy, target_on_files);
            losses.push(loss);
        }
    }
    // These checks concern the files. A process can hold records that they lack, so `live` comes last.
    if let Some(in_files) = writer_on_files.or(live) {
        // Name the files from which even the writer reads nothing. An operator who repairs them may
        // need no restore.
        let mut unread = target_on_copy.unread_by(in_files);
        unread.retain(|file| losses.iter().any(|loss| loss.model == file.model));
        losses.extend(unread);
        // Restoring identical files does not make the target read more of them.
        let identical = models.difference(&changed);
        losses.extend(identical.filter_map(|model| in_files.loss(model, target_on_copy)));
    }
    Ok((target_on_copy, losses))
}

/// Whether the writer reads the whole model, with the same records, from the copy and the files.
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
    // Equal hashes cover only what the writer reads, so another reader must confirm its counts.
    let reads_whole_copy = writer_on_copy.items(model) == target_on_copy.items(model);
    let matches_live = live.is_none_or(|live| live.items(model) == writer_on_files.items(model));
    // A writer that drops a model at each start finds it empty in both, which proves nothing.
    let may_drop_model = !writer_on_copy.has_records(model) && live.is_none();
    let reads_all = reads_whole_copy && matches_live && !may_drop_model;
    // A file that yields nothing may still hold what clients wrote.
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

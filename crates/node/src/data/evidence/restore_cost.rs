//! Reports what restoring models from a copy would discard. It restores nothing, and a changed
//! file is a loss unless its records are proven to equal the copy's.
//!
//! | The model's files | Its records | Loss |
//! |---|---|---|
//! | Equal the copy's | | What the target still does not read |
//! | Differ | Are proven equal | None |
//! | Differ | Differ, or cannot be compared | Every change since the copy |
//!
//! A trial's reading is named after its binary and its input: `writer_on_copy` is what the writer
//! reads from the copy, and `writer_on_files` what it reads from the current files. `live` is the
//! running process's count.

use std::collections::BTreeSet;

use aegis_updates_model::data::{
    Amount, CopyId, Files, Loss, Reading, Trial, does_not_start, models_of,
};

use super::facts::Facts;
use super::questions::Stop;

/// Compares the content of `models` in the files with that in `copy`. The same binary hashes both,
/// so the file format does not matter. Returns `target_on_copy` and the losses.
pub(crate) fn cost_of_restore<'a>(
    facts: &'a Facts,
    copy: &CopyId,
    models: &BTreeSet<String>,
    target_on_files: Option<&Reading>,
) -> Result<(&'a Reading, Vec<Loss>), Stop> {
    let hashing = |files: &Files, binaries| {
        facts.trial(Trial {
            digests: models.clone(),
            ..Trial::new(files, binaries)
        })
    };
    let (both, writer) = ([facts.task.target, facts.writer], [facts.writer]);
    let on_copy = hashing(&Files::Copy(copy.clone()), &both)?;
    let [target_on_copy, writer_on_copy] = on_copy.readings();
    let target_on_copy = target_on_copy.map_err(does_not_start)?;
    // Without the writer's reading of the copy, a trial on the files has nothing to be compared with.
    let writer_on_files = match writer_on_copy {
        Ok(_) => hashing(&facts.files(), &writer)?.reading().ok(),
        Err(_) => None,
    };
    let changed = facts.changed_since(copy)?;

    let live = facts.counted();
    let by_writer = writer_on_copy.ok().zip(writer_on_files);
    let mut losses = Vec::new();
    for model in models.intersection(&changed) {
        if !is_proven_equal(live, model, target_on_copy, by_writer) {
            // The operator is told what clients see, including unsaved records, so `live` comes first.
            let now = live.or(writer_on_files);
            let loss = discarded_changes(model, now, target_on_copy, target_on_files);
            losses.push(loss);
        }
    }
    // These checks concern the files. A process can hold records that they lack, so `live` comes last.
    if let Some(in_files) = writer_on_files.or(live) {
        // These files are named, because an operator who repairs them may need no restore.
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
    live: Option<&Reading>,
    model: &str,
    target_on_copy: &Reading,
    by_writer: Option<(&Reading, &Reading)>,
) -> bool {
    let Some((writer_on_copy, writer_on_files)) = by_writer else {
        return false;
    };
    // Equal hashes cover only what the writer reads, so another reader must confirm its counts.
    let reads_whole_copy = writer_on_copy.items(model) == target_on_copy.items(model);
    let matches_live = live.is_none_or(|live| live.items(model) == writer_on_files.items(model));
    // A writer that drops a model at each start reads the same nothing from both.
    let may_drop_model = !writer_on_copy.has_records(model) && live.is_none();
    let reads_all = reads_whole_copy && matches_live && !may_drop_model;
    // A file that yields nothing may still hold what clients wrote.
    let has_unread_file = models_of(&writer_on_copy.unread_by(writer_on_files)).contains(model);
    reads_all && !has_unread_file && writer_on_copy.has_same_records(model, writer_on_files)
}

/// Describes the loss of a model's changes, with the files that make its restore necessary.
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

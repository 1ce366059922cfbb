//! Finds what a rollback or a `--restore-copy` loses of the files that belong to no known model, and plans
//! the restore of those that cannot stay as they are.
//!
//! For example, the new release keeps a write-ahead log in `wal/`, which the old binary never opens. The
//! rollback loses the records in that log. It also restores `wal` from the copy, because a later update
//! would otherwise replay the log over newer data.
//!
//! This file gathers the *listings* (paths, each with a summary of its content) into a `Rollback`, whose
//! `risks` judges them. An `ask_` call returns `Stop::Ask` until the host has gathered its fact. An *entry* is
//! a file or directory at the top of the data directory, such as `wal`.
//!
//! | A file's `Risk` | Meaning | Restored from the copy |
//! |---|---|---|
//! | `Hidden` | The target ignores it, but a later update can read it again | No |
//! | `Unreadable` | The target cannot use it as it is, or it is a log that the target ignores | Yes |
//! | `Mismatched` | It is a log that is newer than the models that this start restores | Yes |

use std::collections::BTreeMap;

use aegis_updates_model::data::{
    Amount, CopyId, CopyKind, Files, Loss, OtherFiles, Start, TrialOutcome, entry_of, has_wal_name,
};
use aegis_updates_model::plans::data_policy::OTHER_FILES;

use super::listings::{ask_for_clean_stops, ask_for_listing};
use super::{add_restore, possibly_changed};
use crate::data::decision::proposal::uncounted_changes;
use crate::data::evidence::{Facts, Live, Risk, Rollback, Stop, filled_entries};

/// Stands for the listing of a copy that does not exist.
static NO_FILES: OtherFiles = OtherFiles::new();

/// Returns the losses, and adds the restores to `start`. If nothing is at risk, it records the safe entries
/// in `start.cleared_entries`, so that the check after the stop need not repeat their trials.
pub(super) fn losses(facts: &Facts, start: &mut Start) -> Result<Vec<Loss>, Stop> {
    let Some(rollback) = gather_listings(facts, start)? else {
        return Ok(Vec::new());
    };
    let risks = rollback.risks();
    if risks.is_empty() {
        start.cleared_entries = rollback.safe_entries();
        return Ok(Vec::new());
    }
    let to_restore = paths_with(&risks, &[Risk::Unreadable, Risk::Mismatched]);
    // The loss names the files that the target will not read. If the writer has renamed a file, `risks`
    // has both paths, so drop the one that no longer exists.
    let mut unread = paths_with(&risks, &[Risk::Unreadable, Risk::Hidden]);
    unread.retain(|path| rollback.now.contains_key(path));

    let source = source_copy(facts, start);
    let mut losses = vec![discarded_changes(source.as_ref(), unread)];
    if let Some(copy) = &source {
        if rollback.revives_log(&to_restore) {
            losses.extend(overwritten_by_old_log(facts, copy)?);
        }
        // A running database's files may still change, so the restore is added only once it has stopped.
        if facts.live == Live::Stopped {
            add_restore(start, copy, &to_restore);
        }
    }
    Ok(losses)
}

fn paths_with(risks: &BTreeMap<String, Risk>, kinds: &[Risk]) -> Vec<String> {
    let matching = risks.iter().filter(|(_, risk)| kinds.contains(risk));
    matching.map(|(path, _)| path.clone()).collect()
}

/// Returns a loss for each model whose newer values may be overwritten when the database replays the log
/// from `copy`. Restoring those models too would discard even more.
fn overwritten_by_old_log(facts: &Facts, copy: &CopyId) -> Result<Vec<Loss>, Stop> {
    // The log is taken to cover every model with known files, except those that Aegis 0.5.0 or an operator
    // has added (`in_other_files`).
    let logged = &facts.layout.restorable - &facts.layout.in_other_files;
    let overwritten = &possibly_changed(facts, copy)? & &logged;
    Ok(uncounted_changes(&overwritten))
}

/// Returns the copy from which other files are restored: the one from which `start` restores models, or
/// else the one that was saved before the target was updated.
fn source_copy(facts: &Facts, start: &Start) -> Option<CopyId> {
    let before_update = facts.targets_copy(CopyKind::BeforeUpdate);
    start.restored_copy().or(before_update).cloned()
}

/// Gathers the listings by which a rollback is judged. Returns `None` if no file is at stake, or if the
/// files can be judged only after the database has stopped.
fn gather_listings<'a>(facts: &'a Facts, start: &Start) -> Result<Option<Rollback<'a>>, Stop> {
    let changes_binary = facts.writer != facts.task.target;
    let restored = start.restored_copy();
    let changes_nothing = restored.is_none() && !changes_binary;
    let awaits_stop = facts.live != Live::Stopped && facts.task.policy.skip_rehearsal;
    if changes_nothing || awaits_stop {
        return Ok(None);
    }
    let now = ask_for_listing(facts, facts.files())?;
    if restored.is_none() && filled_entries(now).is_empty() {
        return Ok(None);
    }
    let copy = match source_copy(facts, start) {
        Some(copy) => ask_for_listing(facts, Files::Copy(copy))?,
        None => &NO_FILES,
    };
    let rollback = Rollback {
        now,
        copy,
        // What the new release wrote before any client reached it, which is no client's data.
        baselines: facts.file_history.baselines_after(facts.task.target),
        // The trials below fill in these two, and `target_reads_less`.
        after_writer: None,
        after_target: None,
        changes_binary,
        restores_models: restored.is_some(),
        target_reads_less: false,
    };
    // `suspects` are the files that differ from the copy. If all are in cleared entries, skip the slow
    // trials. A file that is named like a log is always checked again.
    let is_cleared =
        |path: &&str| start.cleared_entries.contains(entry_of(path)) && !has_wal_name(path);
    if rollback.suspects().iter().all(is_cleared) {
        return Ok(None);
    }
    match facts.live {
        Live::Stopped => add_separate_trials(facts, rollback).map(Some),
        Live::Counted(_) | Live::Uncounted { .. } => add_joint_trial(facts, rollback),
    }
}

/// Used once the database has stopped. Asks for one trial of the writer and one of the target. Adds to
/// `known` the listing after each trial, and whether the target counts fewer records than the writer.
///
/// Each binary gets a fresh scratch copy. On a shared one, the writer would apply and empty the log, so
/// the target would not be tested on the log that it will find at its real start.
fn add_separate_trials<'a>(
    facts: &'a Facts,
    mut known: Rollback<'a>,
) -> Result<Rollback<'a>, Stop> {
    let writer_trial = ask_for_clean_stops(facts, &[facts.writer])?;
    let target_trial = ask_for_clean_stops(facts, &[facts.task.target])?;
    known.after_writer = writer_trial.and_then(|trial| trial.stops.first());
    known.after_target = target_trial.and_then(|trial| trial.stops.first());
    if let Some(Ok(writer)) = writer_trial.map(TrialOutcome::reading)
        && let Some(Ok(target)) = target_trial.map(TrialOutcome::reading)
    {
        let comparable =
            writer.only(|model| !writer.is_approximate(model) && facts.is_stored(model));
        known.target_reads_less = !comparable.losses(target).is_empty();
    }
    Ok(known)
}

/// Used while the database runs. Asks for a trial of the writer and then the target on one scratch copy,
/// and adds to `known` the listing after each. The live database may have unsaved data, so the files that
/// the writer leaves in the trial replace `known.now`. Returns `None` if the trial has no such listing.
fn add_joint_trial<'a>(
    facts: &'a Facts,
    mut known: Rollback<'a>,
) -> Result<Option<Rollback<'a>>, Stop> {
    let trial = ask_for_clean_stops(facts, &[facts.writer, facts.task.target])?;
    let Some([stopped, later @ ..]) = trial.map(|trial| &trial.stops[..]) else {
        return Ok(None);
    };
    known.now = stopped;
    known.after_writer = Some(stopped);
    known.after_target = later.first();
    Ok(Some(known))
}

/// Returns the loss of a rollback. It names the files that the target cannot read (`unread`). If there
/// are none, it names the copy `source`, because the changes since that copy are discarded.
fn discarded_changes(source: Option<&CopyId>, unread: Vec<String>) -> Loss {
    let amount = match source {
        Some(copy) if unread.is_empty() => Amount::ChangesSince(copy.clone()),
        _ => Amount::Changes {
            now: None,
            copy: None,
            unread,
        },
    };
    Loss::new(OTHER_FILES, amount)
}

//! Finds losses by comparing what the *target*, the binary to start, reads with the data as it was
//! before.
//!
//! A *model* is a kind of data, such as `sql`. A *reading* is what one binary finds in each model, and a
//! *trial* takes a reading on a scratch copy of the files. A binary is *verified* once it has passed the
//! data checks after its start.
//!
//! The `unreadable` module normally compares the target with the binary that wrote the files. That is not
//! enough if the writer no longer starts, or is unverified and so may itself have lost data. This module
//! then uses an earlier reading. Clients may have deleted records since, so a lower count alone proves
//! nothing. Only *damage* counts, which no client can cause:
//!
//! | Damage | The target, in its trial |
//! |---|---|
//! | An unread file | Has the model, but gets no record from the file |
//! | An ignored file | Lacks the model, although the file has content |
//! | A vanished model | Counts no record, and no file confirms that the model is empty |
//!
//! An `ask_` call returns a fact that the host has gathered. If the fact is missing, the call
//! returns `Stop::Ask`: the host then gathers it, and runs the whole decision again.

use aegis_updates_model::data::{CopyKind, Files, Loss, Reading, Trial, merge};

use super::facts::Facts;
use super::questions::Stop;
use super::situation::Situation;

/// Returns the damage that the target's reading shows in the models that are stored in files.
///
/// Damage from before the update is no loss. The target is therefore compared with a *baseline*, the best
/// earlier reading that is available:
///
/// | Baseline, in order | Reported |
/// |---|---|
/// | The last verified reading (`facts.earlier`) | Newly unread or ignored files, and vanished models |
/// | A trial of the newest copy | Newly unread or ignored files. The copy may be old, so its counts are not used |
/// | None | Every unread or ignored file |
pub(super) fn find(facts: &Facts, target: &Reading) -> Result<Vec<Loss>, Stop> {
    let bad_files_since =
        |baseline: &Reading| merge(baseline.unread_by(target), baseline.ignored_by(target));
    let all_bad_files = bad_files_since(&Reading::default());
    let mut damage = match &facts.earlier {
        Some(verified) => merge(verified.damaged_by(target), verified.ignored_by(target)),
        // A trial of the copy could only show that a bad file was already bad. No file is bad, so skip
        // it.
        None if all_bad_files.is_empty() => Vec::new(),
        None => ask_to_read_newest_copy(facts)?.map_or(all_bad_files, bad_files_since),
    };
    damage.retain(|loss| facts.is_stored(&loss.model));
    Ok(damage)
}

/// Asks for a trial of the newest copy from before an update, with the binary that wrote it.
/// Returns `None` if there is no such copy, or if that binary does not start.
fn ask_to_read_newest_copy(facts: &Facts) -> Result<Option<&Reading>, Stop> {
    let kinds = [CopyKind::BeforeUpdate, CopyKind::WholeDirectory];
    let copies = facts.copies.iter().filter(|it| kinds.contains(&it.kind));
    let Some(copy) = copies.max_by_key(|it| it.created_unix_ms) else {
        return Ok(None);
    };
    let trial = Trial::new(&Files::Copy(copy.id.clone()), copy.binary.as_slice());
    Ok(facts.ask_for_trial(trial)?.reading().ok())
}

/// Returns the losses that remain after an unverified binary has run while clients could reach it
/// (`Situation::Exposed`), and nothing in any other situation. They are the records that this binary
/// lacked and that the target does not bring back, and the damage from `find`. `unverified` is the
/// unverified binary's current reading, if there is one.
///
/// `Exposed::suspect` is not used. It names the models in which an even earlier start lacked records.
/// Those may have returned since, so it proves no loss. The checks after the target's start cover those
/// models.
pub(super) fn left_by_unverified_binary(
    facts: &Facts,
    target: &Reading,
    unverified: Option<&Reading>,
) -> Result<Vec<Loss>, Stop> {
    let Situation::Exposed { missing, .. } = &facts.situation else {
        return Ok(Vec::new());
    };
    let mut still_missing = Vec::new();
    for loss in missing {
        // Without the verified counts, nothing can show that the records are back.
        let Some(verified) = &facts.earlier else {
            still_missing.push(loss.clone());
            continue;
        };
        // If the unverified binary's count is back at the verified one, clients may have written new
        // records in place of the lost ones. The loss then stands even if the target has a full count.
        let has_full_count = |now: &Reading| verified.loss(&loss.model, now).is_none();
        let may_be_masked = loss.records().is_some() && unverified.is_some_and(has_full_count);
        match verified.loss(&loss.model, target) {
            Some(lacked_by_target) => still_missing.push(lacked_by_target),
            None if may_be_masked => still_missing.push(loss.clone()),
            None => {}
        }
    }
    Ok(merge(still_missing, find(facts, target)?))
}

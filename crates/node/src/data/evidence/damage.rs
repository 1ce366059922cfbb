//! Finds the data that the target would lose, by comparing its reading with an earlier one.
//!
//! Normally the `unreadable` module finds losses, by comparing the target's reading with the writer's.
//! That is not enough if the writer no longer starts, or is unverified and so may itself have lost data.
//! Clients may have deleted records since the earlier reading, so a lower count alone proves nothing. The
//! only proof of a loss is *damage*, which no client can cause:
//!
//! | Damage | The target, in its trial |
//! |---|---|
//! | An unread file | Supports the file's model, but gets no record from the file |
//! | An ignored file | Does not support the file's model, although the file has content |
//! | A vanished model | Counts no record in a model that had some, and no file shows that it was emptied |
//!
//! An `ask_` call returns a fact that the host has gathered. If the fact is missing, the call
//! returns `Stop::Ask`: the host then gathers it, and runs the whole decision again.

use aegis_updates_model::data::{CopyKind, Files, Loss, Reading, Trial, merge};

use super::facts::Facts;
use super::questions::Stop;
use super::situation::Situation;

/// Returns the damage that the target's reading shows. Models that exist only in memory are left out.
///
/// A file that was already unread or ignored before the update is not the target's fault. The target's
/// reading is therefore compared with a *baseline*, the first of these earlier readings that is
/// available:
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
        // A *bad* file is one that is unread or ignored. A trial of the copy could only show that such a
        // file was already bad before, so skip the trial if there is none.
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

/// Returns the losses that would remain after the target's start, if clients may already have written
/// through an unverified binary (`Situation::Exposed`). Returns an empty list in any other situation.
///
/// `missing` lists the records that the unverified binary lacked after its start. The result has those
/// that the target does not bring back, and the damage from `find`. `unverified` is the unverified
/// binary's current reading, if there is one.
///
/// `Exposed` also has a field `suspect`, the models in which an even earlier start lacked records. It is
/// ignored here, because those records may have returned since. The checks after the target's start cover
/// those models.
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
        // If the unverified binary now counts as many records as the verified reading, clients may have
        // written new records that mask the lost ones. A full count by the target then does not prove
        // that the lost records are back, so the loss is still reported.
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

//! Finds losses by comparing the *target*, the binary to start, with the data as it was before.
//!
//! `unreadable` normally compares the target with the binary that wrote the files. That is not enough
//! if this binary no longer starts, or is *unverified*: it has not passed the checks after its start,
//! and may itself have lost data.
//!
//! Clients may have deleted records since any earlier count, so a lower count alone proves nothing.
//! *Damage* is what no client can cause in a *model* (a kind of data):
//!
//! | Damage | The target, in its trial on a scratch copy |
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

/// Returns the damage that the target's reading shows in the stored models.
///
/// Damage from before the update is no loss, so the target is compared with the best baseline there is:
///
/// | Baseline, in order | Reported |
/// |---|---|
/// | The last verified reading | Newly unread or ignored files, and vanished models |
/// | A trial of the newest copy | Newly unread or ignored files. The copy may be old, so its counts are not used |
/// | None | Every unread or ignored file |
pub(super) fn find(facts: &Facts, target: &Reading) -> Result<Vec<Loss>, Stop> {
    let bad_files_since =
        |baseline: &Reading| merge(baseline.unread_by(target), baseline.ignored_by(target));
    let all_bad_files = bad_files_since(&Reading::default());
    let mut damage = match &facts.earlier {
        Some(verified) => merge(verified.damaged_by(target), verified.ignored_by(target)),
        // The copy could only excuse a bad file, so its trial is not needed.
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

/// Returns what an unverified binary that clients could reach has lost, unless the target reads it
/// again. `unverified` is what that binary reads now, if that is known.
///
/// `Exposed::suspect` is not used. It names what an attempt before the last one lacked, which may have
/// returned since, so it proves no loss. Those models are checked strictly after the start instead.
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
        // If the binary that lost the records has regained its count, clients may have written new
        // ones in their place. A full count of the target then proves nothing.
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

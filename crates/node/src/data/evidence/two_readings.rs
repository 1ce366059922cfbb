//! Compares what the writer and the target read from the same files in one trial, and rules out expiry as
//! the cause of a difference.
//!
//! Some records, such as a metric's data points, expire. They can do so between the two runs, which looks
//! like a loss. If expiry could explain a lower count, each binary reads the data again in a new trial
//! (`writer_again` and `target_again`). This example shows the number of data points in one metric:
//!
//! | `writer` | `target` | `writer_again` | `target_again` | Result |
//! |---|---|---|---|---|
//! | 100 | 40 | 100, same oldest point | 40 | A loss: the difference repeats |
//! | 100 | 40 | 100, same oldest point | 100 | No loss: it does not repeat |
//! | 100 | 40 | 30, oldest point gone | 10 | No loss: the metric is expiring, so its counts are ignored |
//! | 100 | 40 | Does not start | | A loss: the first difference stands |
//!
//! An `ask_` call returns `Stop::Ask` until the host has run the trial and repeats the decision.

use aegis_updates_model::data::{Loss, Reading, merge};

use super::facts::Facts;
use super::questions::Stop;

/// Returns what the target lost of the writer's data: fewer records, emptied files or changed values.
pub(super) fn lost_by_target(
    facts: &Facts,
    writer: &Reading,
    target: &Reading,
) -> Result<Vec<Loss>, Stop> {
    let mut fewer_records = Vec::new();
    for loss in writer.losses(target) {
        fewer_records.extend(rule_out_expiry(facts, loss, writer, target)?);
    }
    // A model that the writer could not count is checked by its files: the target must not empty them.
    let emptied_files = writer.emptied_by(target);
    let mut changed_values = writer.changed_values(target);
    // The host assumes that the current binary is the writer. That is wrong if an operator has installed an
    // older binary by hand, which may be unable to read the files. The target then seems to change values
    // that it merely recovers. So ignore a model's changed values if the writer read none of its records,
    // and the target reads files of it that the writer could not.
    changed_values.retain(|loss| {
        writer.has_records(&loss.model) || target.files_unread_by(&loss.model, writer).is_empty()
    });
    Ok(merge(merge(fewer_records, emptied_files), changed_values))
}

/// Returns the part of `loss` that expiry does not explain.
///
/// If the records have expired, the writer no longer finds them either. Clients may have added records since
/// the first trial, so the writer's new count is compared with a new count by the target.
fn rule_out_expiry(
    facts: &Facts,
    loss: Loss,
    writer: &Reading,
    target: &Reading,
) -> Result<Option<Loss>, Stop> {
    let ask_to_read_again = |binary| facts.ask_for_confirming_trial(&[binary], &loss.model);
    if loss.all_items(|model, item| writer.may_expire(model, item))
        && let Ok(writer_again) = ask_to_read_again(facts.writer)?.reading()
        && let Ok(target_again) = ask_to_read_again(facts.task.target)?.reading()
    {
        let expected = shrunk_without_expiry(writer, target, writer_again);
        return Ok(expected.loss(&loss.model, target_again));
    }
    Ok(Some(loss))
}

/// Returns the counts that a binary must reach when it reads again, for its lower counts to be no loss.
///
/// `lower` is that binary's original reading, which fell short of the other binary's `reference`. The result
/// is `reference_again`, reduced to the items that fell short. It omits an item whose oldest record has
/// gone since `reference`. Such an item is expiring, which explains a lower count even if that repeats.
pub(super) fn shrunk_without_expiry(
    reference: &Reading,
    lower: &Reading,
    reference_again: &Reading,
) -> Reading {
    let mut expected = reference_again.clone();
    expected.retain(|model, item, _| {
        let has_shrunk = match (reference.count(model, item), lower.count(model, item)) {
            (Some(before), Some(after)) => after < before,
            (Some(_), None) => true,
            (None, _) => false,
        };
        // The timestamp of the item's oldest record.
        let oldest = |it: &Reading| it.oldest.get(model)?.get(item).copied();
        let is_expiring = match (oldest(reference), oldest(reference_again)) {
            (Some(then), Some(now)) => now > then,
            // Only the repeat has the time of the oldest record. Nothing shows that it is the same
            // record as before, so assume expiry.
            (None, Some(_)) => true,
            (_, None) => false,
        };
        has_shrunk && !is_expiring
    });
    expected
}

//! Finds the stored data that the target does not read. It only reports losses, and changes nothing.
//!
//! A binary cannot read data only if another binary reads more from the same files, or if it gets
//! nothing from a file. A lower count than the live database's only prompts that comparison, because
//! clients delete records and keys expire.
//!
//! Every case also reports the files that the target newly gets nothing from, and what an
//! unverified binary has already lost. The parent module defines hidden, ignored, unread and damage.

use std::collections::BTreeSet;

use aegis_updates_model::data::{CopyKind, Files, Loss, Reading, Trial, merge};

use super::facts::Facts;
use super::questions::Stop;
use super::situation::Situation;
use super::trials::{compares_values, writer_then_target};
use super::unsaved;

#[derive(Default)]
pub(crate) struct Shortfall {
    /// What the files hold, or held before an unverified binary ran, and the target does not read.
    pub unreadable: Vec<Loss>,
    /// What only the live process holds.
    pub unsaved: Vec<Loss>,
    /// The models whose files changed while they were copied for a trial.
    pub torn: BTreeSet<String>,
    /// The comparison was postponed or lacks the target's reading, so an empty `unreadable` proves nothing.
    pub is_inconclusive: bool,
}

/// What the target's reading is compared with.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Case<'a> {
    /// The target reads all that the live database counts, and no values are compared.
    CountsAgree,
    /// What the writer read, and what the target read after it, if it started then.
    WriterReads(&'a Reading, Option<&'a Reading>),
    /// The writer does not start and there is no live count, so only the target can find damage.
    NoOtherReader,
    /// The writer does not start, and clients still change the live count. Refusing on that count
    /// could block the rollback of a broken binary, so the drained node is tried again.
    AwaitsDrain,
    /// The writer does not start. A lower count is a loss if a recount confirms it.
    OnlyLiveCount(&'a Reading),
}

/// Returns the case, and the torn models of the writer's trial if it needed one.
fn classify<'a>(
    facts: &'a Facts,
    target: &'a Reading,
) -> Result<(Case<'a>, BTreeSet<String>), Stop> {
    if let Some(live) = facts.counted()
        && suspected_losses(facts, live, target).is_empty()
        && unsaved::renamed_tables(live, target).is_empty()
        && !compares_values(facts)
    {
        return Ok((Case::CountsAgree, BTreeSet::new()));
    }
    if facts.writer == facts.task.target {
        return Ok((Case::WriterReads(target, Some(target)), BTreeSet::new()));
    }
    let trial = writer_then_target(facts)?;
    let case = match (trial.writer, facts.counted()) {
        (Some(writer), _) => Case::WriterReads(writer, trial.target.ok()),
        (None, None) => Case::NoOtherReader,
        (None, Some(_)) if facts.is_rehearsal() && facts.task.is_rollback => Case::AwaitsDrain,
        (None, Some(live)) => Case::OnlyLiveCount(live),
    };
    Ok((case, trial.torn.clone()))
}

/// Returns what `target` lacks. `torn` are the torn models of the trial that it comes from.
pub(crate) fn find(
    facts: &Facts,
    target: &Reading,
    torn: &BTreeSet<String>,
) -> Result<Shortfall, Stop> {
    let (case, also_torn) = classify(facts, target)?;
    let already_lost = lost_by_unverified_binary(facts, target, case)?;
    let torn: BTreeSet<String> = torn | &also_torn;
    let unread_records = match case {
        Case::CountsAgree | Case::AwaitsDrain => Vec::new(),
        Case::WriterReads(writer, Some(target_next)) => compare(facts, writer, target_next)?,
        // The target starts on the files as they are, but not after the writer's restart, so
        // there are no two readings of the same files. This proves no loss, but rules none out.
        // `unread_files` still applies, and after the real start `procedure::verify` keeps a node
        // with missing data out of rotation.
        Case::WriterReads(_, None) => Vec::new(),
        Case::NoOtherReader => damage(facts, target)?,
        Case::OnlyLiveCount(live) => confirmed_by_recount(facts, live, target)?,
    };
    let unread_files = match (facts.counted(), case) {
        (Some(live), _) => merge(live.hidden_by(target), live.unread_by(target)),
        (None, Case::WriterReads(writer, _)) => writer.unread_by(target),
        // `damage` has reported them.
        (None, _) => Vec::new(),
    };
    let is_torn = |model: &str| torn.contains(model);
    let unsaved = match case {
        Case::WriterReads(writer, _) => unsaved::find(facts, target, writer, is_torn)?,
        // Only the writer can tell a record that is not in the files from one that the target skips.
        _ => Vec::new(),
    };
    Ok(Shortfall {
        unreadable: merge(merge(already_lost, unread_records), unread_files),
        unsaved,
        torn,
        is_inconclusive: matches!(case, Case::AwaitsDrain | Case::WriterReads(_, None)),
    })
}

fn is_stored(facts: &Facts, loss: &Loss) -> bool {
    !facts.layout.in_memory.contains(&loss.model)
}

/// Returns the counts that are lower than the live database's. `lost_with_process` reports the
/// models that are only in memory.
fn suspected_losses(facts: &Facts, live: &Reading, target: &Reading) -> Vec<Loss> {
    let mut losses = live.losses(target);
    losses.retain(|loss| is_stored(facts, loss) || target.has_records(&loss.model));
    losses
}

/// Returns the lower counts that neither clients nor expiry explain.
fn confirmed_by_recount(
    facts: &Facts,
    live: &Reading,
    target: &Reading,
) -> Result<Vec<Loss>, Stop> {
    let recount = facts.recount()?;
    let mut losses = live.losses(target);
    losses.retain(|loss| {
        let is_steady = live.items(&loss.model) == recount.items(&loss.model);
        is_stored(facts, loss) && is_steady && !live.is_approximate(&loss.model)
    });
    Ok(losses)
}

/// Returns what went missing under an unverified binary, unless the target reads it again.
///
/// The target's count shows that, unless the binary that lost the records has regained its count too.
/// Clients may then have written new records in their place. If that binary cannot be counted, the
/// target's count is the only evidence.
///
/// `Exposed::suspect` is not used. It names what an attempt before the last one lacked, which may have
/// returned since, so it proves no loss. After the start, `procedure::comparison` lets no client explain
/// a lower count in those models. `conversion` must reject them, because a converted model is
/// compared with its export and no longer with the origin.
fn lost_by_unverified_binary(
    facts: &Facts,
    target: &Reading,
    case: Case<'_>,
) -> Result<Vec<Loss>, Stop> {
    let Situation::Exposed { missing, .. } = &facts.situation else {
        return Ok(Vec::new());
    };
    let in_trial = match case {
        Case::WriterReads(writer, _) if facts.writer != facts.task.target => Some(writer),
        _ => None,
    };
    let unverified = facts.counted().or(in_trial);
    let still_missing = missing.iter().filter_map(|loss| {
        let Some(earlier) = &facts.earlier else {
            return Some(loss.clone());
        };
        let has_regained = |now: &Reading| earlier.loss(&loss.model, now).is_none();
        let may_be_masked = loss.records().is_some() && unverified.is_some_and(has_regained);
        let masked = may_be_masked.then(|| loss.clone());
        earlier.loss(&loss.model, target).or(masked)
    });
    Ok(merge(still_missing.collect(), damage(facts, target)?))
}

/// Returns the damage that the target finds in the stored models. This is all that can be known if the
/// writer cannot be asked, or may itself have lost the data.
///
/// Damage from before the update is no loss, so the target is compared with the best baseline there is:
///
/// | Baseline, in order | Reported |
/// |---|---|
/// | The last verified reading | Newly unread or ignored files, and models that have vanished |
/// | A trial of the newest copy | Newly unread or ignored files. The copy's age is unbounded, so its counts are not used |
/// | None | Every unread or ignored file |
fn damage(facts: &Facts, target: &Reading) -> Result<Vec<Loss>, Stop> {
    let bad_files = |before: &Reading| merge(before.unread_by(target), before.ignored_by(target));
    let all_bad_files = bad_files(&Reading::default());
    let mut damage = match &facts.earlier {
        Some(earlier) => merge(earlier.damaged_by(target), earlier.ignored_by(target)),
        // The copy could only excuse a bad file, so its trial is not needed.
        None if all_bad_files.is_empty() => Vec::new(),
        None => read_newest_copy(facts)?.map_or(all_bad_files, bad_files),
    };
    damage.retain(|loss| is_stored(facts, loss));
    Ok(damage)
}

/// Returns what the newest copy from before an update holds, if its own binary starts on it.
fn read_newest_copy(facts: &Facts) -> Result<Option<&Reading>, Stop> {
    let kinds = [CopyKind::BeforeUpdate, CopyKind::WholeDirectory];
    let copies = facts.copies.iter().filter(|it| kinds.contains(&it.kind));
    let Some(copy) = copies.max_by_key(|it| it.created_unix_ms) else {
        return Ok(None);
    };
    let trial = Trial::new(&Files::Copy(copy.id.clone()), copy.binary.as_slice());
    Ok(facts.trial(trial)?.reading().ok())
}

/// Returns the records that the writer read and the target, which ran next, did not.
///
/// If expiry could explain a lower count, both binaries read again. For the points of one metric:
///
/// | `writer` | `target` | `writer_again` | `target_again` | Result |
/// |---|---|---|---|---|
/// | 100 | 90 | 100, same oldest point | 90 | A loss: the difference repeats |
/// | 100 | 90 | 100, same oldest point | 100 | No loss: it does not repeat |
/// | 100 | 90 | 80, oldest point gone | 70 | No loss: points are expiring |
/// | 100 | 90 | Does not start | | A loss: the first difference stands |
fn compare(facts: &Facts, writer: &Reading, target: &Reading) -> Result<Vec<Loss>, Stop> {
    let mut losses = Vec::new();
    for loss in writer.losses(target) {
        let read_again = |binary| facts.confirming_trial(&[binary], &loss.model);
        // Records can expire between the two steps. If so, the writer no longer reads them either.
        // Clients may have written new ones since, so the target gets newer files too.
        if loss.all_items(|model, item| writer.may_expire(model, item))
            && let Ok(writer_again) = read_again(facts.writer)?.reading()
            && let Ok(target_again) = read_again(facts.task.target)?.reading()
        {
            let expected = shrunk_without_expiry(writer, target, writer_again);
            losses.extend(expected.loss(&loss.model, target_again));
        } else {
            losses.push(loss);
        }
    }
    let losses = merge(losses, writer.emptied_by(target));
    let mut changed = writer.changed_values(target);
    // A writer that cannot read a model's files has no values for the target to change. This happens if
    // an older binary was installed, and is only assumed to have run.
    changed.retain(|it| {
        writer.has_records(&it.model) || target.files_unread_by(&it.model, writer).is_empty()
    });
    Ok(merge(losses, changed))
}

/// Returns the items of `later` that shrank between two earlier readings, unless they have lost their
/// oldest record since. Expiry then explains the lower count, even if it repeats.
pub(crate) fn shrunk_without_expiry(first: &Reading, second: &Reading, later: &Reading) -> Reading {
    let mut part = later.clone();
    part.retain(|model, item, _| {
        let oldest = |it: &Reading| it.oldest.get(model)?.get(item).copied();
        let (before, after) = (first.count(model, item), second.count(model, item));
        let has_shrunk = before.is_some_and(|before| after.is_none_or(|after| after < before));
        let is_expiring = match (oldest(first), oldest(later)) {
            (Some(then), Some(now)) => now > then,
            // The item has records that expire, and nothing shows that its oldest one has stayed.
            (None, Some(_)) => true,
            (_, None) => false,
        };
        has_shrunk && !is_expiring
    });
    part
}

#[cfg(test)]
mod tests {
    use aegis_updates_model::base::digest::Digest;
    use aegis_updates_model::data::layout::{Layout, Storage};
    use aegis_updates_model::data::reading::reading;
    use aegis_updates_model::data::task::DataTask;
    use aegis_updates_model::data::trial::TrialOutcome;

    use super::Case::{AwaitsDrain, CountsAgree, NoOtherReader, OnlyLiveCount, WriterReads};
    use super::*;
    use crate::data::evidence::facts::{Answers, Live, Stage};

    /// Returns the rehearsal of a rollback. The writer's trial has read `steps`, and then failed.
    fn rehearsal(live: Option<&Reading>, steps: &[&Reading]) -> Facts {
        let (writer, target) = (Digest::of(b"writer"), Digest::of(b"target"));
        let outcome = TrialOutcome {
            steps: steps.iter().copied().cloned().map(Ok).collect(),
            ..TrialOutcome::default()
        };
        Facts {
            task: DataTask::recovery(target),
            layout: Layout {
                storage: Storage::Directory,
                restorable: BTreeSet::new(),
                in_other_files: BTreeSet::new(),
                in_memory: BTreeSet::new(),
                hashable: BTreeSet::new(),
                convertible: BTreeSet::new(),
                saves_regularly: false,
            },
            situation: Situation::Verified,
            stage: Stage::Rehearsal,
            writer,
            live: live.cloned().map_or(Live::Stopped, Live::Counted),
            earlier: None,
            left_by_export: None,
            moves_clients: false,
            copies: Vec::new(),
            file_history: Default::default(),
            answers: Answers {
                trials: [(Trial::new(&Files::Live, &[writer, target]), Ok(outcome))].into(),
                recount: live.cloned().map(Ok),
                ..Answers::default()
            },
        }
    }

    #[test]
    fn lower_count_is_a_loss_only_if_another_reader_confirms_it() {
        let (two, five) = (&reading("keys=2"), &reading("keys=5"));
        // The target reads two keys.
        for (live, steps, is_rollback, case, lost) in [
            (Some(two), vec![], true, CountsAgree, 0),
            (None, vec![five, two], true, WriterReads(five, Some(two)), 3),
            (
                Some(five),
                vec![two, two],
                true,
                WriterReads(two, Some(two)),
                0,
            ),
            (None, vec![five], true, WriterReads(five, None), 0),
            (None, vec![], true, NoOtherReader, 0),
            (Some(five), vec![], true, AwaitsDrain, 0),
            (Some(five), vec![], false, OnlyLiveCount(five), 3),
        ] {
            let mut facts = rehearsal(live, &steps);
            facts.task.is_rollback = is_rollback;
            assert_eq!(classify(&facts, two).unwrap().0, case);
            let losses = find(&facts, two, &BTreeSet::new()).unwrap().unreadable;
            let records: u64 = losses.iter().filter_map(Loss::records).sum();
            assert_eq!(records, lost, "{case:?}");
        }
    }

    #[test]
    fn target_that_fails_after_the_writer_is_inconclusive() {
        let keys = &reading("keys=5");
        for (steps, expected) in [(vec![keys], true), (vec![keys, keys], false)] {
            let shortfall = find(&rehearsal(None, &steps), keys, &BTreeSet::new()).unwrap();
            assert_eq!(shortfall.is_inconclusive, expected);
        }
    }

    #[test]
    fn postponed_comparison_proves_nothing_readable() {
        for (live, is_proven) in [("keys=2", true), ("keys=5", false)] {
            let mut facts = rehearsal(Some(&reading(live)), &[]);
            let trial = Trial::new(&Files::Live, &[facts.task.target]);
            let outcome = TrialOutcome {
                steps: vec![Ok(reading("keys=2"))],
                ..TrialOutcome::default()
            };
            facts.answers.trials.insert(trial, Ok(outcome));
            let evidence = crate::data::evidence::gather(&facts).unwrap();
            assert_eq!(evidence.proven_readable().is_some(), is_proven);
        }
    }

    #[test]
    fn new_records_do_not_hide_missing_ones() {
        let (two, five) = (&reading("keys=2"), &reading("keys=5"));
        // The writer lost three of five keys, and the target reads five.
        for (writer, is_running, is_lost) in [
            (two, true, false),
            (two, false, false),
            (five, true, true),
            (five, false, true),
        ] {
            let mut facts = rehearsal(is_running.then_some(writer), &[writer, five]);
            facts.earlier = Some(five.clone());
            facts.situation = Situation::Exposed {
                missing: five.losses(two),
                suspect: BTreeSet::new(),
            };
            let losses = find(&facts, five, &BTreeSet::new()).unwrap().unreadable;
            assert_eq!(!losses.is_empty(), is_lost);
        }
    }
}

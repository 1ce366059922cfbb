//! Finds the stored data that the target does not read.
//!
//! Suppose that the live database counts 5 keys, and the target counts 2 in its trial. That proves no loss,
//! because clients keep changing the live data and keys expire. It prompts a second trial, which runs the
//! writer and then the target on the same files:
//!
//! | The writer reads | The target reads | Result |
//! |---|---|---|
//! | 5 | 2 | 3 keys are unreadable |
//! | 2 | 2 | No key is unreadable. `unsaved` checks whether the other 3 exist only in memory |
//! | Nothing, because it does not start | | See the last three variants of `Case` |
//!
//! A file from which the target gets no record at all is unreadable too.
//!
//! An `ask_` call returns a fact that the host has gathered. If the fact is missing, the call
//! returns `Stop::Ask`: the host then gathers it, and runs the whole decision again.

use std::collections::BTreeSet;

use aegis_updates_model::data::{Loss, Reading, merge};

use super::facts::Facts;
use super::questions::Stop;
use super::trials::{ask_for_pair_trial, compares_values};
use super::{damage, renamed_tables, two_readings, unsaved};

/// The data that the node would lack after a start of the target.
#[derive(Default)]
pub(crate) struct Shortfall {
    /// The records that the target does not read from the files. This includes records that an unverified
    /// binary has already lost.
    pub unreadable: Vec<Loss>,
    /// The records that the live process has not saved to its files.
    pub unsaved: Vec<Loss>,
    /// The models whose files changed while they were being copied for a trial. The copy may be
    /// inconsistent (*torn*), so the trial proves nothing about these models.
    pub torn: BTreeSet<String>,
    /// The target could not be compared with the writer, so an empty `unreadable` proves nothing.
    pub is_inconclusive: bool,
}

/// What the target's reading is compared with.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Case<'a> {
    /// The target reads all that the live database counts, and `classify` has no other reason to run the
    /// writer.
    CountsAgree,
    /// The writer started in the second trial. The fields are its reading, and the reading of the target
    /// that ran after it on the same files. The latter is `None` if the target did not start then.
    /// If the writer is also the target, both fields are the reading from the first trial.
    WriterReads(&'a Reading, Option<&'a Reading>),
    /// The writer does not start and there is no live count, so only damaged files can be found.
    NoOtherReader,
    /// The writer does not start, in the rehearsal of a rollback. Only the live count is left to compare
    /// with, but the node still serves, so clients keep changing that count. A false loss could block the
    /// rollback of a broken binary, so the target is judged only after the drain.
    AwaitsDrain,
    /// The writer does not start, so the target is compared with this live count. If the target counts
    /// fewer records of a model, that is a loss only if a second live count shows that the model is not
    /// changing.
    OnlyLiveCount(&'a Reading),
}

/// Returns what the `target` reading lacks. `torn` are the models whose files changed while they were
/// copied for its trial.
pub(crate) fn find(
    facts: &Facts,
    target: &Reading,
    torn: &BTreeSet<String>,
) -> Result<Shortfall, Stop> {
    let (case, also_torn) = classify(facts, target)?;
    let torn: BTreeSet<String> = torn | &also_torn;
    let writer_reading = match case {
        Case::WriterReads(writer, _) => Some(writer),
        _ => None,
    };

    // An unverified writer may have lost records itself, which comparing the target with it would not reveal.
    let writer_now = what_writer_reads_now(facts, writer_reading);
    let already_lost = damage::left_by_unverified_binary(facts, target, writer_now)?;

    let unread_records = match case {
        Case::CountsAgree | Case::AwaitsDrain => Vec::new(),
        Case::WriterReads(writer, Some(next)) => two_readings::lost_by_target(facts, writer, next)?,
        // The target started in the first trial, but not after the writer in the second, so there are no
        // two readings of the same files. No loss is proven, and none is ruled out. If data turns out to be
        // missing after the real start, `procedure::verify` keeps the node out of rotation.
        Case::WriterReads(_, None) => Vec::new(),
        Case::NoOtherReader => damage::find(facts, target)?,
        Case::OnlyLiveCount(live) => confirmed_by_recount(facts, live, target)?,
    };
    let skipped = skipped_by_target(facts, target, writer_reading);
    // A live record that the target lacks is either not saved yet, or saved and unreadable. Only the
    // writer's reading of the files shows which, so without it no record is reported as unsaved.
    let unsaved = match writer_reading {
        Some(writer) => unsaved::find(facts, target, writer, &torn)?,
        None => Vec::new(),
    };
    Ok(Shortfall {
        unreadable: merge(merge(already_lost, unread_records), skipped),
        unsaved,
        torn,
        is_inconclusive: matches!(case, Case::AwaitsDrain | Case::WriterReads(_, None)),
    })
}

/// Returns the live count or, without one, the writer's reading from its trial. If the writer is also the
/// target, that reading is omitted, because it would be compared with itself.
fn what_writer_reads_now<'a>(
    facts: &'a Facts,
    in_trial: Option<&'a Reading>,
) -> Option<&'a Reading> {
    if facts.writer == facts.task.target {
        facts.counted()
    } else {
        facts.counted().or(in_trial)
    }
}

/// Returns the models that the target does not have at all (`hidden_by`), and the files from which it gets
/// no record (`unread_by`).
fn skipped_by_target(facts: &Facts, target: &Reading, writer: Option<&Reading>) -> Vec<Loss> {
    match (facts.counted(), writer) {
        (Some(live), _) => merge(live.hidden_by(target), live.unread_by(target)),
        (None, Some(writer)) => writer.unread_by(target),
        // The case is `NoOtherReader`, in which `damage::find` reports such files.
        (None, None) => Vec::new(),
    }
}

/// Chooses the `Case`, and asks for a trial of the writer followed by the target if that is needed. Also
/// returns the models that were torn in that trial.
fn classify<'a>(
    facts: &'a Facts,
    target: &'a Reading,
) -> Result<(Case<'a>, BTreeSet<String>), Stop> {
    // Equal counts do not suffice if a renamed SQL table seems to be stored under its old name, or if both
    // binaries must hash their records to reveal changed values (`compares_values`).
    if let Some(live) = facts.counted()
        && suspected_losses(facts, live, target).is_empty()
        && renamed_tables::suspects(live, target).is_empty()
        && !compares_values(facts)
    {
        return Ok((Case::CountsAgree, BTreeSet::new()));
    }
    // In a restart of the same binary, the target's trial is also the writer's.
    if facts.writer == facts.task.target {
        return Ok((Case::WriterReads(target, Some(target)), BTreeSet::new()));
    }
    let trial = ask_for_pair_trial(facts)?;
    let case = match (trial.writer, facts.counted()) {
        (Some(writer), _) => Case::WriterReads(writer, trial.target.ok()),
        (None, None) => Case::NoOtherReader,
        (None, Some(_)) if facts.is_rehearsal() && facts.task.is_rollback => Case::AwaitsDrain,
        (None, Some(live)) => Case::OnlyLiveCount(live),
    };
    Ok((case, trial.torn.clone()))
}

/// Returns the target's counts that are lower than the live database's. It omits a model that has no files
/// and that the target finds empty. Any restart loses such a model, and another check (`lost_with_process`)
/// reports that loss.
fn suspected_losses(facts: &Facts, live: &Reading, target: &Reading) -> Vec<Loss> {
    let mut losses = live.losses(target);
    losses.retain(|loss| facts.is_stored(&loss.model) || target.has_records(&loss.model));
    losses
}

/// Counts the live database again, and returns the target's lower counts in the models that are stored in
/// files. It omits a model whose count is approximate or has changed, because clients or expiry may
/// explain the difference.
fn confirmed_by_recount(
    facts: &Facts,
    live: &Reading,
    target: &Reading,
) -> Result<Vec<Loss>, Stop> {
    let recount = facts.ask_for_recount()?;
    let mut losses = live.losses(target);
    losses.retain(|Loss { model, .. }| {
        let is_steady = live.items(model) == recount.items(model);
        facts.is_stored(model) && is_steady && !live.is_approximate(model)
    });
    Ok(losses)
}

#[cfg(test)]
mod tests {
    use aegis_updates_model::base::digest::Digest;
    use aegis_updates_model::data::reading::reading;
    use aegis_updates_model::data::task::DataTask;
    use aegis_updates_model::data::trial::{Files, Trial, TrialOutcome};

    use super::Case::{AwaitsDrain, CountsAgree, NoOtherReader, OnlyLiveCount, WriterReads};
    use super::*;
    use crate::data::evidence::facts::tests::stopped_node;
    use crate::data::evidence::{Answers, Live, Situation};

    /// Returns the rehearsal of a rollback. The writer's trial has read `steps`, and then failed.
    fn rehearsal(live: Option<&Reading>, steps: &[&Reading]) -> Facts {
        let (writer, target) = (Digest::of(b"writer"), Digest::of(b"target"));
        let outcome = TrialOutcome {
            steps: steps.iter().copied().cloned().map(Ok).collect(),
            ..TrialOutcome::default()
        };
        Facts {
            task: DataTask::recovery(target),
            live: live.cloned().map_or(Live::Stopped, Live::Counted),
            answers: Answers {
                trials: [(Trial::new(&Files::Live, &[writer, target]), Ok(outcome))].into(),
                recount: live.cloned().map(Ok),
                ..Answers::default()
            },
            ..stopped_node(writer)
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

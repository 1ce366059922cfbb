//! Finds the files that a binary saves but cannot load again. It serves their records until its next
//! restart, which loses them. Aegis 0.3.0 does this to a collection of more than 64 MiB.

use std::collections::BTreeSet;

use aegis_updates_model::data::{Loss, Read, Reading, Trial, does_not_start};

use super::facts::Facts;
use super::questions::Stop;

/// Returns what the target of an update would lose at its second start. `new` is its reading in the
/// rehearsal, and `old` is what the previous binary then read.
///
/// This costs a trial, so it runs only if `old` shows that the target has changed the files' format.
pub(super) fn lost_at_second_start(
    facts: &Facts,
    new: &Reading,
    old: Read<'_>,
) -> Result<Vec<Loss>, Stop> {
    if old.is_ok_and(|old| new.unread_by(old).is_empty()) {
        return Ok(Vec::new());
    }
    let twice = Trial::new(&facts.files(), &[facts.task.target; 2]);
    let outcome = facts.ask_for_trial(twice)?;
    match outcome.readings() {
        [Ok(first), Ok(second)] => Ok(unread(facts, first, second, &outcome.torn)),
        [Ok(_), Err(why)] if outcome.torn.is_empty() => Err(does_not_start(why).into()),
        _ => Ok(Vec::new()),
    }
}

/// Returns the files of the running database from which its next start would load no record. Without a
/// rehearsal, it finds only those that the host has recognized by their headers.
pub(crate) fn lost_at_next_start(facts: &Facts) -> Result<Vec<Loss>, Stop> {
    let Some(live) = facts.counted() else {
        return Ok(Vec::new());
    };
    if facts.task.policy.skip_rehearsal {
        return Ok(live.unloadable());
    }
    let outcome = facts.ask_for_trial(Trial::new(&facts.files(), &[facts.task.target]))?;
    match outcome.reading() {
        Ok(next) => Ok(unread(facts, live, next, &outcome.torn)),
        Err(why) => Err(does_not_start(why).into()),
    }
}

fn unread(facts: &Facts, before: &Reading, after: &Reading, torn: &BTreeSet<String>) -> Vec<Loss> {
    let mut losses = before.unread_by(after);
    losses.retain(|loss| facts.is_stored(&loss.model) && !torn.contains(&loss.model));
    losses
}

#[cfg(test)]
mod tests {
    use aegis_updates_model::base::digest::Digest;
    use aegis_updates_model::data::{Files, TrialOutcome, models_of};

    use super::*;
    use crate::data::evidence::facts::tests::stopped_node;

    fn reading(unread_files: &[&str]) -> Reading {
        let files = unread_files.iter().map(ToString::to_string).collect();
        Reading {
            unread_files: [("documents".to_owned(), files)].into(),
            ..Reading::default()
        }
    }

    /// Returns the models that are lost if the second start has this result.
    fn lost(second: Result<Reading, String>, is_torn: bool) -> Result<Vec<String>, Stop> {
        let binary = Digest::of(b"new");
        let mut facts = stopped_node(binary);
        let outcome = TrialOutcome {
            steps: vec![Ok(reading(&["stray"])), second],
            torn: is_torn
                .then(|| "documents".to_owned())
                .into_iter()
                .collect(),
            ..TrialOutcome::default()
        };
        let trial = Trial::new(&Files::Live, &[binary; 2]);
        facts.answers.trials.insert(trial, Ok(outcome));
        let losses = lost_at_second_start(&facts, &reading(&[]), Ok(&reading(&["large"])))?;
        Ok(Vec::from_iter(models_of(&losses)))
    }

    #[test]
    fn second_start_loses_only_intact_files_that_the_first_has_read() {
        let skips_large = || Ok(reading(&["stray", "large"]));
        assert_eq!(lost(skips_large(), false).unwrap(), ["documents"]);
        assert_eq!(lost(skips_large(), true), Ok(Vec::new()));
        assert_eq!(lost(Ok(reading(&["stray"])), false), Ok(Vec::new()));
        let refusal = Err(does_not_start("exited").into());
        assert_eq!(lost(Err("exited".to_owned()), false), refusal);
    }

    #[test]
    fn unchanged_format_needs_no_trial() {
        let facts = stopped_node(Digest::of(b"new"));
        let whole = reading(&[]);
        let losses = lost_at_second_start(&facts, &whole, Ok(&whole));
        assert_eq!(losses, Ok(Vec::new()));
    }
}

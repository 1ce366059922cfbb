//! Proposes how to start the database in an update or a plain restart, and lists the data that the start
//! would lose. The host decides twice: in the rehearsal while the node serves, and after the drain.
//!
//! A *conversion* rewrites a model in a form that an older binary reads, as in a downgrade. If the converted
//! node then fails its checks, the host restores the unconverted files before the next attempt. That attempt
//! *undoes* the conversion, and may need a new one.
//!
//! | Case | Runs a trial | Losses |
//! |---|---|---|
//! | Drained and rehearsed, with no new loss and nothing to convert | No | None |
//! | `--skip-rehearsal`, with consent for any undone conversion | No | What earlier attempts lost |
//! | Otherwise | Yes | What the target cannot read, and what is not saved to disk |

use aegis_updates_model::data::{Consent, Loss, Objection, Start, does_not_start, merge};

use super::conversion::Conversions;
use super::proposal::{Proposal, keep_files, survivors};
use crate::data::evidence::{self, Evidence, Facts, Situation, Stop, lost_with_process};

/// Returns the proposal, a refusal, or a request (`Stop::Ask`) for a trial or another fact. After a
/// request, the host gathers the fact and calls this again.
pub(super) fn propose(facts: &Facts) -> Result<Proposal, Stop> {
    // What earlier attempts at this restart have lost.
    let known_losses = merge(facts.situation.missing(), lost_in_last_attempt(facts));
    let rehearsal_applies =
        rehearsal_covers_memory(facts) && known_losses.is_empty() && !may_convert(facts);
    let missing_consent = consent_to_drop_conversion(facts);
    let may_skip_trial = facts.task.policy.skip_rehearsal && missing_consent.is_none();
    if rehearsal_applies || may_skip_trial {
        return Ok(keep_files(known_losses));
    }
    match evidence::gather(facts) {
        Ok(evidence) => after_trial(facts, evidence, known_losses),
        // The trial cannot run, and `--skip-rehearsal` alone would be refused too, so name the missing
        // consent as well. But do not advise skipping if another trial has already suggested a loss.
        Err(Stop::Objection(Objection::NotRehearsed(why)))
            if let Some(consent) = missing_consent
                && !facts.has_seen_shortfall() =>
        {
            Err(Objection::ConversionNotRehearsed { why, consent }.into())
        }
        Err(request_or_refusal) => Err(request_or_refusal),
    }
}

/// Proposes the start that the trial's `evidence` supports, with the conversions that prevent a loss.
fn after_trial(
    facts: &Facts,
    evidence: Evidence<'_>,
    mut known_losses: Vec<Loss>,
) -> Result<Proposal, Stop> {
    let target = evidence.target.map_err(does_not_start)?;
    let shortfall = evidence.shortfall;
    let conversions = if may_convert(facts) {
        Conversions::ask_for(facts, &shortfall.unreadable)?
    } else {
        Conversions::default()
    };
    // Another attempt may finish an interrupted conversion, so refuse instead of proposing its loss.
    if let Some((model, why)) = conversions.interrupted.last().cloned() {
        return Err(Objection::NotConverted { model, why }.into());
    }
    // Keep the losses that no conversion prevents. A model can have both unsaved and unreadable records.
    // Consent covers the whole model, so both are listed: a small loss must not hide a large one.
    let found = conversions.remaining([shortfall.unsaved, shortfall.unreadable].concat());
    // The trial's result replaces the known losses. The exception is the `torn` models: their files
    // changed while they were copied, so the trial proves nothing about them.
    known_losses.retain(|loss| shortfall.torn.contains(&loss.model));
    let losses = merge(merge(found, known_losses), lost_in_last_attempt(facts));
    let start = Start {
        restores: conversions.proven.into_values().collect(),
        // The models that are held in memory, and that the target still had in the trial.
        survivors: Some(survivors(facts, target)),
        findings: evidence.findings,
        ..Start::default()
    };
    Ok(Proposal { losses, start })
}

/// Whether this start may need a conversion: it undoes an earlier one, or it is a downgrade of a database
/// that has convertible models.
fn may_convert(facts: &Facts) -> bool {
    facts.situation.undoes_conversion()
        || (facts.task.is_downgrade && !facts.layout.convertible.is_empty())
}

/// Returns the consent that the operator must still give to skip the trial, or `None` if none is missing.
///
/// A start that undoes a conversion needs a trial to test a new conversion. Without one, the target may
/// be unable to read the convertible models, so the operator must accept their loss. No consent is needed
/// if the target is `facts.writer`, the binary that wrote the unconverted files.
fn consent_to_drop_conversion(facts: &Facts) -> Option<Consent> {
    if !facts.situation.undoes_conversion() || facts.task.target == facts.writer {
        return None;
    }
    let layout = &facts.layout;
    Consent::check(
        &facts.task.policy,
        &layout.convertible,
        &layout.in_other_files,
    )
    .err()
}

/// Returns the records that the target lost in the last attempt at this restart, if this is a rehearsal of
/// the same target and clients have been shut out since before that attempt (`Fenced`). The rehearsal
/// assumes that the target would lose those records again, whatever a trial shows.
fn lost_in_last_attempt(facts: &Facts) -> Vec<Loss> {
    match &facts.situation {
        Situation::Fenced { lost_by_target, .. } if facts.is_rehearsal() => lost_by_target.clone(),
        _ => Vec::new(),
    }
}

/// Whether the target was rehearsed, and that rehearsal covers the data that the database now holds only in
/// memory.
///
/// A stop loses such data, except for the models that the target still had in the rehearsal (`survivors`).
/// If any other model would now lose records without the operator's consent, this returns false, so that a
/// new trial shows whether the target keeps them.
fn rehearsal_covers_memory(facts: &Facts) -> bool {
    let Some(survivors) = facts.survivors() else {
        return false;
    };
    let lost = lost_with_process(facts, survivors);
    lost.iter()
        .all(|loss| facts.task.policy.accepts(&loss.model))
}

#[cfg(test)]
mod tests {
    use aegis_updates_model::base::digest::Digest;
    use aegis_updates_model::data::copy::CopyId;
    use aegis_updates_model::data::error::DataError;
    use aegis_updates_model::data::reading::{Amount, Reading};
    use aegis_updates_model::data::trial::TrialOutcome;

    use super::*;
    use crate::data::decision::decide;
    use crate::data::evidence::Question;
    use crate::data::evidence::facts::tests::stopped_node;

    #[test]
    fn torn_trial_keeps_a_known_loss() {
        let mut facts = stopped_node(Digest::of(b"new"));
        facts.task.is_rollback = false;
        let missing = vec![Loss::new("keys", Amount::Uncounted)];
        facts.situation = Situation::Exposed {
            missing: missing.clone(),
            suspect: Default::default(),
        };
        while let Err(Stop::Ask(Question::Trial(trial))) = propose(&facts) {
            let outcome = TrialOutcome {
                steps: vec![Ok(Reading::default()); trial.binaries.len()],
                torn: ["keys".to_owned()].into(),
                ..TrialOutcome::default()
            };
            facts.answers.trials.insert(trial, Ok(outcome));
        }
        assert_eq!(propose(&facts).map(|it| it.losses), Ok(missing));
    }

    #[test]
    fn skip_rehearsal_does_not_drop_a_conversion() {
        let mut facts = stopped_node(Digest::of(b"new"));
        facts.task.is_rollback = false;
        facts.task.policy.skip_rehearsal = true;
        facts.layout.convertible.insert("documents".to_owned());
        facts.situation = Situation::Fenced {
            copy: CopyId::numbered(1),
            was_converted: true,
            lost_by_target: Vec::new(),
        };
        assert!(propose(&facts).is_ok(), "the writer needs no conversion");

        facts.task.target = Digest::of(b"old");
        let Err(Stop::Ask(Question::Trial(trial))) = propose(&facts) else {
            panic!("the old binary needs a trial");
        };
        let why = DataError::unavailable("no sandbox");
        facts.answers.trials.insert(trial, Err(why));
        let Err(Stop::Objection(objection)) = decide(&facts) else {
            panic!("the conversion is not proven");
        };
        let advice = "add --accept-loss documents --skip-rehearsal";
        assert!(objection.to_string().ends_with(advice), "{objection}");

        facts.task.policy.accept_loss.insert("documents".to_owned());
        assert!(propose(&facts).is_ok());
    }
}

//! Proposes an update or a restart. No model returns to an older state.
//!
//! | Case, in order | Trial | Losses |
//! |---|---|---|
//! | `--skip-rehearsal`, and no conversion is at stake | No | Those that are already known |
//! | The rehearsal still applies | No | None |
//! | Otherwise | Yes | What the target cannot read, and what is not saved |
//!
//! A downgrade converts what its target cannot read. So does a restart after an unverified rollback,
//! because it returns to the files from before that rollback's conversions.

use aegis_updates_model::data::{Consent, Loss, Objection, Start, does_not_start, merge};

use super::conversion::Conversions;
use super::proposal::{Proposal, keep_files, survivors};
use crate::data::evidence::{self, Facts, Situation, Stop, lost_with_process};

pub(super) fn propose(facts: &Facts) -> Result<Proposal, Stop> {
    let mut known = merge(facts.situation.missing(), lost_in_last_attempt(facts));
    let may_convert = facts.situation.undoes_conversion()
        || facts.task.is_downgrade && !facts.layout.convertible.is_empty();
    let rehearsal_applies = is_rehearsed(facts) && known.is_empty() && !may_convert;
    let skips_trial = facts.task.policy.skip_rehearsal;
    let unaccepted = consent_to_drop_conversion(facts);
    if rehearsal_applies || (skips_trial && unaccepted.is_none()) {
        return Ok(keep_files(known));
    }
    let evidence = match (evidence::gather(facts), unaccepted) {
        // `--skip-rehearsal` alone would be refused again. `decide` handles a trial that saw a loss.
        (Err(Stop::Objection(Objection::NotRehearsed(why))), Some(consent))
            if !facts.has_seen_shortfall() =>
        {
            return Err(Objection::ConversionNotRehearsed { why, consent }.into());
        }
        (evidence, _) => evidence?,
    };
    let reading = evidence.target.map_err(does_not_start)?;
    let shortfall = evidence.shortfall;
    let conversions = match may_convert {
        true => Conversions::of(facts, &shortfall.unreadable)?,
        false => Conversions::default(),
    };
    if let Some((model, why)) = conversions.interrupted.last().cloned() {
        return Err(Objection::NotConverted { model, why }.into());
    }
    // Consent covers a whole model, so both kinds are listed: a small loss must not hide a large one.
    let losses = conversions.remaining([shortfall.unsaved, shortfall.unreadable].concat());
    // A torn trial does not show that the missing records are back.
    known.retain(|loss| shortfall.torn.contains(&loss.model));
    let losses = merge(merge(losses, known), lost_in_last_attempt(facts));
    let start = Start {
        restores: conversions.proven.into_values().collect(),
        survivors: Some(survivors(facts, reading)),
        findings: evidence.findings,
        ..Start::default()
    };
    Ok(Proposal { losses, start })
}

/// Returns the consent that a start without a trial lacks, if it would replace converted files with ones
/// that only their writer is known to read. A conversion needs a trial as its proof.
fn consent_to_drop_conversion(facts: &Facts) -> Option<Consent> {
    if !facts.situation.undoes_conversion() || facts.task.target == facts.writer {
        return None;
    }
    let (policy, layout) = (&facts.task.policy, &facts.layout);
    Consent::check(policy, &layout.convertible, &layout.in_other_files).err()
}

/// Returns what the target has just lost. The rehearsal of a retry assumes that it would do so again.
fn lost_in_last_attempt(facts: &Facts) -> Vec<Loss> {
    match &facts.situation {
        Situation::Fenced { lost_by_target, .. } if facts.is_rehearsal() => lost_by_target.clone(),
        _ => Vec::new(),
    }
}

/// Whether the target was rehearsed, and no record that needs a trial has appeared in memory since.
fn is_rehearsed(facts: &Facts) -> bool {
    facts.survivors().is_some_and(|survivors| {
        let mut in_memory = lost_with_process(facts, survivors).into_iter();
        // The name is enough here, because `other-files` covers only stored models.
        in_memory.all(|loss| facts.task.policy.accepts(&loss.model))
    })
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

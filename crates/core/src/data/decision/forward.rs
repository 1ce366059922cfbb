//! Proposes an update or a restart. No model returns to an older state.
//!
//! | Case | Trial | Losses |
//! |---|---|---|
//! | `--skip-rehearsal` | No | Those that are already known |
//! | The rehearsal still applies | No | None |
//! | Otherwise | Yes | What the target cannot read, and what is not saved |

use super::conversions::Conversions;
use super::{Judgement, Start, does_not_start, keep_files, survivors};
use crate::data::evidence::{self, lost_with_process};
use crate::data::facts::{Facts, Stop};
use crate::data::reading::{Loss, merge};
use crate::data::reasons::Hold;
use crate::data::situation::Situation;

pub(super) fn propose(facts: &Facts) -> Result<Judgement, Stop> {
    let known = merge(facts.situation.missing(), lost_in_last_attempt(facts));
    let must_convert_again = facts.situation.undoes_conversion();
    let rehearsal_applies = is_rehearsed(facts) && known.is_empty() && !must_convert_again;
    if facts.task.policy.skip_rehearsal || rehearsal_applies {
        return Ok(keep_files(known));
    }
    let evidence = evidence::gather(facts)?;
    let reading = evidence.target.map_err(does_not_start)?;
    let conversions = match must_convert_again {
        true => Conversions::of(facts, &evidence.unreadable)?,
        false => Conversions::default(),
    };
    if let Some((model, why)) = conversions.interrupted.last().cloned() {
        return Err(Hold::NotConverted { model, why }.into());
    }
    let losses = conversions.remaining(merge(evidence.unsaved, evidence.unreadable));
    let losses = merge(losses, lost_in_last_attempt(facts));
    let start = Start {
        restores: conversions.proven.into_values().collect(),
        survivors: Some(survivors(facts, reading)),
        findings: evidence.findings,
        ..Start::default()
    };
    Ok(Judgement { losses, start })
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

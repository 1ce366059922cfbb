//! Chooses which binaries a trial runs on its scratch copy, and in which order.

use std::collections::BTreeSet;

use aegis_updates_model::data::{Loss, Read, Reading, Trial};

use super::facts::Facts;
use super::questions::Stop;
use super::situation::Situation;

/// What the target read in a trial, and what the writer read on the same copy.
pub(crate) struct TargetTrial<'a> {
    /// `None` unless the writer ran first, and started.
    pub writer: Option<&'a Reading>,
    pub target: Read<'a>,
    /// The writer on the files that the target has saved. It runs only if `forecasts_rollback`.
    pub rollback: Read<'a>,
    pub torn: &'a BTreeSet<String>,
}

/// In the rehearsal of an update, the old binary runs after the new one, to forecast a rollback.
pub(crate) fn forecasts_rollback(facts: &Facts) -> bool {
    facts.is_rehearsal() && !facts.task.is_rollback && facts.task.target != facts.writer
}

/// Whether the writer is tried even if the counts agree. An automatic rollback must not depend on
/// the binary that has just failed.
pub(crate) fn compares_values(facts: &Facts) -> bool {
    !facts.layout.hashable.is_empty()
        && facts.task.target != facts.writer
        && !facts.task.policy.recovery
}

/// Returns the trial in which the target runs on the files that the writer has just read and saved.
pub(crate) fn writer_then_target(facts: &Facts) -> Result<TargetTrial<'_>, Stop> {
    let mut trial = Trial::new(&facts.files(), &[facts.writer, facts.task.target]);
    trial.digests.clone_from(&facts.layout.hashable);
    if forecasts_rollback(facts) && compares_values(facts) {
        trial.binaries.push(facts.writer);
    }
    let outcome = facts.trial(trial)?;
    let [writer, target, rollback] = outcome.readings();
    Ok(TargetTrial {
        writer: writer.ok(),
        target,
        rollback,
        torn: &outcome.torn,
    })
}

/// Returns a trial in which the target runs on intact files.
pub(crate) fn target_trial(facts: &Facts) -> Result<TargetTrial<'_>, Stop> {
    // One trial is enough, unless the writer's own start fails or damages the files.
    if forecasts_rollback(facts) && compares_values(facts) && facts.situation == Situation::Verified
    {
        let pair = writer_then_target(facts)?;
        let earlier = facts.earlier.clone().unwrap_or_default();
        // A model in memory may end with its process, so its absence is no damage to the files.
        // `proposal::survivors` finds those that the target does keep.
        let is_in_memory = |loss: &Loss| facts.layout.in_memory.contains(&loss.model);
        let is_intact = |writer: &Reading| earlier.damaged_by(writer).iter().all(is_in_memory);
        if pair.writer.is_some_and(is_intact) {
            return Ok(pair);
        }
    }
    let mut binaries = vec![facts.task.target];
    binaries.extend(forecasts_rollback(facts).then_some(facts.writer));
    let outcome = facts.trial(Trial::new(&facts.files(), &binaries))?;
    let [target, rollback] = outcome.readings();
    Ok(TargetTrial {
        writer: None,
        target,
        rollback,
        torn: &outcome.torn,
    })
}

//! Chooses which binaries a trial runs on its scratch copy, and in which order.
//!
//! | Case | The target's trial |
//! |---|---|
//! | An update's rehearsal compares values, and the writer's start keeps the verified files intact | Writer, target, writer |
//! | Any other rehearsal of an update to another binary | Target, writer |
//! | Otherwise | Target |

use super::facts::Facts;
use super::questions::Stop;
use super::situation::Situation;
use crate::data::values::{Loss, Reading, Trial, TrialOutcome};

/// In the rehearsal of an update, the old binary runs after the new one, to forecast a rollback.
pub fn forecasts_rollback(facts: &Facts) -> bool {
    facts.is_rehearsal() && !facts.task.is_rollback && facts.task.target != facts.writer
}

/// Whether the writer is tried even if the counts agree. An automatic rollback must not depend on
/// the binary that has just failed.
pub fn compares_values(facts: &Facts) -> bool {
    !facts.layout.hashable.is_empty()
        && facts.task.target != facts.writer
        && !facts.task.policy.recovery
}

/// Returns the trial in which the target runs on the files that the writer has just read and saved.
pub fn writer_then_target(facts: &Facts) -> Result<&TrialOutcome, Stop> {
    let mut trial = Trial::new(&facts.files(), &[facts.writer, facts.task.target]);
    trial.digests.clone_from(&facts.layout.hashable);
    if forecasts_rollback(facts) && compares_values(facts) {
        trial.binaries.push(facts.writer);
    }
    facts.trial(trial)
}

/// Returns a trial of the target, and the target's step in it.
pub fn target_trial(facts: &Facts) -> Result<(&TrialOutcome, usize), Stop> {
    // One trial is enough, unless the writer's own start fails or damages the files.
    if forecasts_rollback(facts) && compares_values(facts) && facts.situation == Situation::Verified
    {
        let pair = writer_then_target(facts)?;
        let earlier = facts.earlier.clone().unwrap_or_default();
        // A model in memory may end with its process, so its absence is no damage to the files.
        // `decision::survivors` finds those that the target does keep.
        let is_in_memory = |loss: &Loss| facts.layout.in_memory.contains(&loss.model);
        let is_intact = |writer: &Reading| earlier.damaged_by(writer).iter().all(is_in_memory);
        if pair.step(0).is_ok_and(is_intact) {
            return Ok((pair, 1));
        }
    }
    let mut binaries = vec![facts.task.target];
    binaries.extend(forecasts_rollback(facts).then_some(facts.writer));
    Ok((facts.trial(Trial::new(&facts.files(), &binaries))?, 0))
}

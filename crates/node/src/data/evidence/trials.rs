//! Chooses which binaries a trial runs, and in which order. They run one after the other on the same
//! scratch copy, so each reads the files that the previous one has saved.
//!
//! An `ask_` function returns a trial's result from `Facts`. If the trial has not run yet, the function
//! returns `Stop::Ask`: the host then runs the trial, and repeats the whole decision.

use std::collections::BTreeSet;

use aegis_updates_model::data::{Read, Reading, Trial};

use super::facts::Facts;
use super::questions::Stop;
use super::situation::Situation;

/// What each binary read in a trial that includes the target, in the order in which they ran.
pub(crate) struct TargetTrial<'a> {
    /// The writer's reading before the target ran. `None` if the trial has no such step, or the writer
    /// did not start.
    pub writer: Option<&'a Reading>,
    /// The target's reading, or why it did not start.
    pub target: Read<'a>,
    /// What the writer read from the files that the target has saved, as it would after a rollback.
    /// The trial has this step only if `forecasts_rollback` is true.
    pub rollback: Read<'a>,
    /// The models whose files changed while they were copied. The trial proves nothing about them.
    pub torn: &'a BTreeSet<String>,
}

/// Whether the trial also predicts a rollback, by running the writer after the target. It does so only in
/// the rehearsal of an update to a different binary.
pub(crate) fn forecasts_rollback(facts: &Facts) -> bool {
    facts.is_rehearsal() && !facts.task.is_rollback && facts.task.target != facts.writer
}

/// Whether the writer and the target must both hash their records, to find values that differ although
/// the counts are equal. This needs two different binaries, and a model that can be hashed.
///
/// An automatic rollback (`recovery`) skips this, because it must not depend on the writer, which
/// has just failed.
pub(crate) fn compares_values(facts: &Facts) -> bool {
    !facts.layout.hashable.is_empty()
        && facts.task.target != facts.writer
        && !facts.task.policy.recovery
}

/// Asks for the *pair trial*, which compares what the two binaries read from the same data. It runs the
/// writer, and then the target on the files that the writer saved. Both hash the models that can be hashed.
pub(crate) fn ask_for_pair_trial(facts: &Facts) -> Result<TargetTrial<'_>, Stop> {
    let mut trial = Trial::new(&facts.files(), &[facts.writer, facts.task.target]);
    trial.digests.clone_from(&facts.layout.hashable);
    // Run the writer again after the target, to predict a rollback. `ask_for_target_trial` can then reuse
    // this trial instead of running a second one.
    if forecasts_rollback(facts) && compares_values(facts) {
        trial.binaries.push(facts.writer);
    }
    let outcome = facts.ask_for_trial(trial)?;
    let [writer, target, rollback] = outcome.readings();
    Ok(TargetTrial {
        writer: writer.ok(),
        target,
        rollback,
        torn: &outcome.torn,
    })
}

/// Asks for a trial that shows what the target reads from the node's files. If `forecasts_rollback` is
/// true, the writer runs after the target. The target runs first, unless the pair trial can be reused.
pub(crate) fn ask_for_target_trial(facts: &Facts) -> Result<TargetTrial<'_>, Stop> {
    // If the pair trial must run anyway, reusing it saves a trial. But its writer runs first, and might damage
    // the files, so it is reused only if the writer's reading `is_intact`. That test relies on the last
    // verified counts, which are valid only if no unverified binary has run since.
    let is_verified = facts.situation == Situation::Verified;
    if forecasts_rollback(facts) && compares_values(facts) && is_verified {
        let pair = ask_for_pair_trial(facts)?;
        if pair.writer.is_some_and(|writer| is_intact(facts, writer)) {
            return Ok(pair);
        }
    }
    let mut binaries = vec![facts.task.target];
    if forecasts_rollback(facts) {
        binaries.push(facts.writer);
    }
    let outcome = facts.ask_for_trial(Trial::new(&facts.files(), &binaries))?;
    let [target, rollback] = outcome.readings();
    Ok(TargetTrial {
        writer: None,
        target,
        rollback,
        torn: &outcome.torn,
    })
}

/// Whether `reading` shows no damage compared with `facts.earlier`, the reading from the node's last
/// successful data check. Models that exist only in memory are ignored, because a trial starts a new
/// process, which is expected to lack them.
fn is_intact(facts: &Facts, reading: &Reading) -> bool {
    let last_verified = facts.earlier.clone().unwrap_or_default();
    let damage = last_verified.damaged_by(reading);
    !damage.iter().any(|loss| facts.is_stored(&loss.model))
}

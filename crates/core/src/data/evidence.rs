//! Establishes, from trials, what the target binary would fail to read.
//!
//! A binary cannot read data only if another binary reads more from the same files, or if it gets
//! nothing from a file. A lower count than the live database's only prompts that comparison, because
//! clients delete records and keys expire.

use std::collections::BTreeSet;

use super::copy::CopyId;
use super::facts::{Facts, Files, Live, Stop, Trial, TrialOutcome};
use super::reading::{Amount, Loss, Reading, merge};
use super::reasons::{Finding, Hold};
use super::unknown::Unknown;

pub(super) struct Evidence<'a> {
    /// What the target reads, or how it failed.
    pub target: Result<&'a Reading, &'a str>,
    /// What the files hold, or held before an unverified binary ran, and the target does not read.
    pub unreadable: Vec<Loss>,
    pub findings: Vec<Finding>,
}

/// Tries the target on the files.
pub(super) fn gather(facts: &Facts) -> Result<Evidence<'_>, Stop> {
    let (target, writer) = (facts.task.target, facts.writer);
    // In the rehearsal of an update, the old binary runs next, to forecast a rollback.
    let forecasts = facts.is_rehearsal && !facts.task.is_rollback && target != writer;
    let binaries = [target, writer];
    let binaries = &binaries[..=usize::from(forecasts)];
    let first = facts.trial(Trial::new(&facts.files, binaries))?;
    let mut evidence = Evidence {
        target: first.step(0),
        unreadable: Vec::new(),
        findings: Vec::new(),
    };
    let mut torn = first.torn.clone();
    if let Ok(reading) = evidence.target {
        evidence.unreadable = unreadable(facts, reading, &mut torn)?;
        evidence
            .findings
            .extend(forecasts.then(|| forecast(first, reading)).flatten());
    }
    // A torn file proves nothing. An update is checked again after its restart, when it can still be
    // undone, but a rollback would replace a healthy process.
    if let Some(model) = torn.first().cloned()
        && (evidence.target.is_err() || facts.task.is_rollback && !facts.is_rehearsal)
    {
        return Err(Hold::NotRehearsed(Unknown::Torn { model }).into());
    }
    evidence
        .unreadable
        .retain(|loss| !torn.contains(&loss.model));
    let torn = torn.into_iter().map(|model| Finding::Torn { model });
    evidence.findings.extend(torn);
    Ok(evidence)
}

fn unreadable(
    facts: &Facts,
    target: &Reading,
    torn: &mut BTreeSet<String>,
) -> Result<Vec<Loss>, Stop> {
    let is_stored = |loss: &Loss| !facts.layout.in_memory.contains(&loss.model);
    let nothing = Reading::default();
    let earlier = facts.earlier.as_ref().unwrap_or(&nothing);
    // This is all that can be known if the writer cannot be asked, or may itself have lost the data.
    let damage = || {
        let damage = target.damage_since(earlier).into_iter();
        damage.filter(is_stored).collect::<Vec<_>>()
    };
    let mut losses = Vec::new();
    if facts.is_unverified && facts.files == Files::Live {
        let missing = facts.missing.iter();
        let missing = missing.filter_map(|loss| match facts.earlier {
            Some(_) => earlier.loss(&loss.model, target),
            None => Some(loss.clone()),
        });
        losses = merge(missing.collect(), damage());
    }
    let counted = facts.counted();
    let unread = counted.map_or_else(Vec::new, |live| target.newly_unread(live));
    if let Some(live) = counted {
        let mut suspected = live.losses(target);
        // The decision judges a model that is only in memory by itself.
        suspected.retain(|loss| is_stored(loss) || target.has_records(&loss.model));
        if suspected.is_empty() {
            return Ok(merge(losses, unread));
        }
    }
    let (control, second) = if facts.writer == facts.task.target {
        (Ok(target), Ok(target))
    } else {
        let pair = facts.trial(Trial::new(&facts.files, &[facts.writer, facts.task.target]))?;
        torn.extend(pair.torn.iter().cloned());
        (pair.step(0), pair.step(1))
    };
    let control = match (control, counted) {
        (Ok(control), _) => control,
        (Err(_), None) => return Ok(merge(losses, damage())),
        // The running process is the only reader that is left. Its count is exact after the drain,
        // and the decision is made again then.
        (Err(_), Some(_)) if facts.is_rehearsal && facts.task.is_rollback => {
            return Ok(merge(losses, unread));
        }
        (Err(_), Some(live)) => {
            let recount = facts.recount()?;
            let lower = live.losses(target).into_iter().filter(|loss| {
                let is_steady = live.items(&loss.model) == recount.items(&loss.model);
                is_stored(loss) && is_steady && !live.is_approximate(&loss.model)
            });
            return Ok(merge(merge(losses, lower.collect()), unread));
        }
    };
    // If the target starts on the files as they are, but not after the writer's restart, the first
    // reading is all that there is.
    let compared = second.map_or_else(|_| Vec::new(), |second| control.losses(second));
    let unread = match counted {
        Some(_) => unread,
        None if facts.writer == facts.task.target => Vec::new(),
        None => target.newly_unread(control),
    };
    let losses = merge(merge(losses, compared), unread);
    check_visible(facts, target, &losses, torn)?;
    Ok(losses)
}

/// Fails if the live database has a model of which neither binary found a trace in the trials. The
/// trials then do not see the real data, and say nothing about it.
fn check_visible(
    facts: &Facts,
    target: &Reading,
    explained: &[Loss],
    torn: &BTreeSet<String>,
) -> Result<(), Stop> {
    let Some(live) = facts.counted() else {
        return Ok(());
    };
    for Loss { model, .. } in target.damage_since(live) {
        let is_settled = facts.layout.in_memory.contains(&model)
            || facts.task.policy.accepts(&model)
            || torn.contains(&model)
            || explained.iter().any(|loss| loss.model == model);
        if !is_settled && facts.recount()?.has_records(&model) {
            return Err(Hold::NotRehearsed(Unknown::Blind { model }).into());
        }
    }
    Ok(())
}

/// Returns a warning if the old binary cannot read all that the new one has written.
fn forecast(trial: &TrialOutcome, new: &Reading) -> Option<Finding> {
    match trial.step(1).map(|old| new.losses(old)) {
        Ok(losses) if losses.is_empty() => None,
        losses => Some(Finding::RollbackWouldLose(losses.unwrap_or_default())),
    }
}

/// Returns what only the running process holds. `survivors` are the models that a restart keeps.
pub(super) fn lost_with_process(facts: &Facts, survivors: &BTreeSet<String>) -> Vec<Loss> {
    let lost = |model: &String| match &facts.live {
        Live::Counted(live) if live.has_records(model) => live.loss(model, &Reading::default()),
        Live::Uncounted { in_use, .. } if in_use.contains(model) => {
            Some(Loss::new(model, Amount::Uncounted))
        }
        _ => None,
    };
    let models = facts.layout.in_memory.difference(survivors);
    models.filter_map(lost).collect()
}

/// What restoring some models from the target's own copy would do.
pub(super) struct RestoreCost<'a> {
    /// What the target reads from the copy.
    pub restored: &'a Reading,
    /// The models whose content is not proven to equal the copy's.
    pub losses: Vec<Loss>,
}

/// Compares the content of `models` in the files with that in `copy`. The same binary hashes both,
/// so the file format does not matter.
pub(super) fn cost_of_restore<'a>(
    facts: &'a Facts,
    copy: &CopyId,
    models: &BTreeSet<String>,
) -> Result<RestoreCost<'a>, Stop> {
    let hashing = |files: &Files, binaries| {
        facts.trial(Trial {
            digests: models.clone(),
            ..Trial::new(files, binaries)
        })
    };
    let (both, writer) = ([facts.task.target, facts.writer], [facts.writer]);
    let saved = hashing(&Files::Copy(copy.clone()), &both)?;
    let restored = saved.step(0).map_err(|detail| Hold::DoesNotStart {
        detail: detail.to_owned(),
    })?;
    let saved = saved.step(1).ok();
    let current = match saved {
        Some(_) => hashing(&facts.files, &writer)?.step(0).ok(),
        None => None,
    };
    let changed = facts.changed_since(copy)?;
    let is_unchanged = |model: &str| {
        let Some((saved, current)) = saved.zip(current) else {
            return false;
        };
        // A writer that drops a model at each start reads the same nothing from both.
        let reads_all = saved.items(model) == restored.items(model)
            && facts
                .counted()
                .is_none_or(|live| live.items(model) == current.items(model))
            && (saved.has_records(model) || facts.counted().is_some());
        let digest = saved.digests.get(model);
        reads_all && digest.is_some() && digest == current.digests.get(model)
    };
    let loss = |model: &String| {
        let now = facts.counted().or(current).and_then(|now| now.total(model));
        let copy = restored.total(model);
        Loss::new(model, Amount::Changes { now, copy })
    };
    let models = models.intersection(&changed);
    let losses = models.filter(|model| !is_unchanged(model)).map(loss);
    Ok(RestoreCost {
        restored,
        losses: losses.collect(),
    })
}

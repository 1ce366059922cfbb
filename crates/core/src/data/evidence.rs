//! Establishes, from trials, what the target binary would fail to read.
//!
//! A binary cannot read data only if another binary reads more from the same files, or if it gets
//! nothing from a file. A lower count than the live database's only prompts that comparison, because
//! clients delete records and keys expire.

use std::collections::BTreeSet;

use super::copy::{CopyId, CopyKind};
use super::facts::{Facts, Files, Live, Stage, Stop, Trial, TrialOutcome};
use super::reading::{Amount, Loss, Reading, merge, models_of};
use super::reasons::{Finding, Hold};
use super::situation::Situation;
use super::unknown::Unknown;
use super::unsaved;
use crate::plans::version;

pub(super) struct Evidence<'a> {
    /// What the target reads, or how it failed.
    pub target: Result<&'a Reading, &'a str>,
    /// What the files hold, or held before an unverified binary ran, and the target does not read.
    pub unreadable: Vec<Loss>,
    /// What only the live process holds.
    pub unsaved: Vec<Loss>,
    pub findings: Vec<Finding>,
}

/// Tries the target on the files.
pub(super) fn gather(facts: &Facts) -> Result<Evidence<'_>, Stop> {
    let (trial, step) = target_trial(facts)?;
    let mut evidence = Evidence {
        target: trial.step(step),
        unreadable: Vec::new(),
        unsaved: Vec::new(),
        findings: Vec::new(),
    };
    let mut torn = trial.torn.clone();
    if let Ok(reading) = evidence.target {
        evidence
            .findings
            .extend(check_version(facts.task.version.as_deref(), reading)?);
        evidence.unreadable = unreadable(facts, reading, &mut torn, &mut evidence.unsaved)?;
        if forecasts(facts) {
            evidence
                .findings
                .extend(forecast(facts, reading, trial.step(step + 1))?);
        }
        if compares_values(facts) {
            evidence.findings.extend(uncompared(pair(facts)?));
        }
    }
    // A torn file proves nothing. An update is checked again after its restart, when it can still be
    // undone, but a rollback would replace a healthy process.
    if let Some(model) = torn.first().cloned()
        && (evidence.target.is_err() || facts.task.is_rollback && !facts.is_rehearsal())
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

/// Returns what only the live process holds, for a rollback that needs no trial otherwise. Unchanged
/// files say nothing about those records. The rollback proceeds if the trial cannot run.
pub(super) fn only_unsaved(facts: &Facts) -> Result<Vec<Loss>, Stop> {
    let can_check = facts.layout.saves_regularly && facts.counted().is_some();
    if !can_check || !facts.is_rehearsal() || facts.task.policy.skip_rehearsal {
        return Ok(Vec::new());
    }
    match gather(facts) {
        Err(Stop::Hold(Hold::NotRehearsed(_))) => Ok(Vec::new()),
        evidence => Ok(evidence?.unsaved),
    }
}

/// Compares versions as the check after the restart does. An unknown version is left to that check.
fn check_version(expected: Option<&str>, target: &Reading) -> Result<Option<Finding>, Stop> {
    let reported = target.run.as_ref().and_then(|run| run.version.clone());
    let Some((reported, expected)) = reported.zip(expected) else {
        return Ok(None);
    };
    if version::is_same(&reported, expected) {
        return Ok(Some(Finding::ReportsVersion(reported)));
    }
    let expected = expected.to_owned();
    Err(Hold::WrongVersion { reported, expected }.into())
}

/// In the rehearsal of an update, the old binary runs after the new one, to forecast a rollback.
fn forecasts(facts: &Facts) -> bool {
    facts.is_rehearsal() && !facts.task.is_rollback && facts.task.target != facts.writer
}

/// Whether the writer is tried even if the counts agree. An automatic rollback must not depend on
/// the binary that has just failed.
fn compares_values(facts: &Facts) -> bool {
    !facts.layout.hashable.is_empty()
        && facts.task.target != facts.writer
        && !facts.task.policy.recovery
}

/// Returns the trial in which the target runs on the files that the writer has just read and saved.
fn pair(facts: &Facts) -> Result<&TrialOutcome, Stop> {
    let mut trial = Trial::new(&facts.files(), &[facts.writer, facts.task.target]);
    trial.digests.clone_from(&facts.layout.hashable);
    if forecasts(facts) && compares_values(facts) {
        trial.binaries.push(facts.writer);
    }
    facts.trial(trial)
}

/// Reports the values that the trial of both binaries could not compare.
fn uncompared(pair: &TrialOutcome) -> Vec<Finding> {
    let (Ok(control), Ok(_)) = (pair.step(0), pair.step(1)) else {
        return vec![Finding::ValuesNotCompared];
    };
    let unlisted = control.unlisted().into_iter();
    unlisted
        .map(|(model, items)| Finding::NotListed { model, items })
        .collect()
}

/// Returns a trial of the target, and the target's step in it.
fn target_trial(facts: &Facts) -> Result<(&TrialOutcome, usize), Stop> {
    // One trial is enough, unless the writer's own start fails or damages the files.
    if forecasts(facts) && compares_values(facts) && facts.situation == Situation::Verified {
        let pair = pair(facts)?;
        let is_intact = |control: &Reading| {
            let damage =
                control.damage_since(facts.earlier.as_ref().unwrap_or(&Reading::default()));
            damage
                .iter()
                .all(|loss| facts.layout.in_memory.contains(&loss.model))
        };
        if pair.step(0).is_ok_and(is_intact) {
            return Ok((pair, 1));
        }
    }
    let binaries = [facts.task.target, facts.writer];
    let binaries = &binaries[..=usize::from(forecasts(facts))];
    Ok((facts.trial(Trial::new(&facts.files(), binaries))?, 0))
}

fn unreadable(
    facts: &Facts,
    target: &Reading,
    torn: &mut BTreeSet<String>,
    unsaved: &mut Vec<Loss>,
) -> Result<Vec<Loss>, Stop> {
    let is_stored = |loss: &Loss| !facts.layout.in_memory.contains(&loss.model);
    let nothing = Reading::default();
    let earlier = facts.earlier.as_ref().unwrap_or(&nothing);

    let mut losses = Vec::new();
    if let Situation::Exposed { missing } = &facts.situation {
        let missing = missing.iter().filter_map(|loss| match facts.earlier {
            Some(_) => earlier.loss(&loss.model, target),
            None => Some(loss.clone()),
        });
        losses = merge(missing.collect(), damage(facts, target)?);
    }
    let counted = facts.counted();
    let unread = counted.map_or_else(Vec::new, |live| {
        merge(live.hidden_by(target), target.newly_unread(live))
    });
    if let Some(live) = counted {
        let mut suspected = live.losses(target);
        // The decision judges a model that is only in memory by itself.
        suspected.retain(|loss| is_stored(loss) || target.has_records(&loss.model));
        let renamed = unsaved::renamed_tables(live, target);
        if suspected.is_empty() && renamed.is_empty() && !compares_values(facts) {
            return Ok(merge(losses, unread));
        }
    }
    let (control, second) = if facts.writer == facts.task.target {
        (Ok(target), Ok(target))
    } else {
        let pair = pair(facts)?;
        torn.extend(pair.torn.iter().cloned());
        (pair.step(0), pair.step(1))
    };
    let control = match (control, counted) {
        (Ok(control), _) => control,
        (Err(_), None) => return Ok(merge(losses, damage(facts, target)?)),
        // The running process is the only reader that is left. Its count is exact after the drain,
        // and the decision is made again then.
        (Err(_), Some(_)) if facts.is_rehearsal() && facts.task.is_rollback => {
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
    let compared = match second {
        Ok(second) => compare(facts, control, second)?,
        Err(_) => Vec::new(),
    };
    let unread = match counted {
        Some(_) => unread,
        None if facts.writer == facts.task.target => Vec::new(),
        None => target.newly_unread(control),
    };
    *unsaved = unsaved::find(facts, [target, control], |model| torn.contains(model))?;
    Ok(merge(merge(losses, compared), unread))
}

/// Returns the damage that the target finds in the stored models. This is all that can be known if the
/// writer cannot be asked, or may itself have lost the data.
fn damage(facts: &Facts, target: &Reading) -> Result<Vec<Loss>, Stop> {
    let nothing = Reading::default();
    let earlier = facts.earlier.as_ref().unwrap_or(&nothing);
    let mut damage = merge(target.damage_since(earlier), target.newly_ignored(earlier));
    // Without an earlier count, only a copy shows which files were unreadable before the update.
    let copies = facts
        .copies
        .iter()
        .filter(|it| matches!(it.kind, CopyKind::BeforeUpdate | CopyKind::WholeDirectory));
    if facts.earlier.is_none()
        && !damage.is_empty()
        && let Some(copy) = copies.max_by_key(|it| it.created_unix_ms)
        && let trial = Trial::new(&Files::Copy(copy.id.clone()), copy.binary.as_slice())
        && let Ok(before) = facts.trial(trial)?.step(0)
    {
        damage = merge(target.newly_unread(before), target.newly_ignored(before));
    }
    damage.retain(|loss| !facts.layout.in_memory.contains(&loss.model));
    Ok(damage)
}

/// Returns the records that the writer read and the target, which ran next, did not.
fn compare(facts: &Facts, control: &Reading, target: &Reading) -> Result<Vec<Loss>, Stop> {
    let mut losses = Vec::new();
    for loss in control.losses(target) {
        // Records can expire between the two steps. If so, the writer no longer reads them either.
        // Clients may have written new ones since, so the target gets newer files too.
        if loss.all_items(|model, item| control.may_expire(model, item))
            && let Ok(later) = facts
                .confirming_trial(&[facts.writer], &loss.model)?
                .step(0)
            && let Ok(again) = facts
                .confirming_trial(&[facts.task.target], &loss.model)?
                .step(0)
        {
            losses.extend(unexpired([control, target], later).loss(&loss.model, again));
        } else {
            losses.push(loss);
        }
    }
    let losses = merge(losses, control.emptied_by(target));
    Ok(merge(losses, control.changed_values(target)))
}

/// Returns the items of `later` that shrank between two earlier readings, unless they have lost their
/// oldest record since. Expiry then explains the lower count, even if it repeats.
fn unexpired([first, second]: [&Reading; 2], later: &Reading) -> Reading {
    let mut part = later.clone();
    part.retain(|model, item, _| {
        let [then, now] = [first, later].map(|it| it.oldest.get(model)?.get(item));
        first.count(model, item) > second.count(model, item) && now <= then
    });
    part
}

/// Returns what a rollback would convert or lose, and how long its restart took.
fn forecast(
    facts: &Facts,
    new: &Reading,
    old: Result<&Reading, &str>,
) -> Result<Vec<Finding>, Stop> {
    let Ok(old) = old else {
        return Ok(vec![Finding::RollbackWouldLose(Vec::new())]);
    };
    let mut losses = Vec::new();
    for loss in new.losses(old) {
        // Records that expired between the two steps are gone before a second trial begins.
        if loss.all_items(|model, item| new.may_expire(model, item))
            && let again =
                facts.confirming_trial(&[facts.task.target, facts.writer], &loss.model)?
            && let (Ok(later), Ok(old_again)) = (again.step(0), again.step(1))
        {
            losses.extend(unexpired([new, old], later).loss(&loss.model, old_again));
        } else {
            losses.push(loss);
        }
    }
    let before = match facts.counted() {
        None if compares_values(facts) => pair(facts)?.step(0).ok(),
        live => live,
    };
    let can_convert = |loss: &Loss| {
        facts.layout.convertible.contains(&loss.model)
            && new.reads_all_files(&loss.model, before.unwrap_or(&Reading::default()))
    };
    let (converted, lost): (Vec<_>, Vec<_>) = losses.into_iter().partition(can_convert);
    let converted = converted
        .into_iter()
        .map(|Loss { model, .. }| Finding::RollbackConverts { model });
    let lost = (!lost.is_empty()).then_some(Finding::RollbackWouldLose(lost));
    let restart = old.run.as_ref().map(|run| Finding::RollbackRestart {
        took_ms: run.restart_ms,
    });
    Ok(converted.chain(lost).chain(restart).collect())
}

/// Returns the stored models for which the rehearsal of a rollback says nothing about the files as
/// they are now. Returns `None` if that cannot be told.
pub(super) fn unrehearsed(facts: &Facts) -> Option<BTreeSet<&String>> {
    let Stage::Drained { readable, .. } = &facts.stage else {
        return None;
    };
    let (live, readable) = facts.counted().zip(readable.as_deref())?;
    let none = BTreeSet::new();
    let is_rehearsed = |model: &String| {
        if facts.layout.in_other_files.contains(model) && readable.lacks(model) {
            return live.total(model) == Some(0);
        }
        let [now, then] = [live, readable].map(|it| it.encodings.get(model).unwrap_or(&none));
        readable.items(model).is_some()
            && now.is_subset(then)
            && (readable.has_records(model)
                || !live.has_records(model)
                || live.is_approximate(model))
    };
    let models = live
        .models
        .keys()
        .filter(|model| !facts.layout.in_memory.contains(*model));
    (facts.situation == Situation::Verified && !live.encodings.is_empty())
        .then(|| models.filter(|model| !is_rehearsed(model)).collect())
}

/// Returns what only the running process holds. `survivors` are the models that a restart keeps.
pub(super) fn lost_with_process(facts: &Facts, survivors: &BTreeSet<String>) -> Vec<Loss> {
    if let Some(left) = &facts.unexportable {
        let left = left.iter().filter(|loss| !survivors.contains(&loss.model));
        return left.cloned().collect();
    }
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
/// so the file format does not matter. `target` is what the target reads from the files.
pub(super) fn cost_of_restore<'a>(
    facts: &'a Facts,
    copy: &CopyId,
    models: &BTreeSet<String>,
    target: Option<&Reading>,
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
        Some(_) => hashing(&facts.files(), &writer)?.step(0).ok(),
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
        // A file that yields nothing may still hold what clients wrote.
        let has_unread_file = models_of(&current.newly_unread(saved)).contains(model);
        reads_all && !has_unread_file && saved.has_same_records(model, current)
    };
    let loss = |model: &String| {
        let now = facts.counted().or(current);
        let now = now.and_then(|now| now.total_with_expiring(model));
        let copy = restored.total_with_expiring(model);
        let [unread, known] = [target, Some(restored)].map(|it| it?.unread_files.get(model));
        let is_new = |file: &&String| known.is_none_or(|known| !known.contains(*file));
        let unread = unread
            .into_iter()
            .flatten()
            .filter(is_new)
            .cloned()
            .collect();
        Loss::new(model, Amount::Changes { now, copy, unread })
    };
    // Restoring identical files does not make the target read more of them.
    let reader = current.or(facts.counted());
    let still_unread = models
        .difference(&changed)
        .filter_map(|model| reader?.loss(model, restored));
    let models = models.intersection(&changed);
    let losses: Vec<Loss> = models
        .filter(|model| !is_unchanged(model))
        .map(loss)
        .collect();
    // These files are named, because an operator who repairs them may need no restore.
    let mut damaged = reader.map_or_else(Vec::new, |reader| reader.newly_unread(restored));
    damaged.retain(|file| losses.iter().any(|loss| loss.model == file.model));
    Ok(RestoreCost {
        restored,
        losses: losses
            .into_iter()
            .chain(damaged)
            .chain(still_unread)
            .collect(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::reading::TrialRun;

    #[test]
    fn only_a_known_and_different_version_is_refused() {
        for (expected, reported, is_refused) in [
            (Some("1.2.0"), Some("1.2.1"), true),
            (Some("1.2.0"), Some("1.2.0-rc.1"), true),
            (Some("1.2.0+fips"), Some("v1.2"), false),
            (Some("1.2.0"), None, false),
            (None, Some("1.2.1"), false),
        ] {
            let run = TrialRun {
                version: reported.map(str::to_owned),
                restart_ms: 0,
            };
            let reading = Reading {
                run: Some(Box::new(run)),
                ..Reading::default()
            };
            assert_eq!(
                check_version(expected, &reading).is_err(),
                is_refused,
                "{reported:?}"
            );
        }
    }
}

//! Checks, before a database is stopped, whether the host can protect its data during the restart.
//!
//! The restart is refused if the disk has no room for copies of the data directory, or if the host cannot
//! store the writes that peers replicate while the database is down. Lesser gaps do not refuse it, and
//! `remarks` reports them as findings, which are notes for the operator.
//!
//! The *target* is the binary to start, and the *writer* is the one that wrote the current files. A
//! *model* is a kind of data, such as `sql`. The operator accepts a loss in one with `--accept-loss`, which
//! is called *consent*. `Facts::targets_copy` returns the newest copy of the files that the target wrote.

use aegis_updates_model::data::{
    Consent, CopyKind, DataError, Files, Finding, LossCause, LostData, Objection, Reading, Storage,
};
use aegis_updates_model::plans::data_policy::{MOVED_WRITES, OTHER_FILES, REPLICATED_WRITES};

use super::host::DataHost;
use super::step::Step;
use crate::data::evidence::{Facts, Live};

impl<H: DataHost> Step<'_, H> {
    /// Fails unless the disk has room for the copies that the restart needs.
    pub(crate) async fn check_room_for(&mut self, facts: &Facts) -> Result<(), Objection> {
        let Some(copies) = copies_needed(facts) else {
            return Ok(());
        };
        // Older copies may be deleted to make room, but not the one that this task restores from.
        let source = match facts.task.is_rollback {
            true => facts
                .targets_copy(CopyKind::WholeDirectory)
                .or(facts.targets_copy(CopyKind::BeforeUpdate)),
            false => facts.task.policy.restore_copy.as_ref(),
        };
        Ok(self.check_room(copies, source).await?)
    }

    /// Decides whether the restart may proceed although the host cannot store replicated writes. `why` is
    /// the reason that it cannot. Returns the findings for the operator if the restart may proceed.
    pub(crate) fn without_write_store(
        &self,
        facts: &Facts,
        why: DataError,
    ) -> Result<Vec<Finding>, Objection> {
        let policy = &facts.task.policy;
        // No operator can give consent to an automatic rollback (`recovery`). It may miss writes if the
        // update that it undoes was allowed to.
        let is_inherited = policy.recovery && self.records.may_miss_writes();
        let consent = match Consent::check_model(policy, REPLICATED_WRITES) {
            Err(missing_consent) if !is_inherited => missing_consent,
            _ => return Ok(vec![Finding::WritesNotStored(why)]),
        };
        // A database that is down is already missing those writes, and refusing its rollback would only
        // prolong that.
        if facts.live == Live::Stopped && facts.task.is_rollback {
            let lost = LostData::new(REPLICATED_WRITES, None, LossCause::Interrupted);
            return Ok(vec![Finding::Lost(lost)]);
        }
        Err(Objection::WouldMissWrites { why, consent })
    }
}

/// Returns how many copies of the data directory must fit on the disk, or `None` if none must.
fn copies_needed(facts: &Facts) -> Option<u64> {
    let task = &facts.task;
    let is_same_binary = task.target == facts.writer;
    if facts.layout.storage != Storage::Directory {
        None
    } else if task.is_rollback && facts.targets_copy(CopyKind::WholeDirectory).is_some() {
        // This rollback restores a `--back-up-data` copy, and always saves the files that it replaces.
        Some(1)
    } else if facts.files() != Files::Live || task.is_irreversible {
        // `files()` is a copy if an earlier attempt has already saved the verified files. An irreversible
        // update has no rollback that could use a copy.
        None
    } else if task.is_rollback && is_same_binary {
        // The rollback only restarts the binary that wrote the files, and a full disk must not block that.
        None
    } else if task.is_rollback || is_same_binary {
        // One copy saves the current files, and no room is reserved for a later rollback.
        Some(1)
    } else {
        // An update also reserves room for the copy that its rollback makes, so that it can be undone.
        Some(2)
    }
}

/// Returns the notes that tell an operator what the checks do not cover.
pub(super) fn remarks(facts: &Facts) -> Vec<Finding> {
    let policy = &facts.task.policy;
    let mut findings = Vec::from_iter(policy.skip_rehearsal.then_some(Finding::RehearsalSkipped));
    match &facts.live {
        Live::Counted(live) => {
            findings.extend(uncounted_models(live));
            // These names are valid in `--accept-loss`, although the database has no such models.
            let pseudo_models = [REPLICATED_WRITES, MOVED_WRITES, OTHER_FILES];
            for model in policy.accept_loss.iter().cloned() {
                if !live.models.contains_key(&model) && !pseudo_models.contains(&model.as_str()) {
                    findings.push(Finding::NoSuchModel { model });
                }
            }
        }
        // The running database cannot be counted, so the rehearsal counts scratch copies of its files
        // instead.
        Live::Uncounted { why, .. } if !policy.skip_rehearsal => {
            findings.push(Finding::CountedInTrials(why.clone()));
        }
        Live::Uncounted { .. } | Live::Stopped => {}
    }
    findings
}

/// Returns a finding that names each model which the running database did not count, with the cause.
fn uncounted_models(live: &Reading) -> Option<Finding> {
    let with_cause = |model: String| match live.refused().find(|(name, _)| **name == model) {
        Some((_, why)) => format!("{model} ({why})"),
        None => format!("{model} (its route returns 404)"),
    };
    let models = Vec::from_iter(live.uncounted().into_iter().map(with_cause));
    (!models.is_empty()).then_some(Finding::NotCounted { models })
}

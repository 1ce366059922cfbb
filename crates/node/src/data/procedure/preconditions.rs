//! Checks, before a database is stopped, whether the host can protect its data during the restart.
//!
//! The restart is refused if the disk has no room for copies of the data directory, or if the host cannot
//! store the writes that peers replicate while the database is down. Smaller limitations, such as data that
//! cannot be counted, do not block the restart. `remarks` turns them into *findings*, which are notes for
//! the operator.
//!
//! *Consent* is an operator's acceptance of a loss, given with `--accept-loss`.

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
        // `check_room` may delete older copies to make room. It must spare `source`, the copy that this
        // restart will restore. In a rollback, that is the newest copy of files that the target wrote.
        let source = if facts.task.is_rollback {
            let whole = facts.targets_copy(CopyKind::WholeDirectory);
            whole.or(facts.targets_copy(CopyKind::BeforeUpdate))
        } else {
            facts.task.policy.restore_copy.as_ref()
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
        // An automatic rollback (`recovery`) has no operator to give consent. It inherits the consent to
        // miss replicated writes from the update that it undoes.
        let has_inherited_consent = policy.recovery && self.records.may_miss_writes();
        let consent = match Consent::check_model(policy, REPLICATED_WRITES) {
            Err(missing_consent) if !has_inherited_consent => missing_consent,
            Ok(_) | Err(_) => return Ok(vec![Finding::WritesNotStored(why)]),
        };
        // There is no consent, but a database that is down is already missing the peers' writes. Refusing
        // its rollback would only prolong that, so proceed and report the loss.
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
        // This rollback restores the copy that `roll --back-up-data` made, and first copies the current
        // files.
        Some(1)
    } else if facts.files() != Files::Live || task.is_irreversible {
        // Neither case needs a new copy. If `files()` is not the live directory, it is a copy that an
        // earlier attempt at this restart has already made. An irreversible update is never rolled back.
        None
    } else if task.is_rollback && is_same_binary {
        // The rollback only restarts the binary that wrote the files, and a full disk must not block that.
        None
    } else if task.is_rollback || is_same_binary {
        // A rollback, or a restart of the same binary, needs room only for a copy of the current files.
        Some(1)
    } else {
        // An update copies the current files. Its rollback would make a second copy, so require room for
        // both.
        Some(2)
    }
}

/// Returns the notes that tell an operator what the checks do not cover, and which names in `--accept-loss`
/// match no model.
pub(super) fn remarks(facts: &Facts) -> Vec<Finding> {
    let policy = &facts.task.policy;
    let mut findings = Vec::new();
    if policy.skip_rehearsal {
        findings.push(Finding::RehearsalSkipped);
    }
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

//! Checks whether the host can protect a restart. A lack of disk space or of a store for replicated
//! writes refuses the restart. Lesser gaps become remarks.

use aegis_updates_model::data::{
    Action, Amount, Consent, CopyKind, DataError, DataTask, Files, Finding, Loss, LossCause,
    LostData, Objection, Storage,
};
use aegis_updates_model::plans::data_policy::{MOVED_WRITES, OTHER_FILES, REPLICATED_WRITES};

use super::host::DataHost;
use super::step::Step;
use crate::data::evidence::{Facts, Live};

impl<H: DataHost> Step<'_, H> {
    /// Checks that the restart's copy fits. An update also needs room for the files that its rollback
    /// replaces, so that it can always be undone.
    pub(crate) async fn check_room_for(&mut self, facts: &Facts) -> Result<(), Objection> {
        let task = &facts.task;
        let is_same_binary = task.target == facts.writer;
        let copies = match facts.layout.storage {
            Storage::Memory | Storage::Unknown => return Ok(()),
            // The files that the `--back-up-data` copy replaces are always saved.
            _ if task.is_rollback && facts.targets_copy(CopyKind::WholeDirectory).is_some() => 1,
            // The verified files already have a copy, or no rollback can use one.
            _ if facts.files() != Files::Live || task.is_irreversible => return Ok(()),
            // A full disk must not keep a binary from returning to its own files.
            _ if task.is_rollback && is_same_binary => return Ok(()),
            _ if task.is_rollback || is_same_binary => 1,
            Storage::Directory => 2,
        };
        let source = match task.is_rollback {
            true => facts
                .targets_copy(CopyKind::WholeDirectory)
                .or(facts.targets_copy(CopyKind::BeforeUpdate)),
            false => task.policy.restore_copy.as_ref(),
        };
        Ok(self.check_room(copies, source).await?)
    }

    /// Checks the restore of a `--back-up-data` copy to a database without counts. All of its files are
    /// `other-files`, and nothing shows that clients have left them unchanged.
    pub(super) async fn check_uncounted_restore(
        &mut self,
        task: &DataTask,
    ) -> Result<(), Objection> {
        if !task.policy.recovery
            && let Err(consent) = Consent::check_model(&task.policy, OTHER_FILES)
        {
            let changes = Amount::Changes {
                now: None,
                copy: None,
                unread: Vec::new(),
            };
            return Err(Objection::WouldLose {
                action: Action::Rollback,
                losses: vec![Loss::new(OTHER_FILES, changes)],
                consent,
                login: None,
                is_only_in_memory: false,
            });
        }
        Ok(self.check_room(1, None).await?)
    }

    /// Returns the findings if the restart may proceed although replicated writes are not stored.
    pub(crate) fn without_write_store(
        &self,
        facts: &Facts,
        why: DataError,
    ) -> Result<Vec<Finding>, Objection> {
        let policy = &facts.task.policy;
        // An automatic rollback inherits this consent from its update.
        let is_inherited = policy.recovery && self.records.may_miss_writes();
        let consent = match Consent::check_model(policy, REPLICATED_WRITES) {
            Err(consent) if !is_inherited => consent,
            _ => return Ok(vec![Finding::WritesNotStored(why)]),
        };
        // A database that is down misses them whatever happens next.
        if facts.live == Live::Stopped && facts.task.is_rollback {
            let lost = LostData::new(REPLICATED_WRITES, None, LossCause::Interrupted);
            return Ok(vec![Finding::Lost(lost)]);
        }
        Err(Objection::WouldMissWrites { why, consent })
    }
}

/// Returns what an operator should know about the scope of the checks.
pub(super) fn remarks(facts: &Facts) -> Vec<Finding> {
    let policy = &facts.task.policy;
    let mut findings = Vec::from_iter(policy.skip_rehearsal.then_some(Finding::RehearsalSkipped));
    match &facts.live {
        Live::Counted(live) => {
            let with_cause = |model: String| match live.refused().find(|it| *it.0 == model) {
                Some((_, why)) => format!("{model} ({why})"),
                None => format!("{model} (its route returns 404)"),
            };
            let models = Vec::from_iter(live.uncounted().into_iter().map(with_cause));
            findings.extend((!models.is_empty()).then_some(Finding::NotCounted { models }));
            let is_misspelt = |model: &&String| {
                !live.models.contains_key(*model)
                    && ![REPLICATED_WRITES, MOVED_WRITES, OTHER_FILES].contains(&model.as_str())
            };
            let misspelt = policy.accept_loss.iter().filter(is_misspelt).cloned();
            findings.extend(misspelt.map(|model| Finding::NoSuchModel { model }));
        }
        Live::Uncounted { why, .. } if !policy.skip_rehearsal => {
            findings.push(Finding::CountedInTrials(why.clone()));
        }
        Live::Uncounted { .. } | Live::Stopped => {}
    }
    findings
}

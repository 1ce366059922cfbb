//! Judges the files that no model explains on the live node. A trial cannot see what the running
//! database saves only at its stop.

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::data::{
    Amount, Baseline, CopyKind, DataError, DataTask, Files, Loss, Objection, Start, Storage, Trial,
    is_unbroken, newest,
};
use aegis_updates_model::plans::data_policy::OTHER_FILES;

use super::comparison::Check;
use super::host::{DataHost, Process, Sampling};
use super::questions::answer;
use super::step::Step;
use crate::data::decision::decide_after_stop;
use crate::data::evidence::{collapsed, filled_entries};
use crate::data::records::Restart;

impl<H: DataHost> Step<'_, H> {
    /// Whether a rollback must be decided again, because the process could not be counted and its stop may
    /// have saved records of a model that the target lacks.
    pub(super) async fn has_unseen_records(&mut self, binary: Digest) -> Result<bool, DataError> {
        let Some(restart @ Restart::Planned(_)) = self.records.restart() else {
            return Ok(false);
        };
        let (task, models) = (restart.task(), self.host.layout().in_other_files);
        let is_unseen = restart.pending_for(binary).is_some() && restart.origin().reading.is_none();
        if !task.is_rollback || !is_unseen || models.is_empty() {
            return Ok(false);
        }
        let copies = self.host.copies().await?;
        match newest(&copies, CopyKind::BeforeUpdate, task.target) {
            Some(copy) => Ok(!self.host.changed_models(copy).await?.is_disjoint(&models)),
            None => Ok(false),
        }
    }

    /// Checks a rollback or a restore against the files that the stopped database has left.
    pub(super) async fn check_after_stop(
        &mut self,
        task: &DataTask,
        process: Process,
        start: Start,
    ) -> Result<Start, Objection> {
        let goes_back = task.is_rollback || task.policy.restore_copy.is_some();
        if !goes_back || self.host.layout().storage != Storage::Directory {
            return Ok(start);
        }
        let facts = self.observe(task, process, Sampling::Once).await?;
        let (checked, _) = answer(self.host, facts, |it| decide_after_stop(it, &start)).await?;
        Ok(checked)
    }
}

impl<H: DataHost> Check<'_, H> {
    /// Returns the files that an update has emptied, and records the baseline.
    pub(super) async fn check_after_start(&mut self) -> Result<Option<Loss>, DataError> {
        let (restart, binary) = (self.restart, self.binary);
        let binaries = [restart.origin().binary, binary];
        let is_update = restart.is_update(binary) && !restart.restores_backup();
        let Some((copy, fence)) = restart.origin().copy.as_ref().filter(|_| is_update) else {
            return Ok(None);
        };
        let copy = Files::Copy(copy.clone());
        let before = self.host.other_files(&copy).await?;
        let mut now = self.host.other_files(&Files::Live).await?;
        let is_rehearsed =
            filled_entries(&before).is_subset(&self.records.file_history().cleared(binaries));
        let mut lost = collapsed(&before, &now);
        if !lost.is_empty() || !is_rehearsed && !restart.policy_for(binary).skip_rehearsal {
            let trial = Trial::with_stops(&copy, &binaries);
            let stops = self.control_trial(&trial).await?.stops;
            // The first listing may have met a file that was being rewritten.
            now = self.host.other_files(&Files::Live).await?;
            let control = stops.first().unwrap_or(&before);
            let confirmed = collapsed(control, &now);
            lost.retain(|path| confirmed.contains(path));
            if let [_, new] = &stops[..] {
                lost.extend(collapsed(control, new));
            }
            lost.sort();
            lost.dedup();
        }
        if is_unbroken(fence.as_ref(), self.host.fence().as_ref()) {
            self.records.record_baseline(Baseline {
                binaries,
                is_rehearsed: false,
                files: now,
            });
        }
        if !lost.is_empty() {
            return Ok(Some(Loss::new(OTHER_FILES, Amount::Files(lost))));
        }
        Ok(None)
    }
}

//! Judges the files that no model explains on the live node. A trial cannot see what the running
//! database saves only at its stop.

use super::host::{DataHost, Process, Sampling};
use super::questions::{answer, run_trial};
use super::step::Step;
use crate::base::digest::Digest;
use crate::data::decision::{decide_after_stop, finished_trial};
use crate::data::evidence::{Facts, collapsed, filled_entries};
use crate::data::records::{Phase, Records, Restart};
use crate::data::values::{
    Amount, CopyKind, DataTask, Files, Hold, Loss, Start, Storage, Trial, Unknown, is_unbroken,
    newest,
};
use crate::plans::data_policy::OTHER_FILES;

impl<H: DataHost> Step<'_, H> {
    /// Records what the trials of a decision have shown. The caller stores the records.
    pub(super) fn record_other_files(&mut self, facts: &Facts, start: &Start) {
        let history = &mut self.records.file_history;
        let binaries = [facts.writer, facts.task.target];
        history.cleared =
            Some((binaries, start.cleared_entries.clone())).filter(|it| !it.1.is_empty());
        if !facts.task.is_rollback
            && facts.writer != facts.task.target
            && let Some(files) = finished_trial(facts, &binaries).and_then(|it| it.stops.get(1))
        {
            history.add_baseline(binaries, true, files.clone());
        }
    }

    /// Whether a rollback must be decided again, because the process could not be counted and its stop may
    /// have saved records of a model that the target lacks.
    pub(super) async fn has_unseen_records(&mut self, restart: &Restart) -> Result<bool, Unknown> {
        let (task, models) = (&restart.task, self.host.layout().in_other_files);
        let is_unseen = restart.phase() == Phase::NotStarted && restart.origin.reading.is_none();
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
    ) -> Result<Start, Hold> {
        let goes_back = task.is_rollback || task.policy.restore_copy.is_some();
        if !goes_back
            || !self.records.is_checked()
            || start.restores_backup
            || self.host.layout().storage != Storage::Directory
        {
            return Ok(start);
        }
        let facts = self.observe(task, process, Sampling::Once).await?;
        let (checked, _) = answer(self.host, facts, |it| decide_after_stop(it, &start)).await?;
        Ok(checked)
    }
}

/// Returns the files that an update has emptied, and records the baseline. The
/// caller stores the records.
pub(super) async fn check_after_start(
    host: &mut impl DataHost,
    records: &mut Records,
    restart: &Restart,
    binary: Digest,
) -> Result<Option<Loss>, Unknown> {
    let (task, binaries) = (&restart.task, [restart.origin.binary, binary]);
    let is_update = restart.is_update(binary) && !restart.restores_backup;
    let Some((copy, fence)) = restart.origin.copy.as_ref().filter(|_| is_update) else {
        return Ok(None);
    };
    let copy = Files::Copy(copy.clone());
    let before = host.other_files(&copy).await?;
    let mut now = host.other_files(&Files::Live).await?;
    let is_rehearsed = filled_entries(&before).is_subset(&records.file_history.cleared(binaries));
    let mut lost = collapsed(&before, &now);
    if !lost.is_empty() || !is_rehearsed && !restart.policy_for(binary).skip_rehearsal {
        let stops = match run_trial(host, task, &Trial::with_stops(&copy, &binaries)).await {
            Err(why @ Unknown::Failed { .. }) => return Err(why),
            outcome => outcome.unwrap_or_default().stops,
        };
        // The first listing may have met a file that was being rewritten.
        now = host.other_files(&Files::Live).await?;
        let control = stops.first().unwrap_or(&before);
        let confirmed = collapsed(control, &now);
        lost.retain(|path| confirmed.contains(path));
        if let Some(new) = stops.get(1) {
            lost.extend(collapsed(control, new));
        }
        lost.sort();
        lost.dedup();
    }
    if is_unbroken(fence.as_ref(), host.fence().as_ref()) {
        records.file_history.add_baseline(binaries, false, now);
    }
    if !lost.is_empty() {
        return Ok(Some(Loss::new(OTHER_FILES, Amount::Files(lost))));
    }
    Ok(None)
}

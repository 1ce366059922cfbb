//! Follows the database's run, and checks the data when it exits outside a planned restart (R24, R31).
//!
//! The host looks for torn files as soon as it notices the exit, because the next process overwrites
//! them. It then counts that process, whether the process manager or a rollback has started it. Nothing
//! here restores a file, because clients may have written since the copy.

use std::collections::BTreeSet;

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::data::carry::Run;
use aegis_updates_model::data::{DataError, Finding, Reading, Storage};

use super::host::{DataHost, Process, Sampling};
use super::step::Step;
use crate::data::decision::after_crash::{self, Exit};
use crate::data::records::{CrashWatch, Restart, RunReading};

/// The steps between planned restarts.
impl<H: DataHost> Step<'_, H> {
    /// Follows the running process without counting it, which is enough to find torn files.
    pub(super) async fn begin_following(&mut self) -> Result<(), DataError> {
        let unix_ms = self.host.unix_ms();
        let running = self.observe_run().await?;
        let has_files = self.host.layout().storage == Storage::Directory;
        if let Some((run, binary)) = running
            && has_files
            && self.records.crash_watch().is_none()
        {
            let reading = self.run_reading(run, binary, &Reading::default(), unix_ms);
            let watch = CrashWatch::outside_plan(reading);
            self.records.begin_crash_watch(Some(watch));
        }
        self.store().await
    }

    /// Replaces the last reading of a run that is still alive.
    pub(super) async fn refresh_reading(&mut self) -> Result<(), DataError> {
        let unix_ms = self.host.unix_ms();
        self.host.observe_process().await?;
        let counted = self.host.count(Sampling::Once).await?;
        // Checked afterwards, because a count of the next run would hide what a crash has lost.
        if let Some((run, binary)) = self.observe_run().await?
            && self.is_following(run)
        {
            let reading = self.run_reading(run, binary, &counted, unix_ms);
            self.records.record_run_reading(reading);
        }
        self.store().await
    }

    /// Records the exit of the followed run, and checks its files. Returns the next run, if there is one.
    pub(super) async fn inspect_exit(&mut self) -> Result<Option<(Run, Digest)>, DataError> {
        let unix_ms = self.host.unix_ms();
        let successor = self.observe_run().await?;
        self.notice_crash(unix_ms).await;
        self.store().await?;
        Ok(successor)
    }

    /// Compares the next run with the last reading, and follows it from then on.
    pub(super) async fn compare_run(&mut self, is_plan_open: bool) -> Result<(), DataError> {
        let unix_ms = self.host.unix_ms();
        let successor = self.inspect_exit().await?;
        let watch = self.records.crash_watch();
        let is_due = watch.is_some_and(CrashWatch::is_comparison_due);
        let has_plan_ended = watch.is_some_and(CrashWatch::has_plan_ended);
        let Some((run, binary)) = successor.filter(|_| is_due) else {
            return Ok(());
        };
        if has_plan_ended && self.host.has_crashed().is_none() {
            return Ok(());
        }
        let counted = match self.host.count(Sampling::Once).await {
            Ok(counted) => counted,
            Err(_) if is_plan_open => return Ok(()),
            Err(why) if has_plan_ended && why.is_interruption() => return Ok(()),
            // The run is followed without a reading.
            Err(why) => {
                let findings = vec![Finding::NotCompared(why)];
                self.records.record_crash_findings(findings);
                Reading::default()
            }
        };
        self.compare_after_crash(binary, &counted, &BTreeSet::new());
        let reading = self.run_reading(run, binary, &counted, unix_ms);
        self.records.record_run_reading(reading);
        self.store().await
    }

    /// Deletes the copy that stayed only for a crash during the plan.
    pub(super) async fn end_plan(&mut self, keeps_following: bool) -> Result<(), DataError> {
        let watch = self.records.crash_watch();
        if watch.is_none_or(CrashWatch::is_comparison_due) {
            return Ok(());
        }
        let unusable = self.records.record_plan_end();
        if !keeps_following {
            self.records.begin_crash_watch(None);
        }
        if let Some(copy) = unusable {
            self.expire_watched(&copy).await?;
        }
        self.store().await
    }

    pub(super) async fn observe_run(&mut self) -> Result<Option<(Run, Digest)>, DataError> {
        Ok(match self.host.observe_process().await? {
            Process::Running(binary) => self.host.run().map(|run| (run, binary)),
            Process::Stopped { .. } => None,
        })
    }

    pub(super) fn is_following(&self, run: Run) -> bool {
        let followed = self.records.crash_watch().and_then(CrashWatch::run);
        followed.is_some_and(|it| it.is_same_as(run))
    }

    /// Omits the models in memory, whose loss the carry reports.
    fn run_reading(&self, run: Run, binary: Digest, counted: &Reading, unix_ms: u64) -> RunReading {
        let in_memory = self.host.layout().in_memory;
        RunReading {
            run,
            binary,
            held: counted.only(|model| !in_memory.contains(model)),
            unix_ms,
        }
    }
}

/// What a planned restart shares with those steps.
impl<H: DataHost> Step<'_, H> {
    /// Notices that the followed run has exited. The caller has called `observe_process` after `unix_ms`.
    pub(super) async fn notice_crash(&mut self, unix_ms: u64) {
        let Some(watch) = self.records.crash_watch() else {
            return;
        };
        let running = self.host.run();
        let is_alive = running.is_some_and(|run| self.is_following(run));
        // A planned stop is judged by its save, and a planned start by its verification.
        let is_planned_stop = running.is_none() && self.records.restart().is_some();
        if is_alive || is_planned_stop || self.records.has_started() {
            return;
        }
        if !watch.is_comparison_due() {
            self.records.record_unsaved_exit(unix_ms);
        } else if running.is_none() && self.host.has_crashed() == Some(false) {
            // An operator who has stopped the database may be writing its files, as in a restore.
            return;
        }
        let until_ms = running.map_or(unix_ms, |next| next.started_unix_ms);
        self.inspect_files(until_ms).await;
    }

    /// Records what the stop that follows must show. `process` was seen after `unix_ms`.
    pub(super) fn await_save(&mut self, process: Process, unix_ms: u64) -> Result<(), DataError> {
        match process {
            Process::Running(_) => self.records.expect_save(unix_ms)?,
            // An earlier attempt has stopped it.
            Process::Stopped { .. } if self.records.expects_save() => {}
            Process::Stopped { .. } => self.records.record_unsaved_exit(unix_ms),
        }
        Ok(())
    }

    /// Finds out whether the stop has ended with its save. It must precede any restore.
    pub(super) async fn check_save(&mut self) {
        let Some(since_ms) = self.records.take_expected_save() else {
            return;
        };
        if !self.host.has_saved_since(since_ms).await {
            let now_ms = self.host.unix_ms();
            self.records.record_unsaved_exit(now_ms);
            if !self.records.has_started() {
                self.inspect_files(now_ms).await;
            }
        }
    }

    /// Records what the run has left in the files by this time, and reports the torn ones. If they
    /// cannot be read, the count of the next run remains as a check.
    async fn inspect_files(&mut self, until_ms: u64) {
        let Some(watch) = self.records.crash_watch() else {
            return;
        };
        let period = watch.held_at_unix_ms()..until_ms;
        let may_lack_copy = watch.has_plan_ended() && watch.copy().is_some();
        let files = self.host.exit_files(period).await;
        // Between plans, the copy can expire or be deleted.
        if may_lack_copy && let Ok(copies) = self.host.copies().await {
            self.records.forget_watched_copy_unless_in(&copies);
        }
        if let Ok(files) = files {
            self.records.record_exit_files(files);
        }
    }

    /// Compares what `binary` now holds with the last reading, apart from the models that are `settled`
    /// otherwise.
    fn compare_after_crash(
        &mut self,
        binary: Digest,
        actual: &Reading,
        settled: &BTreeSet<String>,
    ) {
        let Some(watch) = self.records.crash_watch() else {
            return;
        };
        let is_same_binary = watch.binary().is_none_or(|it| it == binary);
        let exit = Exit {
            held: &watch.held().only(|model| !settled.contains(model)),
            files: watch.files(),
            is_crash: !watch.has_plan_ended() || self.host.has_crashed() != Some(false),
            is_binary_replaced: watch.has_plan_ended() && !is_same_binary,
            copy: watch.copy(),
        };
        let findings = after_crash::judge(&exit, actual);
        self.records.record_crash_findings(findings);
    }

    /// Adds the findings of the crashes before a restart to the `findings` of its comparison, in which
    /// `binary` held `actual`.
    pub(super) fn add_crash_findings(
        &mut self,
        restart: &Restart,
        binary: Digest,
        actual: Option<&Reading>,
        findings: &mut Vec<Finding>,
    ) {
        let restores = restart.restores().iter();
        let restores = restores.filter(|it| !it.copy.is_converted());
        let restored = restores.flat_map(|it| it.models.iter().flatten());
        let lost = findings.iter().filter_map(|finding| match finding {
            Finding::Lost(lost) => Some(&lost.model),
            _ => None,
        });
        let mut settled = BTreeSet::from_iter(restored.chain(lost).cloned());
        for model in &settled {
            self.records.forget_restorable(model);
        }
        settled.extend(restart.accepted().iter().cloned());
        let watch = self.records.crash_watch();
        let has_crashed = watch.is_some_and(CrashWatch::has_crashed);
        let is_comparison_due = watch.is_some_and(CrashWatch::is_comparison_due);
        if let Some(actual) = actual.filter(|_| has_crashed) {
            // The restart's own copy was made after the crash, so it may lack what these findings name.
            self.records.record_crash_findings(std::mem::take(findings));
            // A crash that was already judged says nothing about what clients have deleted since.
            if is_comparison_due {
                self.compare_after_crash(binary, actual, &settled);
            }
        }
        findings.extend(self.records.take_crash_findings());
    }

    /// Follows the run of `binary`, which has just passed the restart's comparison with `counted`.
    pub(super) fn watch_for_crashes(
        &mut self,
        restart: &Restart,
        binary: Digest,
        counted: Option<&Reading>,
    ) {
        let copy = restart.origin().copy.clone().map(|(copy, _)| copy);
        let now_ms = self.host.unix_ms();
        if let Some(copy) = copy.as_ref().filter(|_| restart.has_unsaved_exit()) {
            self.records.keep_for_crash(copy, now_ms);
        }
        let watch = match (self.host.layout().storage, self.host.run(), counted) {
            (Storage::Directory, Some(run), Some(counted)) => {
                let reading = self.run_reading(run, binary, counted, now_ms);
                Some(CrashWatch::after_restart(reading, copy))
            }
            _ => None,
        };
        self.records.begin_crash_watch(watch);
    }
}

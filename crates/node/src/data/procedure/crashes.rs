//! Checks the database's data after its process exits outside a planned restart, as in a crash.
//!
//! Aegis rewrites its files in place, and starts healthy on a file that a crash has emptied. To detect
//! such a loss, the host *follows* each run:
//!
//! 1. While the run lives, the host stores its latest reading in a `CrashWatch`, called the *watch*.
//! 2. When the run exits, the host looks for torn files at once, because the next run overwrites them.
//! 3. The host counts the next run, compares the two readings, and follows that run from then on.
//!
//! The host also follows a run that a plan has started, both during the rest of that plan and afterwards.
//! Nothing here restores a file, because clients may have written since the last copy was made.
//!
//! A file is *torn* if an interrupted save has left it incomplete. The *watch's copy* is the copy from the
//! last planned restart, from which an operator can restore lost records.

use std::collections::BTreeSet;

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::data::carry::Run;
use aegis_updates_model::data::{DataError, Finding, LostData, Reading, Storage};

use super::host::{DataHost, Process, Sampling};
use super::step::Step;
use crate::data::decision::after_crash::{self, Exit};
use crate::data::records::{CrashWatch, Restart, RunReading};

/// The steps that run between planned restarts.
impl<H: DataHost> Step<'_, H> {
    /// Starts to follow the running process, unless a watch exists already or the host knows no data
    /// directory. The watch starts with an empty reading, which is enough to find torn files after a crash.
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

    /// Counts the followed run again, so that a later exit is judged by a recent reading.
    pub(super) async fn refresh_reading(&mut self) -> Result<(), DataError> {
        let unix_ms = self.host.unix_ms();
        self.host.observe_process().await?;
        let counted = self.host.count(Sampling::Once).await?;
        // Identify the run only after the count. If the followed run has crashed meanwhile, the count may
        // come from the next run, and storing it would hide what the crash has lost.
        if let Some((run, binary)) = self.observe_run().await?
            && self.is_following(run)
        {
            let reading = self.run_reading(run, binary, &counted, unix_ms);
            self.records.record_run_reading(reading);
        }
        self.store().await
    }

    /// If the followed run has exited, records that exit and looks for torn files. Returns the run that is
    /// alive now and its binary, if there is one.
    pub(super) async fn inspect_exit(&mut self) -> Result<Option<(Run, Digest)>, DataError> {
        let unix_ms = self.host.unix_ms();
        let successor = self.observe_run().await?;
        self.notice_crash(unix_ms).await;
        self.store().await?;
        Ok(successor)
    }

    /// Counts the run that has replaced the followed one, compares the two readings, and follows the
    /// new run. `is_plan_open` is true while a plan is still active on this node.
    ///
    /// If the comparison is not possible yet, it stays due, and the caller tries again later.
    pub(super) async fn compare_run(&mut self, is_plan_open: bool) -> Result<(), DataError> {
        let unix_ms = self.host.unix_ms();
        let successor = self.inspect_exit().await?;
        let watch = self.records.crash_watch();
        let is_due = watch.is_some_and(CrashWatch::is_comparison_due);
        let has_plan_ended = watch.is_some_and(CrashWatch::has_plan_ended);
        let Some((run, binary)) = successor else {
            return Ok(());
        };
        if !is_due {
            return Ok(());
        }
        // After the plan has ended, a crash is judged more strictly than an operator's stop. Wait until the
        // host knows which of the two it was.
        if has_plan_ended && self.host.has_crashed().is_none() {
            return Ok(());
        }
        let counted = match self.host.count(Sampling::Once).await {
            Ok(counted) => counted,
            // Leave the comparison due, so that it is retried. While a plan is active, any error is
            // retried. After the plan has ended, only a temporary error is.
            Err(_) if is_plan_open => return Ok(()),
            Err(why) if has_plan_ended && why.is_interruption() => return Ok(()),
            // Otherwise give up, and follow the run with an empty reading.
            Err(why) => {
                self.report_failed_count(why);
                Reading::default()
            }
        };
        self.compare_after_crash(binary, &counted, &BTreeSet::new());
        let reading = self.run_reading(run, binary, &counted, unix_ms);
        self.records.record_run_reading(reading);
        self.store().await
    }

    /// Reports that the new run cannot be compared with the last reading. If a crash has ended a run
    /// that had records, and the database refuses the count, nothing shows that they survived. That is a
    /// possible loss. A count that was only interrupted raises no alarm.
    fn report_failed_count(&mut self, why: DataError) {
        let had_records = self.records.crash_watch().is_some_and(|watch| {
            let held = watch.held();
            held.models.keys().any(|model| held.has_records(model))
        });
        let is_refused = !why.is_interruption();
        let mut findings = vec![Finding::NotCompared(why)];
        if had_records && is_refused && self.host.has_crashed() == Some(true) {
            findings.push(Finding::Lost(LostData::uncounted()));
        }
        self.records.record_crash_findings(findings);
    }

    /// Records the end of the plan that restarted the node. If no rollback can use the watch's copy, it was
    /// kept only to recover from a crash during that plan. This deletes such a copy, provided that there
    /// was no crash and no loss. Unless `keeps_following` is set, this also ends the watch.
    ///
    /// Does nothing while a comparison is due, because that comparison may find a loss that needs the
    /// copy.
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

    /// Returns the current run and its binary, or `None` if the database is stopped.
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

    /// Builds the reading to store for `run`. It omits the models that exist only in memory, such as the
    /// secrets, because the host tracks their loss separately.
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

/// The checks that a planned restart also uses.
impl<H: DataHost> Step<'_, H> {
    /// If the followed run has exited unexpectedly, records that exit and looks for torn files. Before this
    /// call, the caller must read the clock into `unix_ms` and then call `observe_process`, which refreshes
    /// the host's view of the process.
    pub(super) async fn notice_crash(&mut self, unix_ms: u64) {
        let Some(watch) = self.records.crash_watch() else {
            return;
        };
        let running = self.host.run();
        let is_alive = running.is_some_and(|run| self.is_following(run));
        // Ignore the exits within a planned restart, which has its own checks: `check_save` after its stop,
        // and the comparison of the record counts after its start.
        let is_planned_stop = running.is_none() && self.records.restart().is_some();
        if is_alive || is_planned_stop || self.records.has_started() {
            return;
        }
        if !watch.is_comparison_due() {
            self.records.record_unsaved_exit(unix_ms);
        } else if running.is_none() && self.host.has_crashed() == Some(false) {
            // An earlier call has recorded the exit, and an operator has stopped the database. The operator
            // may now be restoring files, and a half-copied file would be mistaken for a torn one.
            return;
        }
        let until_ms = running.map_or(unix_ms, |next| next.started_unix_ms);
        self.inspect_files(until_ms).await;
    }

    /// Before a planned stop, records that the database must save its files after `unix_ms`. `check_save`
    /// verifies that later. `unix_ms` is the time just before `process` was observed.
    pub(super) fn await_save(&mut self, process: Process, unix_ms: u64) -> Result<(), DataError> {
        match process {
            Process::Running(_) => self.records.expect_save(unix_ms)?,
            // An earlier attempt at this restart has stopped the database, and its expected save still
            // applies.
            Process::Stopped { .. } if self.records.expects_save() => {}
            // The database has exited before the plan could stop it, so no save can be assumed.
            Process::Stopped { .. } => self.records.record_unsaved_exit(unix_ms),
        }
        Ok(())
    }

    /// Checks that the database has saved its files in the planned stop, and otherwise treats the stop like
    /// a crash. The check reads the files' modification times, so it must run before a restore changes
    /// them.
    pub(super) async fn check_save(&mut self) {
        let Some(since_ms) = self.records.take_expected_save() else {
            return;
        };
        if !self.host.has_saved_since(since_ms).await {
            let now_ms = self.host.unix_ms();
            self.records.record_unsaved_exit(now_ms);
            // If this restart has already started a binary, the files are no longer those of the
            // followed run.
            if !self.records.has_started() {
                self.inspect_files(now_ms).await;
            }
        }
    }

    /// Inspects the files that the followed run wrote between its last reading and `until_ms`, and
    /// reports the torn ones. A failure to read them is ignored, because the count of the next run is
    /// still checked.
    async fn inspect_files(&mut self, until_ms: u64) {
        let Some(watch) = self.records.crash_watch() else {
            return;
        };
        let period = watch.held_at_unix_ms()..until_ms;
        let may_lack_copy = watch.has_plan_ended() && watch.copy().is_some();
        let files = self.host.exit_files(period).await;
        // Once its plan has ended, the watch's copy can expire or be deleted. It must then no longer be
        // offered for a restore.
        if may_lack_copy && let Ok(copies) = self.host.copies().await {
            self.records.forget_watched_copy_unless_in(&copies);
        }
        if let Ok(files) = files {
            self.records.record_exit_files(files);
        }
    }

    /// Compares `actual`, the reading of the new run of `binary`, with the last reading before the exit,
    /// and records the findings. It skips the `settled` models, which the caller has already accounted for.
    ///
    /// Every exit before the end of the plan counts as a crash. So does a later exit whose cause is
    /// unknown.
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

    /// Adds the findings about any crash that preceded a planned restart to that restart's own
    /// `findings`. `actual` is the reading of `binary` after the restart, if it could be counted.
    pub(super) fn add_crash_findings(
        &mut self,
        restart: &Restart,
        binary: Digest,
        actual: Option<&Reading>,
        findings: &mut Vec<Finding>,
    ) {
        // Any earlier advice to restore one of these models from a copy is outdated.
        let mut settled = restored_or_lost_models(restart, findings);
        for model in &settled {
            self.records.forget_restorable(model);
        }
        // The comparison below skips those models, and any whose loss the operator has accepted.
        settled.extend(restart.accepted().iter().cloned());
        let watch = self.records.crash_watch();
        let has_crashed = watch.is_some_and(CrashWatch::has_crashed);
        let is_comparison_due = watch.is_some_and(CrashWatch::is_comparison_due);
        if has_crashed && let Some(actual) = actual {
            // The restart made its copy after the crash, so only the watch's older copy may have the lost
            // records. Recording a loss as a crash finding offers that copy for a restore.
            // `take_crash_findings` below moves these findings back.
            self.records.record_crash_findings(std::mem::take(findings));
            // Compare only if this crash has not been judged yet. Otherwise, records that clients have
            // deleted since then would look like a loss.
            if is_comparison_due {
                self.compare_after_crash(binary, actual, &settled);
            }
        }
        findings.extend(self.records.take_crash_findings());
    }

    /// Starts to follow the run of `binary`, which has just passed a planned restart's checks with the
    /// reading `counted`. Without a data directory or a reading, it ends the watch instead.
    pub(super) fn watch_for_crashes(
        &mut self,
        restart: &Restart,
        binary: Digest,
        counted: Option<&Reading>,
    ) {
        let copy = restart.origin().copy.clone().map(|(copy, _)| copy);
        let now_ms = self.host.unix_ms();
        // If a run exited without saving, the restart's copy may be needed to recover records, so keep
        // it longer.
        if let Some(copy) = &copy
            && restart.has_unsaved_exit()
        {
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

/// Returns the models that `restart` has restored from a copy, or that its `findings` report as lost. A
/// model that was only converted for an older binary does not count as restored.
fn restored_or_lost_models(restart: &Restart, findings: &[Finding]) -> BTreeSet<String> {
    let restores = restart.restores().iter();
    let restores = restores.filter(|it| !it.copy.is_converted());
    let restored = restores.flat_map(|it| it.models.iter().flatten());
    let lost = findings.iter().filter_map(|finding| match finding {
        Finding::Lost(lost) => Some(&lost.model),
        _ => None,
    });
    restored.chain(lost).cloned().collect()
}

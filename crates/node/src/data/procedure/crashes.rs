//! Checks the data of a node that exits without its save during a plan (R24).
//!
//! The host looks for torn files as soon as it notices the exit, because the next process overwrites
//! them. It then counts that process, whether the process manager or a rollback has started it. Nothing
//! here restores a file, because clients may have written since the copy.

use std::collections::BTreeSet;

use aegis_updates_model::data::{DataError, Finding, Reading, Storage};

use super::host::{DataHost, Process, Sampling};
use super::step::Step;
use crate::data::decision::after_crash;
use crate::data::records::{CrashWatch, Restart};

/// Checks the data after an exit outside a planned restart, and ends the watch unless `is_needed`.
/// Returns the findings until `confirm_crash_findings`.
pub async fn check_after_crash(
    host: &mut impl DataHost,
    is_needed: bool,
) -> Result<Vec<Finding>, DataError> {
    let mut step = Step::load(host).await?;
    if step.records.restart().is_none() && step.records.crash_watch().is_some() {
        step.follow_process(is_needed).await?;
    }
    let watch = step.records.crash_watch();
    Ok(watch.map_or_else(Vec::new, |it| it.findings().to_vec()))
}

/// Forgets these findings, once the ledger has them.
pub async fn confirm_crash_findings(
    host: &mut impl DataHost,
    reported: &[Finding],
) -> Result<(), DataError> {
    let mut records = host.load().await?;
    records.confirm_crash_findings(reported);
    host.store(&records).await
}

/// Whether the watched process has exited, and its successor has not been counted yet.
const fn is_due(watch: &CrashWatch) -> bool {
    watch.run().is_none()
}

impl<H: DataHost> Step<'_, H> {
    async fn follow_process(&mut self, is_needed: bool) -> Result<(), DataError> {
        let began_ms = self.host.unix_ms();
        self.host.observe_process().await?;
        self.notice_crash(began_ms).await;
        // The count can be slow, and the evidence of a torn file does not return.
        self.store().await?;
        let successor = self.host.run();
        if let Some(run) = successor.filter(|_| self.records.crash_watch().is_some_and(is_due)) {
            let held = match self.host.count(Sampling::Once).await {
                Ok(actual) => {
                    self.compare_after_crash(&actual, &BTreeSet::new());
                    self.stored_models(&actual)
                }
                Err(_) if is_needed => return Ok(()),
                Err(why) => {
                    let findings = vec![Finding::NotCompared(why)];
                    self.records.record_crash_findings(findings);
                    Reading::default()
                }
            };
            self.records.record_held(held, run, began_ms);
        }
        let is_settled = |watch: &CrashWatch| !is_due(watch) && watch.findings().is_empty();
        if !is_needed
            && self.records.crash_watch().is_some_and(is_settled)
            && let Some(copy) = self.records.end_crash_watch()
        {
            self.expire_watched(&copy).await?;
        }
        self.store().await
    }

    /// Notices that the watched process has exited. The caller has called `process` after `unix_ms`.
    pub(super) async fn notice_crash(&mut self, unix_ms: u64) {
        let Some(watch) = self.records.crash_watch() else {
            return;
        };
        let running = self.host.run();
        let runs = watch.run().zip(running);
        let is_running = runs.is_some_and(|(watched, running)| watched.is_same_as(running));
        // A planned stop is judged by its save, and a planned start by its verification.
        let is_planned =
            self.records.has_started() || running.is_none() && self.records.restart().is_some();
        if is_running || is_planned {
            return;
        }
        if watch.run().is_some() {
            self.records.record_unsaved_exit(unix_ms);
        }
        self.find_torn(running.map_or(unix_ms, |it| it.started_unix_ms))
            .await;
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
                self.find_torn(now_ms).await;
            }
        }
    }

    /// Reports the files that were torn before this time. If they cannot be read, the count remains.
    async fn find_torn(&mut self, until_ms: u64) {
        let since_ms = self.records.crash_watch().map(CrashWatch::held_at_unix_ms);
        if let Some(since_ms) = since_ms
            && let Ok(models) = self.host.torn_models(since_ms..until_ms).await
        {
            self.records.record_torn(models);
        }
    }

    /// Judges `actual`, apart from the models that are `settled` otherwise.
    fn compare_after_crash(&mut self, actual: &Reading, settled: &BTreeSet<String>) {
        let Some(watch) = self.records.crash_watch() else {
            return;
        };
        let held = watch.held().only(|model| !settled.contains(model));
        let findings = after_crash::judge(&held, actual, watch.copy());
        self.records.record_crash_findings(findings);
    }

    /// Adds the findings of the crashes before a restart to the `findings` of its comparison.
    pub(super) fn add_crash_findings(
        &mut self,
        restart: &Restart,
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
        let has_crashed = self
            .records
            .crash_watch()
            .is_some_and(CrashWatch::has_crashed);
        if let Some(actual) = actual.filter(|_| has_crashed) {
            // The restart's own copy was made after the crash, so it may lack what these findings name.
            self.records.record_crash_findings(std::mem::take(findings));
            // A crash that was already judged says nothing about what clients have deleted since.
            if self.records.crash_watch().is_some_and(is_due) {
                self.compare_after_crash(actual, &settled);
            }
        }
        findings.extend(self.records.take_crash_findings());
    }

    /// Watches the process that has just passed its comparison with `reading`.
    pub(super) fn watch_for_crashes(&mut self, restart: &Restart, reading: Option<&Reading>) {
        let copy = restart.origin().copy.clone().map(|(copy, _)| copy);
        let now_ms = self.host.unix_ms();
        if let Some(copy) = copy.as_ref().filter(|_| restart.has_unsaved_exit()) {
            self.records.keep_for_crash(copy, now_ms);
        }
        let has_files = self.host.layout().storage == Storage::Directory;
        let counted = reading.zip(self.host.run()).filter(|_| has_files);
        let watch = counted
            .map(|(reading, run)| CrashWatch::new(self.stored_models(reading), copy, run, now_ms));
        self.records.begin_crash_watch(watch);
    }

    /// Omits the models in memory, whose loss the carry reports.
    fn stored_models(&self, reading: &Reading) -> Reading {
        let in_memory = self.host.layout().in_memory;
        reading.only(|model| !in_memory.contains(model))
    }
}

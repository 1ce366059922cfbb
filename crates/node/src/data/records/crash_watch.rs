//! The record of the database's current run: which process it is, and what it last held (R24, R31).
//!
//! Aegis rewrites its files in place, and starts healthy on an empty one. After a crash, neither the
//! files nor the next process show what the node should hold, so the host compares them with this record.
//!
//! ```text
//! a restart is verified, or       the run exits:          the next run is counted
//! the host first sees the run     the files are checked   and compared with `held`
//!            |                            |                          |
//!            +------> following --------->+------> comparison due -->+--> following
//! ```

use std::collections::BTreeSet;

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::data::carry::Run;
use aegis_updates_model::data::{
    CopyId, CopyInfo, ExitFiles, Finding, LossCause, LostData, Reading,
};
use serde::{Deserialize, Serialize};

use super::Records;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CrashWatch {
    /// The copy that the last planned restart made.
    copy: Option<CopyId>,
    /// The models that have records in that copy.
    in_copy: BTreeSet<String>,
    /// No rollback can use that copy, so it stays only until the restart's plan has ended.
    is_copy_unusable: bool,
    /// That plan has ended and left the node healthy, or there was none.
    #[serde(default)]
    has_plan_ended: bool,
    /// The last reading of the stored models. It is empty until a run has been counted.
    held: Reading,
    held_at_unix_ms: u64,
    /// The run that was counted then. `None` from its exit until the next run is counted.
    run: Option<Run>,
    /// That run's binary, if it is known.
    #[serde(default)]
    binary: Option<Digest>,
    /// A run has exited outside a planned restart. In a plan this stays set, to be reported only once.
    has_crashed: bool,
    /// What the files have shown since the exit.
    #[serde(default, skip_serializing_if = "ExitFiles::is_empty")]
    files: ExitFiles,
}

/// What one run held.
pub(crate) struct RunReading {
    pub run: Run,
    pub binary: Digest,
    pub held: Reading,
    /// When the count began.
    pub unix_ms: u64,
}

impl CrashWatch {
    /// Follows a run that a planned restart has verified. That restart has made `copy`.
    pub(crate) fn after_restart(reading: RunReading, copy: Option<CopyId>) -> Self {
        let models = reading.held.models.keys();
        let in_copy = models.filter(|model| reading.held.has_records(model));
        Self {
            copy,
            in_copy: in_copy.cloned().collect(),
            is_copy_unusable: false,
            has_plan_ended: false,
            held: reading.held,
            held_at_unix_ms: reading.unix_ms,
            run: Some(reading.run),
            binary: Some(reading.binary),
            has_crashed: false,
            files: ExitFiles::default(),
        }
    }

    /// Follows a run that no plan has started.
    pub(crate) fn outside_plan(reading: RunReading) -> Self {
        Self {
            has_plan_ended: true,
            ..Self::after_restart(reading, None)
        }
    }

    pub const fn run(&self) -> Option<Run> {
        self.run
    }

    /// Whether the run has exited, and its successor has not been counted yet.
    pub(crate) const fn is_comparison_due(&self) -> bool {
        self.run.is_none()
    }

    pub const fn has_plan_ended(&self) -> bool {
        self.has_plan_ended
    }

    pub(crate) const fn binary(&self) -> Option<Digest> {
        self.binary
    }

    pub(crate) const fn copy(&self) -> Option<&CopyId> {
        self.copy.as_ref()
    }

    pub(crate) const fn held(&self) -> &Reading {
        &self.held
    }

    pub(crate) const fn held_at_unix_ms(&self) -> u64 {
        self.held_at_unix_ms
    }

    pub(crate) const fn has_crashed(&self) -> bool {
        self.has_crashed
    }

    pub(crate) const fn files(&self) -> &ExitFiles {
        &self.files
    }
}

impl Records {
    pub const fn crash_watch(&self) -> Option<&CrashWatch> {
        self.crash_watch.as_ref()
    }

    pub(crate) fn begin_crash_watch(&mut self, watch: Option<CrashWatch>) {
        self.crash_watch = watch;
    }

    /// Records that the restart's plan has ended, and returns its copy if that now has no use.
    pub(crate) fn record_plan_end(&mut self) -> Option<CopyId> {
        let watch = self.crash_watch.as_mut()?;
        watch.has_plan_ended = true;
        watch.has_crashed = false;
        let is_unusable = std::mem::take(&mut watch.is_copy_unusable);
        watch.copy.clone().filter(|_| is_unusable)
    }

    /// Keeps a copy that no rollback can use until the plan ends. Returns false for any other copy
    /// than the watch's own.
    pub(crate) fn keep_while_watching(&mut self, copy: &CopyId) -> bool {
        let watch = self.crash_watch.as_mut();
        let Some(watch) = watch.filter(|it| it.copy.as_ref() == Some(copy)) else {
            return false;
        };
        watch.is_copy_unusable = true;
        true
    }

    /// Stops offering the restart's copy, unless it is among the `existing` ones.
    pub(crate) fn forget_watched_copy_unless_in(&mut self, existing: &[CopyInfo]) {
        if let Some(watch) = &mut self.crash_watch {
            let exists = |id: &CopyId| existing.iter().any(|copy| copy.id == *id);
            watch.copy.take_if(|id| !exists(id));
        }
    }

    /// Records that the followed run has exited, which makes a comparison due.
    ///
    /// In a plan, this also renews the copy's seven days. Afterwards it does not, because a nightly
    /// restart would keep the copy for good.
    pub(super) fn record_run_exit(&mut self, unix_ms: u64) {
        let Some(watch) = &mut self.crash_watch else {
            return;
        };
        let is_first_exit = !watch.has_crashed;
        watch.has_crashed = true;
        watch.run = None;
        if watch.has_plan_ended {
            return;
        }
        if let Some(copy) = watch.copy.clone() {
            self.keep_for_crash(&copy, unix_ms);
        }
        if is_first_exit {
            self.outbox.add_findings(vec![Finding::UnsavedExit]);
        }
    }

    /// Records an inspection of the files, and the loss of each model that is newly found torn.
    pub(crate) fn record_exit_files(&mut self, files: ExitFiles) {
        let Some(watch) = &mut self.crash_watch else {
            return;
        };
        let lost = |model: &String| Finding::Lost(LostData::new(model, None, LossCause::Restart));
        let losses = files.torn.difference(&watch.files.torn).map(lost).collect();
        watch.files.extend(files);
        self.record_crash_findings(losses);
    }

    /// Puts findings in the outbox. If the copy has the records of a lost model, it is offered for a
    /// restore, and stays until an operator deletes it.
    pub(crate) fn record_crash_findings(&mut self, findings: Vec<Finding>) {
        for finding in &findings {
            if let Finding::Lost(lost) = finding
                && let Some(watch) = &self.crash_watch
                && let Some(copy) = &watch.copy
                && watch.in_copy.contains(&lost.model)
            {
                self.retained.insert(copy.clone(), None);
                self.restorable.insert(lost.model.clone(), copy.clone());
            }
        }
        self.outbox.add_findings(findings);
    }

    /// Follows a run from this reading on.
    pub(crate) fn record_run_reading(&mut self, reading: RunReading) {
        if let Some(watch) = &mut self.crash_watch {
            watch.held = reading.held;
            watch.held_at_unix_ms = reading.unix_ms;
            watch.run = Some(reading.run);
            watch.binary = Some(reading.binary);
            watch.has_crashed &= !watch.has_plan_ended;
            watch.files = ExitFiles::default();
        }
    }

    /// Stops offering an earlier copy of a model, because it was restored or has had a later loss.
    pub(crate) fn forget_restorable(&mut self, model: &str) {
        self.restorable.remove(model);
    }
}

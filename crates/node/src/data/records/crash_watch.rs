//! Stores the counts of the database's current run, with which the host detects data that a crash has lost.
//!
//! Aegis rewrites its files in place, so a crash can leave a file *torn* (empty or cut off), and Aegis
//! then starts healthy without that data. Neither the files nor the next run show what the node should
//! hold. The host therefore *follows* each run: it stores a reading, and compares the next run with it.
//!
//! A planned restart also makes a copy of the data directory, *the restart's copy*. If the new run crashes
//! and loses a model, an operator can restore the model from that copy, so this module also decides how
//! long the copy is kept.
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
    /// The restart's copy. `None` if there is none, or if it has been deleted.
    copy: Option<CopyId>,
    /// The models that have records in that copy.
    in_copy: BTreeSet<String>,
    /// No rollback can use `copy`, so it would normally have been deleted. It is kept until the restart's
    /// plan has ended, in case the new run crashes.
    is_copy_unusable: bool,
    /// The restart's plan has ended and left the node healthy, or no plan started this run.
    #[serde(default)]
    has_plan_ended: bool,
    /// What the database held when it was last counted, for the models that are stored in files. It is
    /// empty until a run has been counted.
    held: Reading,
    held_at_unix_ms: u64,
    /// The run that `held` describes. `None` from that run's exit until the next run is counted.
    run: Option<Run>,
    /// That run's binary, if it is known.
    #[serde(default)]
    binary: Option<Digest>,
    /// A run has exited, and no planned restart stopped it. During a plan, the flag stays set until the
    /// plan ends, so that the plan gets only one warning about it (`Finding::UnsavedExit`). Outside a plan,
    /// the next reading clears the flag.
    has_crashed: bool,
    /// What the host has found in the data files since the run exited, such as the models with torn files.
    /// The host may inspect the files several times before the next run is counted.
    #[serde(default, skip_serializing_if = "ExitFiles::is_empty")]
    files: ExitFiles,
}

/// A reading, with the run and the binary from which it was taken.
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

    /// Whether the followed run has exited, and the next run has not yet been counted and compared with
    /// `held`.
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

    /// Records that the restart's plan has ended, and clears `has_crashed`. Returns the restart's copy if
    /// it was kept only until then (`is_copy_unusable`), so that the caller can delete it.
    pub(crate) fn record_plan_end(&mut self) -> Option<CopyId> {
        let watch = self.crash_watch.as_mut()?;
        watch.has_plan_ended = true;
        watch.has_crashed = false;
        if !watch.is_copy_unusable {
            return None;
        }
        watch.is_copy_unusable = false;
        watch.copy.clone()
    }

    /// Called before the deletion of a `copy` that no rollback can use. If it is the restart's copy, a
    /// crash may still need it, so this marks it to be kept until the plan ends, and returns true. For any
    /// other copy it does nothing, and returns false.
    pub(crate) fn keep_while_watching(&mut self, copy: &CopyId) -> bool {
        let watch = self.crash_watch.as_mut();
        let Some(watch) = watch.filter(|it| it.copy.as_ref() == Some(copy)) else {
            return false;
        };
        watch.is_copy_unusable = true;
        true
    }

    /// Forgets the restart's copy if it is not among the `existing` copies, so that a deleted copy is
    /// never offered for a restore.
    pub(crate) fn forget_watched_copy_unless_in(&mut self, existing: &[CopyInfo]) {
        if let Some(watch) = &mut self.crash_watch {
            let exists = |id: &CopyId| existing.iter().any(|copy| copy.id == *id);
            watch.copy.take_if(|id| !exists(id));
        }
    }

    /// Records that the followed run has exited, which makes a comparison due.
    ///
    /// If the restart's plan has not ended, the first exit also adds the warning `Finding::UnsavedExit`,
    /// and every exit protects the restart's copy for another seven days, the normal lifetime of a copy. An
    /// exit after the plan does neither, because a nightly restart would otherwise keep the copy forever.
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

    /// Stores what an inspection of the data files found after an exit. Reports a loss for each model with
    /// torn files, unless an earlier inspection has already found that model.
    pub(crate) fn record_exit_files(&mut self, files: ExitFiles) {
        let Some(watch) = &mut self.crash_watch else {
            return;
        };
        let lost = |model: &String| Finding::Lost(LostData::new(model, None, LossCause::Restart));
        let losses = files.torn.difference(&watch.files.torn).map(lost).collect();
        watch.files.extend(files);
        self.record_crash_findings(losses);
    }

    /// Puts findings in the outbox. If a finding reports the loss of a model that has records in the
    /// restart's copy, that copy is offered to the operator for a restore (`restorable`). It then stays
    /// until an operator deletes it (`retained`).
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

    /// Stores a new reading, of the same run or of the next one, and clears the results of the file
    /// inspections. Also clears `has_crashed` if the plan has ended.
    pub(crate) fn record_run_reading(&mut self, reading: RunReading) {
        if let Some(watch) = &mut self.crash_watch {
            watch.held = reading.held;
            watch.held_at_unix_ms = reading.unix_ms;
            watch.run = Some(reading.run);
            watch.binary = Some(reading.binary);
            if watch.has_plan_ended {
                watch.has_crashed = false;
            }
            watch.files = ExitFiles::default();
        }
    }

    /// Stops offering a copy from which to restore `model`. Called when the model has been restored, or
    /// when a newer loss of the model has replaced the one for which the copy was offered.
    pub(crate) fn forget_restorable(&mut self, model: &str) {
        self.restorable.remove(model);
    }
}

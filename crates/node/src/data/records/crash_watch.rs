//! What a verified node held, kept until its plan has ended (R24).
//!
//! Aegis rewrites its files in place, and starts healthy on an empty one. After a crash, neither the
//! files nor the next process show what the node should hold, so the host compares them with this record.

use std::collections::BTreeSet;

use aegis_updates_model::data::carry::Run;
use aegis_updates_model::data::{CopyId, Finding, LossCause, LostData, Reading};
use serde::{Deserialize, Serialize};

use super::Records;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CrashWatch {
    /// The copy that the restart made.
    copy: Option<CopyId>,
    /// The models that have records in that copy.
    in_copy: BTreeSet<String>,
    /// No rollback can use that copy, so it ends with the watch.
    is_copy_unusable: bool,
    /// The stored models at the last comparison, without those whose loss was found since.
    held: Reading,
    held_at_unix_ms: u64,
    /// The process that was counted then. `None` from its exit until the next comparison.
    run: Option<Run>,
    has_crashed: bool,
    /// The findings that have not reached the ledger yet.
    findings: Vec<Finding>,
}

impl CrashWatch {
    pub(crate) fn new(held: Reading, copy: Option<CopyId>, run: Run, unix_ms: u64) -> Self {
        let mut in_copy = BTreeSet::from_iter(held.models.keys().cloned());
        in_copy.retain(|model| held.has_records(model));
        Self {
            copy,
            in_copy,
            is_copy_unusable: false,
            held,
            held_at_unix_ms: unix_ms,
            run: Some(run),
            has_crashed: false,
            findings: Vec::new(),
        }
    }

    pub const fn run(&self) -> Option<Run> {
        self.run
    }

    pub const fn findings(&self) -> &[Finding] {
        self.findings.as_slice()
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

    /// Makes a comparison due, and returns the copy to keep.
    pub(super) fn record_exit(&mut self) -> Option<CopyId> {
        if !self.has_crashed {
            self.findings.push(Finding::UnsavedExit);
        }
        self.has_crashed = true;
        self.run = None;
        self.copy.clone()
    }
}

impl Records {
    pub const fn crash_watch(&self) -> Option<&CrashWatch> {
        self.crash_watch.as_ref()
    }

    pub(crate) fn begin_crash_watch(&mut self, watch: Option<CrashWatch>) {
        self.crash_watch = watch;
    }

    /// Ends the watch, and returns its copy if that now has no use.
    pub(crate) fn end_crash_watch(&mut self) -> Option<CopyId> {
        let watch = self.crash_watch.take()?;
        watch.copy.filter(|_| watch.is_copy_unusable)
    }

    /// Keeps a copy that no rollback can use until the watch ends. Returns false for any other copy
    /// than the watch's own.
    pub(crate) fn keep_while_watching(&mut self, copy: &CopyId) -> bool {
        let watch = self.crash_watch.as_mut();
        let Some(watch) = watch.filter(|it| it.copy.as_ref() == Some(copy)) else {
            return false;
        };
        watch.is_copy_unusable = true;
        true
    }

    /// Records that an exit has left a file of each model empty or cut off.
    pub(crate) fn record_torn(&mut self, mut models: BTreeSet<String>) {
        let Some(watch) = &mut self.crash_watch else {
            return;
        };
        models.retain(|model| watch.held.models.contains_key(model));
        watch.held = watch.held.only(|model| !models.contains(model));
        let lost = |model: &String| Finding::Lost(LostData::new(model, None, LossCause::Restart));
        self.record_crash_findings(models.iter().map(lost).collect());
    }

    /// Records findings for the ledger. After a loss, the copy stays until an operator deletes it.
    pub(crate) fn record_crash_findings(&mut self, findings: Vec<Finding>) {
        let Some(watch) = &mut self.crash_watch else {
            return;
        };
        for finding in &findings {
            if let (Finding::Lost(lost), Some(copy)) = (finding, &watch.copy)
                && watch.in_copy.contains(&lost.model)
            {
                self.retained.insert(copy.clone(), None);
                self.restorable.insert(lost.model.clone(), copy.clone());
            }
        }
        watch.findings.extend(findings);
    }

    /// Records what `run` held in the comparison that began at `unix_ms`.
    pub(crate) fn record_held(&mut self, held: Reading, run: Run, unix_ms: u64) {
        if let Some(watch) = &mut self.crash_watch {
            watch.held = held;
            watch.held_at_unix_ms = unix_ms;
            watch.run = Some(run);
        }
    }

    /// Returns the findings that have not reached the ledger yet, and forgets them.
    pub(crate) fn take_crash_findings(&mut self) -> Vec<Finding> {
        let watch = self.crash_watch.as_mut();
        watch.map_or_else(Vec::new, |it| std::mem::take(&mut it.findings))
    }

    /// Forgets findings that have reached the ledger.
    pub(crate) fn confirm_crash_findings(&mut self, reported: &[Finding]) {
        if let Some(watch) = &mut self.crash_watch {
            watch.findings.retain(|it| !reported.contains(it));
        }
    }

    /// Stops offering an earlier copy of a model, because it was restored or has had a later loss.
    pub(crate) fn forget_restorable(&mut self, model: &str) {
        self.restorable.remove(model);
    }
}

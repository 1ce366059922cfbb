//! Stores what the trials before a restart have shown, so that later steps need not repeat them.
//!
//! Each result is stored with the binaries that it is about, and applies only to those:
//!
//! | Field | Binaries | Result |
//! |---|---|---|
//! | `rehearsed` | The target | Its *survivors*: the models that are presumed to exist only in memory, such as the vault, but that it still had after its start |
//! | `readable` | `[target, writer]` of a rollback | The target's counts of the models that it can read |
//! | `file_history.cleared` | `[writer, target]` | The top-level files and directories of no known model in which this change of binary loses nothing |

use std::collections::BTreeSet;

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::data::{Baseline, DataTask, History, Reading, Start};

use super::Records;

impl Records {
    /// Returns what earlier trials have shown about the files that belong to no known model.
    pub(crate) const fn file_history(&self) -> &History {
        &self.file_history
    }

    /// Returns the models in memory that `binary` kept, if the last rehearsal was its own.
    pub fn survivors(&self, binary: Digest) -> Option<&BTreeSet<String>> {
        let (rehearsed, survivors) = self.rehearsed.as_ref()?;
        (*rehearsed == binary).then_some(survivors)
    }

    /// Returns what `target` can read of the files of `writer`, if the last rehearsal was of a rollback
    /// between these two binaries.
    pub(crate) fn readable(&self, target: Digest, writer: Digest) -> Option<&Reading> {
        let (binaries, reading) = self.readable.as_ref()?;
        (*binaries == [target, writer]).then_some(reading)
    }

    /// Forgets what the last rehearsal showed, so that the trials run again.
    pub fn forget_rehearsal(&mut self) {
        self.rehearsed = None;
        self.readable = None;
        self.file_history.cleared = None;
    }

    /// Records the cleared files and the survivors from `start`, the decision to start `target`.
    pub(crate) fn record_trials(&mut self, writer: Digest, target: Digest, start: &Start) {
        self.file_history.cleared = if start.cleared_entries.is_empty() {
            None
        } else {
            Some(([writer, target], start.cleared_entries.clone()))
        };
        if let Some(survivors) = &start.survivors {
            self.rehearsed = Some((target, survivors.clone()));
        }
    }

    /// Records a *baseline*: the files that a new release wrote before any client reached it. They hold
    /// no client's data, so a rollback may discard them.
    pub(crate) fn record_baseline(&mut self, baseline: Baseline) {
        self.file_history.add_baseline(baseline);
    }

    /// Records what the target of a passed rehearsal can read, and forgets an outdated refusal of a
    /// rollback.
    pub(crate) fn record_passed_rehearsal(
        &mut self,
        task: &DataTask,
        writer: Digest,
        start: Start,
    ) {
        // A new update is beginning. A stored refusal concerns an earlier plan's rollback, so `status`
        // must no longer suggest the options that it needed.
        let is_update = !task.is_rollback && task.target != writer;
        if is_update && !task.policy.rehearse_only {
            self.refused_rollback = None;
        }
        self.readable = start.readable.map(|it| ([task.target, writer], it));
    }
}

//! Records a restart up to the stop of the database: the attempt, its decision on what to restore, and the
//! save that the database must make as it exits.
//!
//! A later attempt must not lose the origin. For example, an update from A to B loses records, and is
//! retried. The retry is still compared with A's counts, and not with what B has left.

use std::collections::BTreeSet;

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::data::{CopyId, DataTask, Start, WrongState};
use aegis_updates_model::plans::data_policy::REPLICATED_WRITES;

use super::{Attempts, Origin, Pending, Restart};
use crate::data::records::Records;

impl Restart {
    fn planned(origin: Origin, task: &DataTask) -> Self {
        Self::Planned(Attempts {
            origin,
            task: task.clone(),
            pending: None,
            suspect: BTreeSet::new(),
            accepted: BTreeSet::new(),
            saved: Vec::new(),
            findings: Vec::new(),
            unchecked_since_unix_ms: None,
            running_at_unix_ms: None,
            has_unsaved_exit: false,
        })
    }
}

impl Records {
    /// Begins a restart from `origin`, or continues the one in progress. `is_running` states whether the
    /// database is running, and `accepted` are the models that the task's consent covers. Also clears the
    /// stored reason why an earlier rollback was refused, if `task` makes that reason obsolete.
    pub fn begin_attempt(
        &mut self,
        task: &DataTask,
        mut origin: Origin,
        is_running: bool,
        mut accepted: BTreeSet<String>,
    ) {
        let mut restart = match self.restart.take() {
            // An earlier attempt started a binary whose data is not verified. Keep that attempt's origin.
            // With the unverified data as the new origin, any records that it lacks would go unnoticed.
            Some(started @ Restart::Started(..)) => started,
            // An earlier attempt counted the records and then stopped the database. A stopped database
            // cannot be counted again, so keep the earlier reading.
            Some(Restart::Planned(earlier)) if !is_running => {
                origin.reading = earlier.origin.reading;
                accepted.extend(earlier.accepted);
                let mut restart = Restart::planned(origin, task);
                restart.attempts_mut().running_at_unix_ms = earlier.running_at_unix_ms;
                restart
            }
            // The verified binary may have served since an earlier attempt, so the new count applies.
            Some(Restart::Planned(_)) | None => Restart::planned(origin, task),
        };
        let attempts = restart.attempts_mut();
        attempts.task = task.clone();
        attempts.pending = None;
        attempts.accepted.extend(accepted);
        // An automatic rollback (`recovery`) has no consent of its own, so it keeps the value that the
        // failed update has stored here.
        if !task.policy.recovery {
            self.may_miss_writes = task.policy.accepts(REPLICATED_WRITES);
        }
        self.clear_refusal(task, restart.last_binary());
        self.restart = Some(restart);
    }

    /// Stores the decision on what to restore before the start. The decision is *pending* until
    /// `record_start`. If no restart is in progress, this begins one, because the host does not call
    /// `begin_attempt` for an automatic recovery outside a plan.
    pub(crate) fn record_decision(&mut self, task: &DataTask, mut pending: Pending) -> &Restart {
        let origin = Origin::uncounted(self.writer.unwrap_or(task.target));
        let restart = self.restart.get_or_insert(Restart::planned(origin, task));
        let attempts = restart.attempts_mut();
        // If the daemon crashed and repeats the decision, do not report its findings twice.
        let findings = &mut pending.start.findings;
        findings.retain(|it| !attempts.findings.contains(it));
        attempts.findings.append(findings);
        attempts.task = task.clone();
        attempts.pending = Some(pending);
        restart
    }

    /// Records the decision to restore the `--back-up-data` copy `copy` without data checks. The
    /// `running` binary becomes the origin's binary, so that the copy of the replaced files is labeled
    /// with the binary that wrote them.
    pub fn plan_whole_restore(&mut self, task: &DataTask, copy: &CopyId, running: Option<Digest>) {
        let pending = Pending {
            start: Start::on_whole_copy(copy),
            fence: None,
            save: None,
        };
        self.record_decision(task, pending);
        if let Some(binary) = running
            && let Ok(attempts) = self.attempts_mut()
        {
            attempts.origin.binary = binary;
        }
    }

    /// Stores the ID of the copy that the pending decision will make, so that a repeat after a crash
    /// reuses it.
    pub(crate) fn reserve_copy(&mut self, id: &CopyId) -> Result<(), WrongState> {
        let pending = self.attempts_mut()?.pending.as_mut();
        pending.ok_or(WrongState::NoDecision)?.save = Some(id.clone());
        Ok(())
    }

    /// Notes that the database was still running at `unix_ms`. A database saves its data when it stops, so
    /// after the stop the host checks that the files were saved later than this time.
    pub(crate) fn expect_save(&mut self, unix_ms: u64) -> Result<(), WrongState> {
        self.attempts_mut()?.running_at_unix_ms = Some(unix_ms);
        Ok(())
    }

    /// Whether `expect_save` was called, and the host has not looked for that save yet.
    pub(crate) fn expects_save(&self) -> bool {
        self.restart()
            .is_some_and(|it| it.attempts().running_at_unix_ms.is_some())
    }

    /// Returns the time given to `expect_save`, and clears it.
    pub(crate) fn take_expected_save(&mut self) -> Option<u64> {
        self.attempts_mut().ok()?.running_at_unix_ms.take()
    }

    /// Records that a process has exited without a confirmed save, so its latest writes may be
    /// lost. The restart in progress, if any, reports that when it ends. `record_run_exit` makes the host
    /// compare the next process's counts with those of the one that has exited.
    pub(crate) fn record_unsaved_exit(&mut self, unix_ms: u64) {
        if let Ok(attempts) = self.attempts_mut() {
            attempts.has_unsaved_exit = true;
        }
        self.record_run_exit(unix_ms);
    }
}

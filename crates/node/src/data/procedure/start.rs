//! The step between the stop of a database and the start of the next binary.
//!
//! Before the stop, the step `protect` decided which files to restore, and recorded that as the *pending*
//! decision. This step keeps that decision or decides again, and then copies the files and runs the restores.
//!
//! For example, a rollback decides to restore `documents` from a copy, which loses nothing. If the fence
//! then breaks before the stop, a client may have added a document that the restore would discard. The host
//! therefore decides again, on the files as the stop has left them.
//!
//! The *backup* is the copy of the whole data directory that `roll --back-up-data` makes.

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::data::{
    DataError, DataTask, Fence, Objection, Start, is_same_hold, is_unbroken,
};

use super::host::{DataHost, Process, Sampling};
use super::questions::answer;
use super::save::Purpose;
use super::step::Step;
use crate::data::decision::{RestoreChoice, choose_restore, decide};
use crate::data::records::{Pending, Restart};

/// What becomes of the decision from before the stop.
#[derive(Debug)]
enum Next {
    /// There is no decision for this binary, and the node has no data checks. The files stay as they are.
    StartUnprotected,
    /// There is no decision for this binary, but it was the last to run. It starts on its own files, as
    /// after a crash.
    StartAgain,
    /// The pending decision is carried out unchanged.
    Keep(Pending),
    /// The decision still holds for the data that the host can count. But the stop may have changed files
    /// that the host cannot count, such as a write-ahead log. Those files are checked again, which can add
    /// restores or refuse the start.
    Check(Pending),
    /// The decision is missing or outdated.
    Decide,
}

/// What the host finds once the database has stopped.
struct AfterStop {
    /// Data checks apply to this node. See `Records::is_checked`.
    is_checked: bool,
    /// The current fence, or `None` if clients can reach the database.
    fence: Option<Fence>,
    /// The restart is a rollback, and the database could not be counted before its stop. The stop has
    /// saved data that the decision did not see, and that the old binary may not support.
    has_unseen_records: bool,
}

impl Next {
    /// Decides whether the pending decision for `binary` still holds.
    fn of(restart: &Restart, binary: Digest, now: &AfterStop) -> Self {
        let Some(pending) = restart.pending_for(binary).cloned() else {
            return if !now.is_checked {
                Self::StartUnprotected
            } else if restart.last_binary() == binary {
                Self::StartAgain
            } else {
                Self::Decide
            };
        };
        // Without data checks, the host has no counts on which to base another decision.
        if !now.is_checked {
            return Self::Keep(pending);
        }
        let task = restart.task();
        // Nothing can have written to the database since the decision.
        let is_fenced = is_unbroken(pending.fence.as_ref(), now.fence.as_ref());
        if pending.start.restores_backup {
            // Restoring a backup discards all later writes. An operator who has ordered that accepts the
            // loss of whatever the stop has saved, but not of a write that a client made after the
            // decision. An automatic rollback (`recovery`) has no operator's consent, so it is always
            // decided again.
            return if is_fenced && !task.policy.recovery {
                Self::Keep(pending)
            } else {
                Self::Decide
            };
        }
        // The systemd unit's `ExecStop=` command may connect through the fence, and write records that a
        // rollback would lose. That breaks the fence, although every client has stayed out.
        let clients_stayed_out = is_same_hold(pending.fence.as_ref(), now.fence.as_ref());
        let has_stop_command_connected = !is_fenced && clients_stayed_out;
        let may_discard_client_writes = !is_fenced && !pending.start.restores.is_empty();
        let is_outdated = now.has_unseen_records
            || (task.is_rollback && has_stop_command_connected)
            || may_discard_client_writes;
        if is_outdated {
            Self::Decide
        } else {
            Self::Check(pending)
        }
    }
}

/// Prepares the files for a start of `binary`. The start must not happen if this fails.
///
/// The caller must have seen that the database is stopped. If a process is found nevertheless, it is
/// too late to prepare its files: this returns `Ok` without a restore or a `--back-up-data` copy.
pub async fn before_start(
    host: &mut impl DataHost,
    binary: Digest,
    purpose: Purpose<'_>,
) -> Result<(), Objection> {
    let mut step = Step::load(host).await?;
    if purpose == Purpose::Rollback {
        step.plan_unchecked_rollback(binary).await?;
    }
    // A host that rolls back automatically outside a plan skips `protect`, so no restart is recorded. The
    // only sign of such a restart is that `binary` is not the writer.
    let changes_binary = step.records.is_checked() && step.records.writer() != Some(binary);
    let is_restart = step.records.restart().is_some() || changes_binary;
    let makes_backup = matches!(purpose, Purpose::BackedUpUpdate(..));
    if !is_restart && !makes_backup {
        return Ok(());
    }
    let process = step.host.observe_process().await?;
    if matches!(process, Process::Running(_)) {
        return Ok(());
    }
    if is_restart {
        step.continue_restart(binary, process, purpose).await?;
    }
    // An update with `--back-up-data` makes its backup now. A rollback to the binary `owner` restores it.
    if let Purpose::BackedUpUpdate(id, owner) = purpose {
        step.ensure_whole_copy(id, owner).await?;
    }
    Ok(())
}

impl<H: DataHost> Step<'_, H> {
    /// On a node without data checks, a rollback may have skipped `protect`, and so has no pending decision.
    /// If a backup was made for `binary`, the rollback must still restore it, so this records that decision.
    async fn plan_unchecked_rollback(&mut self, binary: Digest) -> Result<(), DataError> {
        if self.records.restart().is_some() || self.records.is_checked() {
            return Ok(());
        }
        let task = DataTask::recovery(binary);
        let copies = self.host.copies().await?;
        if let RestoreChoice::WholeCopy(copy) = choose_restore(&task, &copies) {
            self.records.plan_whole_restore(&task, &copy, None);
        }
        Ok(())
    }

    /// Records what the stop has lost, and then brings the files into the state on which `binary` starts.
    async fn continue_restart(
        &mut self,
        binary: Digest,
        process: Process,
        purpose: Purpose<'_>,
    ) -> Result<(), Objection> {
        self.note_exit().await?;
        // `check_save` reads the files' modification times, so it must run before a restore changes them.
        self.check_save().await;
        // An earlier attempt may have left a restore unfinished.
        self.finish_restores().await?;
        self.prepare_files(binary, process, purpose).await?;
        // Without data checks there is nothing to verify, so the restart ends here. It stays open only if
        // an interrupted restore has left a mix of old and new files, which a later restore must repair.
        if !self.records.is_checked() && !self.records.is_half_restored() {
            self.records.drop_restart();
            self.store().await?;
        }
        Ok(())
    }

    /// Keeps or renews the decision for `binary`, and then copies and restores the files. If the decision
    /// refuses the start, records the reason and returns it as the error.
    async fn prepare_files(
        &mut self,
        binary: Digest,
        process: Process,
        purpose: Purpose<'_>,
    ) -> Result<(), Objection> {
        let now = AfterStop {
            is_checked: self.records.is_checked(),
            fence: self.host.fence(),
            has_unseen_records: self.has_unseen_records(binary).await?,
        };
        let restart = self.records.restart();
        // The operator's consent applies only to the binary that it was given for. Any other binary gets
        // the task of an automatic rollback, which accepts no loss.
        let task = match restart.map(Restart::task) {
            Some(task) if task.target == binary => task.clone(),
            _ => DataTask::recovery(binary),
        };
        // `save` names the copy of the files that this step makes before the start. An interrupted
        // attempt may have made that copy already. No binary has run since, so the copy is reused.
        let save = restart.and_then(|it| it.pending_for(binary)?.save.clone());
        let next = restart.map_or(Next::Decide, |restart| Next::of(restart, binary, &now));
        // `fence` is the fence that was up when the restores were decided.
        let (decided, fence) = match next {
            Next::StartUnprotected => return Ok(()),
            Next::StartAgain => {
                self.records.record_same_binary_start()?;
                return Ok(self.store().await?);
            }
            Next::Keep(pending) => (Ok(pending.start), pending.fence),
            Next::Check(pending) => {
                let checked = self.check_after_stop(&task, process, pending.start).await;
                (checked, pending.fence)
            }
            Next::Decide => (self.decide_again(&task, process).await?, now.fence),
        };
        if let Err(objection) = &decided {
            self.records.record_refusal(&task, objection);
            self.store().await?;
        }
        let start = decided?;
        self.save_and_restore(&task, Pending { start, fence, save }, purpose)
            .await
    }

    /// Decides again which files to restore, now that the database has stopped. The inner error is a
    /// refusal of the start, which the caller records for `status`. The outer error means that the facts
    /// could not be gathered.
    async fn decide_again(
        &mut self,
        task: &DataTask,
        process: Process,
    ) -> Result<Result<Start, Objection>, DataError> {
        // An interrupted restore of a backup leaves a mix of old and new files. While that backup exists,
        // `require_repair` refuses any task that would not restore it again.
        if let Err(objection) = self.require_repair(task).await {
            return Ok(Err(objection));
        }
        let facts = self.observe(task, process, Sampling::Once).await?;
        let decided = answer(self.host, facts, decide).await;
        // Drop the notes for the operator, which would repeat those of `protect` with other figures. That
        // hides no loss, because `decide` refuses any loss that the operator has not accepted.
        let findings = Vec::new();
        Ok(decided.map(|(start, _)| Start { findings, ..start }))
    }
}

/// Forgets the restart in progress and the verified counts. The host calls this when an operator restores a
/// dump that the database wrote itself (a database backup, not a `--back-up-data` copy). Such a restore
/// replaces all data on purpose, and must not count as a loss.
pub async fn abandon(host: &mut impl DataHost) -> Result<(), DataError> {
    let mut records = host.load().await?;
    if records.restart().is_none() && records.writer().is_none() {
        return Ok(());
    }
    records.forget_data();
    host.store(&records).await
}

#[cfg(test)]
mod tests {
    use aegis_updates_model::data::Restore;
    use aegis_updates_model::data::copy::CopyId;

    use super::*;
    use crate::data::records::{Origin, Records};

    #[test]
    fn decision_is_kept_only_if_it_discards_no_unseen_write() {
        let [old, new] = ["old", "new"].map(|name| Digest::of(name.as_bytes()));
        let plain = Start::default();
        let whole = Start::on_whole_copy(&CopyId::numbered(1));
        let restore = Start {
            restores: vec![Restore::everything(&CopyId::numbered(1))],
            ..Start::default()
        };
        let fence = || Fence("fence".to_owned());
        for (start, binary, conditions, expected) in [
            (None, old, "unchecked", "StartUnprotected"),
            (None, new, "", "StartAgain"),
            (Some(&restore), new, "fenced", "StartAgain"),
            (None, old, "fenced", "Decide"),
            (Some(&whole), old, "unchecked", "Keep"),
            (Some(&whole), old, "operator fenced unseen", "Keep"),
            (Some(&whole), old, "operator", "Decide"),
            (Some(&plain), old, "fenced unseen", "Decide"),
            (Some(&plain), old, "", "Check"),
            (Some(&restore), old, "fenced", "Check"),
            (Some(&restore), old, "operator", "Decide"),
            (Some(&whole), old, "fenced", "Decide"),
        ] {
            let mut task = DataTask::recovery(old);
            task.policy.recovery = !conditions.contains("operator");
            let mut records = Records::default();
            records.begin_attempt(&task, Origin::uncounted(new), true, [].into());
            if let Some(start) = start.cloned() {
                let (fence, save) = (Some(fence()), None);
                records.record_decision(&task, Pending { start, fence, save });
            }
            let now = AfterStop {
                is_checked: !conditions.contains("unchecked"),
                fence: conditions.contains("fenced").then(fence),
                has_unseen_records: conditions.contains("unseen"),
            };
            let case = Next::of(records.restart().unwrap(), binary, &now);
            assert!(format!("{case:?}").starts_with(expected), "{case:?}");
        }
    }
}

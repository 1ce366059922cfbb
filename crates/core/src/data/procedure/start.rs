//! The step while the database is down. It confirms the decision from before the stop or decides
//! again, and then has `save` and `restore` carry it out.
//!
//! | `Case`, in order | Decision for this binary | Action |
//! |---|---|---|
//! | `Unprotected` | None, and the data is not checked | Start |
//! | `SameBinary` | None, and it ran last | Start, as after a crash |
//! | `Undecided` | None | Decide |
//! | `Uncheckable` | Made without data checks | Keep it |
//! | `DiscardConfirmed` | An operator's rollback of `--back-up-data`, which discards later writes | Keep it |
//! | `UnseenRecords` | Did not see what the stop has saved. This includes an automatic rollback of `--back-up-data`, which compares only files, and a rollback whose `ExecStop=` has connected | Decide again |
//! | `NoRestore` | Replaces no file | Keep it, and check it |
//! | `StillFenced` | Restores, and no client has written since | Keep it, and check it |
//! | `FenceBroken` | Restores, and a client may have written since | Decide again |
//!
//! The check is `check_after_stop`. For a rollback or `--restore-copy`, it judges the files that no model
//! explains as the stop has left them. It can add restores of those files, or refuse the start.
//!
//! With data checks, a restore therefore discards only the writes that its decision has seen or that
//! the operator has given up. Nothing is restored while the database runs.

use super::host::{DataHost, Process, Sampling};
use super::questions::answer;
use super::save::Purpose;
use super::step::Step;
use crate::base::digest::Digest;
use crate::data::decision::{RestoreChoice, choose_restore, decide};
use crate::data::records::{Origin, Pending, Restart};
use crate::data::values::{DataTask, Fence, Hold, Start, Unknown, is_same_hold, is_unbroken};

/// See the module's table. A case that keeps the decision holds it.
#[derive(Debug)]
enum Case {
    Unprotected,
    SameBinary,
    Undecided,
    Uncheckable(Pending),
    DiscardConfirmed(Pending),
    UnseenRecords,
    NoRestore(Pending),
    StillFenced(Pending),
    FenceBroken,
}

/// What the host finds once the database has stopped.
struct AfterStop {
    /// Data checks apply to this node. See `Records::is_checked`.
    is_checked: bool,
    fence: Option<Fence>,
    /// See `Step::has_unseen_records`.
    has_unseen_records: bool,
}

impl Case {
    fn of(restart: &Restart, binary: Digest, now: &AfterStop) -> Self {
        let by_operator = !restart.task.policy.recovery;
        let has_unit_connected = |it: &Pending| {
            it.fence != now.fence && is_same_hold(it.fence.as_ref(), now.fence.as_ref())
        };
        match restart.pending_for(binary).cloned() {
            None if !now.is_checked => Self::Unprotected,
            None if restart.last_binary() == binary => Self::SameBinary,
            None => Self::Undecided,
            Some(it) if !now.is_checked => Self::Uncheckable(it),
            Some(it) if it.start.restores_backup && by_operator => Self::DiscardConfirmed(it),
            Some(it) if it.start.restores_backup || now.has_unseen_records => Self::UnseenRecords,
            Some(it) if restart.task.is_rollback && has_unit_connected(&it) => Self::UnseenRecords,
            Some(it) if it.start.restores.is_empty() => Self::NoRestore(it),
            Some(it) if is_unbroken(it.fence.as_ref(), now.fence.as_ref()) => Self::StillFenced(it),
            Some(_) => Self::FenceBroken,
        }
    }
}

/// Prepares the files for a start of `binary`. The start must not happen if this fails.
///
/// | Part, in order | Runs if |
/// |---|---|
/// | Begin a restart that restores the `--back-up-data` copy | A rollback has that copy, but no restart and no data checks |
/// | Apply the module's table | There is a restart, or the binary changes under data checks |
/// | Make the `--back-up-data` copy | The purpose is `BackedUpUpdate` |
///
/// The caller must have seen that the database is stopped. If a process is found nevertheless, it is
/// too late to prepare its files: this returns `Ok` without a restore or a `--back-up-data` copy.
pub async fn before_start(
    host: &mut impl DataHost,
    binary: Digest,
    purpose: Purpose<'_>,
) -> Result<(), Hold> {
    let mut records = host.load().await?;
    // A plan of cluster version 1 does not call `protect`, so its restore is recorded here.
    if purpose == Purpose::Rollback && records.restart.is_none() && !records.is_checked() {
        let task = DataTask::recovery(binary);
        let copies = host.copies().await?;
        if let RestoreChoice::WholeCopy(copy) = choose_restore(&task, &copies) {
            records.plan_whole_restore(&task, &copy);
        }
    }
    // A host can also change the binary without `protect`, when it recovers without a plan.
    let changes_binary = records.is_checked() && records.writer != Some(binary);
    let applies_table = records.restart.is_some() || changes_binary;
    if !applies_table && !matches!(purpose, Purpose::BackedUpUpdate(..)) {
        return Ok(());
    }
    let process = host.process().await?;
    if matches!(process, Process::Running(_)) {
        return Ok(());
    }
    let mut step = Step { host, records };
    if applies_table {
        // This comes first, because a restore replaces the files that show what the process held.
        step.note_exit().await?;
        step.finish_restores().await?;
        step.prepare_files(binary, process, purpose).await?;
        // Without data checks there is nothing to verify, so the restart ends here, unless the files
        // still need their repair.
        if !step.records.is_checked() && !step.records.is_half_restored() {
            step.records.restart = None;
            step.store().await?;
        }
    }
    if let Purpose::BackedUpUpdate(id, owner) = purpose {
        step.ensure_whole_copy(id, owner).await?;
    }
    Ok(())
}

impl<H: DataHost> Step<'_, H> {
    /// Takes the action of the module's table.
    async fn prepare_files(
        &mut self,
        binary: Digest,
        process: Process,
        purpose: Purpose<'_>,
    ) -> Result<(), Hold> {
        // Changes go to a draft, so that a refusal stores none of them. Only `require_repair` edits
        // the stored restart, to let the operator delete its copy.
        let mut restart = self.records.restart.clone().unwrap_or_else(|| {
            let origin = Origin::uncounted(self.records.writer.unwrap_or(binary));
            Restart::new(origin, DataTask::recovery(binary))
        });
        let earlier = restart.pending_for(binary);
        let now = AfterStop {
            is_checked: self.records.is_checked(),
            fence: self.host.fence(),
            has_unseen_records: earlier.is_some() && self.has_unseen_records(&restart).await?,
        };
        let pending = match Case::of(&restart, binary, &now) {
            Case::Unprotected => return Ok(()),
            Case::SameBinary => {
                restart.record_same_binary_start();
                self.records.restart = Some(restart);
                return Ok(self.store().await?);
            }
            Case::Uncheckable(kept) | Case::DiscardConfirmed(kept) => kept,
            Case::NoRestore(kept) | Case::StillFenced(kept) => {
                let task = &restart.task;
                let checked = self.check_after_stop(task, process, kept.start).await;
                let mut start = self.record_refusal(task, checked).await?;
                // `verify` reports what the check has found. A repeat after a crash finds it again.
                start.findings.retain(|it| !restart.findings.contains(it));
                restart.findings.append(&mut start.findings);
                Pending { start, ..kept }
            }
            Case::Undecided | Case::UnseenRecords | Case::FenceBroken => {
                // An interrupted run of this step may already have made its copy. That copy was made
                // after the stop, so a broken fence does not outdate it: see the invariant in `save`.
                let save = earlier.and_then(|outdated| outdated.save.clone());
                // Consent that was given for another binary does not apply.
                if restart.task.target != binary {
                    restart.task = DataTask::recovery(binary);
                }
                let start = self.decide_again(&restart.task, process).await?;
                let fence = now.fence;
                Pending { start, fence, save }
            }
        };
        self.save_and_restore(restart, pending, purpose).await
    }

    async fn decide_again(&mut self, task: &DataTask, process: Process) -> Result<Start, Hold> {
        let allowed = self.require_repair(task).await;
        self.record_refusal(task, allowed).await?;
        let facts = self.observe(task, process, Sampling::Once).await?;
        let decided = answer(self.host, facts, decide).await;
        let (mut start, _) = self.record_refusal(task, decided).await?;
        // Findings are only notes for the operator: a loss without consent was refused above. `protect`
        // has returned the notes of a planned task, so these would repeat them with other figures.
        // `verify` still reports the restored models and any count that is lower than expected.
        start.findings.clear();
        Ok(start)
    }

    /// Stores why a rollback was refused, for `status`. The refusal of any other task clears that.
    async fn record_refusal<T>(
        &mut self,
        task: &DataTask,
        decided: Result<T, Hold>,
    ) -> Result<T, Hold> {
        if let Err(hold) = &decided {
            self.records.refused_rollback = task.is_rollback.then(|| hold.clone());
            self.store().await?;
        }
        decided
    }
}

/// Forgets the restart in progress, because a database backup replaces all data on purpose.
pub async fn abandon(host: &mut impl DataHost) -> Result<(), Unknown> {
    let mut records = host.load().await?;
    if records.restart.is_none() && records.writer.is_none() {
        return Ok(());
    }
    records.restart = None;
    // The backup must not be compared with the data that it replaces.
    records.writer = None;
    records.last_reading = None;
    host.store(&records).await
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::values::Restore;
    use crate::data::values::copy::CopyId;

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
            (None, old, "unchecked", "Unprotected"),
            (None, new, "", "SameBinary"),
            (Some(&restore), new, "fenced", "SameBinary"),
            (None, old, "fenced", "Undecided"),
            (Some(&whole), old, "unchecked", "Uncheckable"),
            (Some(&whole), old, "operator unseen", "DiscardConfirmed"),
            (Some(&plain), old, "fenced unseen", "UnseenRecords"),
            (Some(&plain), old, "", "NoRestore"),
            (Some(&restore), old, "fenced", "StillFenced"),
            (Some(&restore), old, "operator", "FenceBroken"),
            (Some(&whole), old, "fenced", "UnseenRecords"),
        ] {
            let mut restart = Restart::new(Origin::uncounted(new), DataTask::recovery(old));
            restart.task.policy.recovery = !conditions.contains("operator");
            restart.pending = start.cloned().map(|start| Pending {
                start,
                fence: Some(fence()),
                save: None,
            });
            let now = AfterStop {
                is_checked: !conditions.contains("unchecked"),
                fence: conditions.contains("fenced").then(fence),
                has_unseen_records: conditions.contains("unseen"),
            };
            let case = Case::of(&restart, binary, &now);
            assert!(format!("{case:?}").starts_with(expected), "{case:?}");
        }
    }
}

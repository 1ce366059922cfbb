//! The step while the database is down. It confirms the decision from before the stop or decides
//! again, and then has `save` and `restore` carry it out.
//!
//! With data checks, a restore discards only the writes that its decision has seen or that
//! the operator has given up. Nothing is restored while the database runs.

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
    /// This binary has no decision, and the data is not checked.
    StartUnprotected,
    /// This binary has no decision, and ran last. It starts as after a crash.
    StartAgain,
    /// The decision is carried out as it is.
    Keep(Pending),
    /// `check_after_stop` can add restores of the files that no model explains, or refuse the start.
    Check(Pending),
    /// The decision is missing or outdated.
    Decide,
}

/// What the host finds once the database has stopped.
struct AfterStop {
    /// Data checks apply to this node. See `Records::is_checked`.
    is_checked: bool,
    fence: Option<Fence>,
    /// See `Step::has_unseen_records`.
    has_unseen_records: bool,
}

impl Next {
    fn of(restart: &Restart, binary: Digest, now: &AfterStop) -> Self {
        let task = restart.task();
        let has_unit_connected = |it: &Pending| {
            it.fence != now.fence && is_same_hold(it.fence.as_ref(), now.fence.as_ref())
        };
        let is_fenced = |it: &Pending| is_unbroken(it.fence.as_ref(), now.fence.as_ref());
        match restart.pending_for(binary).cloned() {
            None if !now.is_checked => Self::StartUnprotected,
            None if restart.last_binary() == binary => Self::StartAgain,
            None => Self::Decide,
            Some(it) if !now.is_checked => Self::Keep(it),
            // The operator's consent covers whatever the stop has saved, and no client has written since.
            Some(it) if it.start.restores_backup && !task.policy.recovery && is_fenced(&it) => {
                Self::Keep(it)
            }
            // These decisions did not see what the stop has saved, or what `ExecStop=` has written.
            Some(it) if it.start.restores_backup || now.has_unseen_records => Self::Decide,
            Some(it) if task.is_rollback && has_unit_connected(&it) => Self::Decide,
            Some(it) if it.start.restores.is_empty() => Self::Check(it),
            Some(it) if is_fenced(&it) => Self::Check(it),
            // The restore would discard what a client may have written since the decision.
            Some(_) => Self::Decide,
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
    let mut records = host.load().await?;
    // A rollback that has not passed through `protect` has no record of its restore yet.
    if purpose == Purpose::Rollback && records.restart().is_none() && !records.is_checked() {
        let task = DataTask::recovery(binary);
        let copies = host.copies().await?;
        if let RestoreChoice::WholeCopy(copy) = choose_restore(&task, &copies) {
            records.plan_whole_restore(&task, &copy, None);
        }
    }
    // A host can also change the binary without `protect`, when it recovers without a plan.
    let changes_binary = records.is_checked() && records.writer() != Some(binary);
    let is_restart = records.restart().is_some() || changes_binary;
    if !is_restart && !matches!(purpose, Purpose::BackedUpUpdate(..)) {
        return Ok(());
    }
    let process = host.observe_process().await?;
    if matches!(process, Process::Running(_)) {
        return Ok(());
    }
    let mut step = Step { host, records };
    if is_restart {
        // This comes first, because a restore replaces the files that show what the process held.
        step.note_exit().await?;
        step.check_save().await;
        step.finish_restores().await?;
        step.prepare_files(binary, process, purpose).await?;
        // Without data checks there is nothing to verify, so the restart ends here, unless the files
        // still need their repair.
        if !step.records.is_checked() && !step.records.is_half_restored() {
            step.records.drop_restart();
            step.store().await?;
        }
    }
    if let Purpose::BackedUpUpdate(id, owner) = purpose {
        step.ensure_whole_copy(id, owner).await?;
    }
    Ok(())
}

impl<H: DataHost> Step<'_, H> {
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
        // Consent that was given for another binary does not apply.
        let task = restart.map(Restart::task).filter(|it| it.target == binary);
        let task = task.cloned().unwrap_or(DataTask::recovery(binary));
        // An interrupted run of this step may already have made its copy. That copy was made after the
        // stop, so a broken fence does not outdate it: see the invariant in `save`.
        let save = restart.and_then(|it| it.pending_for(binary)?.save.clone());
        let (decided, fence) = match restart.map_or(Next::Decide, |it| Next::of(it, binary, &now)) {
            Next::StartUnprotected => return Ok(()),
            Next::StartAgain => {
                self.records.record_same_binary_start()?;
                return Ok(self.store().await?);
            }
            Next::Keep(it) => (Ok(it.start), it.fence),
            Next::Check(it) => (
                self.check_after_stop(&task, process, it.start).await,
                it.fence,
            ),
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

    /// Returns the decision, or fails if its facts cannot be gathered.
    async fn decide_again(
        &mut self,
        task: &DataTask,
        process: Process,
    ) -> Result<Result<Start, Objection>, DataError> {
        if let Err(objection) = self.require_repair(task).await {
            return Ok(Err(objection));
        }
        let facts = self.observe(task, process, Sampling::Once).await?;
        let decided = answer(self.host, facts, decide).await;
        // Findings are only notes for the operator: a loss without consent was refused above. `protect`
        // has returned the notes of a planned task, so these would repeat them with other figures.
        // `verify` still reports the restored models and any count that is lower than expected.
        let findings = Vec::new();
        Ok(decided.map(|(start, _)| Start { findings, ..start }))
    }
}

/// Forgets the restart in progress, because a database backup replaces all data on purpose.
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

//! Every change to a `Restart`, which tracks a restart of the database until its data is verified. It is
//! `Planned` until a binary is allowed to start, and `Started` from then on. It is part of `Records`, the
//! host's stored state for the data checks. The plain noun "records" always means the database's rows and
//! documents.
//!
//! A transition that returns `WrongState` has changed nothing. The usual order is:
//!
//! 1. `begin_attempt`: a *task* (an update, a retry or a rollback) is about to stop the database.
//! 2. `record_decision`: the database has stopped, and the host has decided which data files to *restore*,
//!    that is, to replace with those of an earlier copy.
//! 3. `record_start`: the host has copied the data directory, and the restores may begin.
//! 4. `end_restores`: the restores have ended, and the task's binary (the *target*) may start.
//! 5. `end_compared`: the procedure `verify` has compared the record counts with those from before the
//!    restart, and accepts them. Otherwise `record_unverified` stores what is missing, and the next
//!    attempt continues the same restart.
//!
//! Terms:
//!
//! - The *origin* is the last verified state: a binary, its record counts (a *reading*) and a copy of its
//!   data files.
//! - A *model* is a kind of data, such as `sql`. A *finding* is a result to report to the operator.
//! - *Consent* is an operator's acceptance of a loss, given with `--accept-loss`.
//! - A *fence* identifies a period in which clients were shut out, so that none could write.
//! - A *backup* is the copy that an update with `--back-up-data` makes. A rollback restores all of it.
//! - A binary is *on its own files* if the data files hold nothing that another binary has written.
//! - The *crash watch* tracks the database's process, to detect an unplanned exit.
//! - The *ledger* is the durable file from which the host reports findings to the cluster.

use std::collections::BTreeSet;

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::data::{
    CopyId, DataError, DataTask, Export, Fence, Finding, Loss, Reading, Start, WrongState,
    models_of,
};
use aegis_updates_model::plans::data_policy::{DataPolicy, REPLICATED_WRITES};

use super::Records;
use super::restart::{Attempts, LiveFiles, Origin, Pending, Restart, Started};

/// How the restores before a start have ended.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum RestoresEnd {
    Completed,
    /// An operator has lifted the lock that keeps the binary from starting during a restore. The
    /// restore cannot continue, because files must not change under a running database.
    Abandoned,
}

impl LiveFiles {
    /// No restore has changed the files in the data directory.
    const UNTOUCHED: Self = Self::Unverified {
        restores: Vec::new(),
        unfinished: Vec::new(),
    };
}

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

    const fn attempts_mut(&mut self) -> &mut Attempts {
        let (Self::Planned(attempts) | Self::Started(attempts, _)) = self;
        attempts
    }

    /// Moves from `Planned` to `Started` for a binary that starts without going through `record_decision`
    /// and `record_start`. Such a start has no consent, no fence and no restores.
    fn start_undecided(&mut self, binary: Digest, is_back_on_own_files: bool) {
        if let Self::Planned(attempts) = self {
            let started = Started {
                binary,
                policy: DataPolicy::default(),
                fence: None,
                files: LiveFiles::UNTOUCHED,
                is_back_on_own_files,
                missing: Vec::new(),
            };
            *self = Self::Started(attempts.clone(), Box::new(started));
        }
    }
}

impl Records {
    fn attempts_mut(&mut self) -> Result<&mut Attempts, WrongState> {
        Ok(self.restart_mut()?.attempts_mut())
    }

    fn restart_mut(&mut self) -> Result<&mut Restart, WrongState> {
        self.restart.as_mut().ok_or(WrongState::NoRestart)
    }

    fn started_mut(&mut self) -> Result<(&mut Attempts, &mut Started), WrongState> {
        match self.restart_mut()? {
            Restart::Started(attempts, started) => Ok((attempts, started)),
            Restart::Planned(_) => Err(WrongState::NotStarted),
        }
    }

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
        (attempts.task, attempts.pending) = (task.clone(), None);
        attempts.accepted.extend(accepted);
        // Remember whether the plan accepts that this node misses replicated writes while it is down. An
        // automatic rollback (`recovery`) has no consent of its own, so it leaves the plan's choice in
        // place.
        if !task.policy.recovery {
            self.may_miss_writes = task.policy.accepts(REPLICATED_WRITES);
        }
        self.clear_refusal(task, restart.last_binary());
        self.restart = Some(restart);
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
    /// lost. Both the restart in progress, if any, and the crash watch are updated.
    pub(crate) fn record_unsaved_exit(&mut self, unix_ms: u64) {
        if let Ok(attempts) = self.attempts_mut() {
            attempts.has_unsaved_exit = true;
        }
        self.record_run_exit(unix_ms);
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
        (attempts.task, attempts.pending) = (task.clone(), Some(pending));
        restart
    }

    /// Records the decision to restore the backup `copy` without data checks. `running` is the running
    /// binary, if any. It becomes the origin's binary, so that the copy of the replaced files is labeled
    /// with the binary that wrote them.
    pub fn plan_whole_restore(&mut self, task: &DataTask, copy: &CopyId, running: Option<Digest>) {
        let (start, fence, save) = (Start::on_whole_copy(copy), None, None);
        self.record_decision(task, Pending { start, fence, save });
        if let Some((attempts, binary)) = self.attempts_mut().ok().zip(running) {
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

    /// Turns the pending decision into a `Started` restart, whose target may start once the restores have
    /// completed. `saved` is the copy that was just made of the data directory, with the fence at the
    /// time of that copy. `fence` is the current fence.
    pub fn record_start(
        &mut self,
        saved: Option<(CopyId, Option<Fence>)>,
        fence: Option<Fence>,
    ) -> Result<(), WrongState> {
        let restart = self.restart.as_mut().ok_or(WrongState::NoRestart)?;
        let pending = restart.attempts_mut().pending.take();
        let Pending { start, .. } = pending.ok_or(WrongState::NoDecision)?;
        let mut attempts = restart.attempts().clone();
        if restart.needs_origin_copy() {
            attempts.origin.copy.clone_from(&saved);
        }
        // List the new copy in `attempts.saved`, which protects it from deletion. That is unnecessary if
        // this start restores every file from the origin's copy. The new copy then differs from the
        // origin's only in what an unverified binary wrote while clients were shut out.
        let needed = saved.filter(|_| !start.returns_to_origin());
        attempts.saved.extend(needed.map(|(copy, _)| copy));
        // `missing` lists the records that the previous process lacked, and the new start resets it. Keep
        // the affected models in `suspect`. If their counts are still low, `verify` must then treat that as
        // a loss, and not assume that a client has deleted the records.
        attempts.suspect.extend(models_of(restart.missing()));
        attempts.unchecked_since_unix_ms = None;
        if start.restores_backup {
            // The restore of a backup discards the later data on purpose. Forget that data, so that no
            // retry restores it and no comparison reports it as lost.
            attempts.origin = Origin::uncounted(attempts.task.target);
            self.last_reading = None;
        }
        let files = match &start.restores[..] {
            [backup] if start.restores_backup => LiveFiles::RestoringBackup(backup.clone()),
            // The restore of a backup must name exactly one copy. Treat any other decision as an
            // abandoned restore, so that `verify` fails until the rollback is repeated.
            _ if start.restores_backup => LiveFiles::BackupAbandoned,
            new => LiveFiles::Unverified {
                // `restores` lists all restores of this restart. Restoring every file from the origin's
                // copy overwrites the results of the earlier ones.
                restores: match start.returns_to_origin() {
                    true => new.to_vec(),
                    false => [restart.restores(), new].concat(),
                },
                unfinished: new.to_vec(),
            },
        };
        let started = Started {
            binary: attempts.task.target,
            policy: attempts.task.policy.clone(),
            fence,
            files,
            is_back_on_own_files: restart.leads_to_own_files(&start),
            missing: Vec::new(),
        };
        *restart = Restart::Started(attempts, Box::new(started));
        Ok(())
    }

    /// Lets the binary that ran last start again on its own files. The restart stays open for `verify`,
    /// because the stop may have lost records. Any pending decision was for another binary, and is dropped.
    ///
    /// If the restart is `Started` already, its fence and consent stay unchanged. `verify` needs to know
    /// whether clients have been shut out since the earlier start, which a newer fence cannot show. The
    /// current task's consent is not used, because the operator may have given it for another binary.
    pub(crate) fn record_same_binary_start(&mut self) -> Result<(), WrongState> {
        let restart = self.restart_mut()?;
        restart.attempts_mut().pending = None;
        restart.start_undecided(restart.last_binary(), true);
        Ok(())
    }

    /// Forgets the restores from `copy` and their findings, so that `verify` neither reports them nor
    /// expects the copy's records. The host calls this after it has skipped those restores for a database
    /// with its own replication log, such as etcd. With older files, such a database would lack log entries
    /// that it has acknowledged.
    pub(crate) fn cancel_restores_from(&mut self, copy: &CopyId) -> Result<(), WrongState> {
        let (attempts, started) = self.started_mut()?;
        match &mut started.files {
            LiveFiles::Unverified { restores, .. } => restores.retain(|it| it.copy != *copy),
            backup => *backup = LiveFiles::UNTOUCHED,
        }
        started.is_back_on_own_files = false;
        attempts.findings.retain(|finding| match finding {
            Finding::Restored { from, .. } => from != copy,
            Finding::Converted { .. } => !copy.is_converted(),
            _ => true,
        });
        Ok(())
    }

    /// Records how the unfinished restores have ended. Returns the backup's ID if a backup is now
    /// restored.
    pub(crate) fn end_restores(&mut self, end: RestoresEnd) -> Result<Option<CopyId>, WrongState> {
        let (_, started) = self.started_mut()?;
        match (&mut started.files, end) {
            (LiveFiles::Unverified { unfinished, .. }, _) => {
                // An abandoned restore leaves a mix of old and new files.
                started.is_back_on_own_files &=
                    end == RestoresEnd::Completed || unfinished.is_empty();
                unfinished.clear();
            }
            (LiveFiles::RestoringBackup(backup), RestoresEnd::Completed) => {
                started.files = LiveFiles::BackupRestored(backup.clone());
            }
            (LiveFiles::RestoringBackup(_), RestoresEnd::Abandoned) => {
                (started.files, started.is_back_on_own_files) = (LiveFiles::BackupAbandoned, false);
            }
            (LiveFiles::BackupAbandoned | LiveFiles::BackupRestored(_), _) => {}
        }
        match &started.files {
            LiveFiles::BackupRestored(backup) => Ok(Some(backup.copy.clone())),
            _ => Ok(None),
        }
    }

    /// Drops the pending decision, and removes the restart's protection from `copy`, so that an operator
    /// can delete it. The host calls this after an incomplete restore of `copy` has left a mix of old and
    /// new files. The operator can then either repeat the restore, or delete the copy to keep the mixed
    /// files.
    pub(crate) fn release_copy(&mut self, copy: &CopyId) -> Result<(), WrongState> {
        let attempts = self.attempts_mut()?;
        attempts.pending = None;
        attempts.saved.retain(|it| it != copy);
        Ok(())
    }

    /// Adds a finding for `verify` to report. Does nothing outside a restart, where `verify` does not
    /// run.
    pub(crate) fn add_finding(&mut self, finding: Finding) {
        if let Ok(attempts) = self.attempts_mut() {
            attempts.findings.push(finding);
        }
    }

    /// Adds the finding that secrets or settings were imported into the restarted database. It replaces
    /// the finding of any earlier import in this restart.
    pub(crate) fn record_import(&mut self, imported: Export) {
        if let Ok(Attempts { findings, .. }) = self.attempts_mut() {
            findings.retain(|it| !matches!(it, Finding::Carried(_)));
            findings.extend((!imported.is_empty()).then_some(Finding::Carried(imported)));
        }
    }

    /// Stores the origin's reading, with which `verify` compares. If the origin was not counted before the
    /// stop, the host has obtained this reading by running a binary on the origin's copy.
    pub(crate) fn record_origin_reading(
        &mut self,
        reading: Option<(Reading, Option<Fence>)>,
    ) -> Result<(), WrongState> {
        self.attempts_mut()?.origin.reading = reading;
        Ok(())
    }

    /// Forgets the origin's copy, because it no longer exists on disk. Adds a finding that names the check
    /// which cannot run without it. If the origin has a reading, the record counts can still be compared,
    /// and only the check of the files that belong to no model is skipped (`NotSurveyed`). Without a
    /// reading, the counts cannot be compared either (`NotCompared`).
    pub(crate) fn forget_origin_copy(&mut self) -> Result<(), WrongState> {
        let attempts = self.attempts_mut()?;
        let (copy, _) = attempts
            .origin
            .copy
            .take()
            .ok_or(WrongState::NoOriginCopy)?;
        let why = DataError::missing_copy(&copy);
        attempts.findings.push(match attempts.origin.reading {
            Some(_) => Finding::NotSurveyed(why),
            None => Finding::NotCompared(why),
        });
        Ok(())
    }

    /// Notes that `binary` has run without passing `verify`. `missing` are the records that it is known to
    /// lack. A restart that is still `Planned` becomes `Started`, so that the next attempt does not take
    /// the unverified files as its origin.
    pub fn record_unverified(
        &mut self,
        binary: Digest,
        missing: Vec<Loss>,
    ) -> Result<(), WrongState> {
        self.restart_mut()?.start_undecided(binary, false);
        let (_, started) = self.started_mut()?;
        started.binary = binary;
        started.missing = missing;
        Ok(())
    }

    /// Records that the data cannot be checked, and returns for how many milliseconds that has been so.
    pub(crate) fn record_unchecked(&mut self, now_ms: u64) -> Result<u64, WrongState> {
        let since = &mut self.attempts_mut()?.unchecked_since_unix_ms;
        Ok(now_ms.abs_diff(*since.get_or_insert(now_ms)))
    }

    /// Ends the restart, and stores `binary` as the verified writer of the data files. Returns the findings
    /// to report, including earlier losses that may not have reached the ledger.
    pub(crate) fn end_restart(&mut self, binary: Digest) -> Vec<Finding> {
        let mut findings = self.unreported.clone();
        if let Some(ended) = self.restart.take() {
            // Update two warnings that the restart may have made obsolete: that a rollback was refused, and
            // that a binary installed outside a plan cannot read some data files.
            self.clear_refusal(ended.task(), binary);
            self.settle_replacement(&ended, binary);
            findings.extend_from_slice(&ended.attempts().findings);
            findings.extend(ended.has_unsaved_exit().then_some(Finding::UnsavedExit));
        }
        // End the crash watch of the previous process, so that its planned stop is not taken for a crash.
        // Keep a watch that has recorded a real crash, because the data must still be checked for that
        // crash.
        self.crash_watch.take_if(|it| !it.has_crashed());
        // `readable` and `cleared` cache the results of testing the previous change of binary on a copy of
        // the data. They do not apply to the next change.
        (self.writer, self.readable, self.file_history.cleared) = (Some(binary), None, None);
        findings
    }

    /// Like `end_restart`, after `verify` has compared the counts. Stores `reading`, the counts that
    /// `binary` reported, as the latest reading. All losses among the findings stay in `unreported` until
    /// the ledger has them.
    ///
    /// This also clears the losses in `carry`, which tracks the export and import of the secrets. The
    /// caller must therefore have included those losses in `findings`.
    pub(crate) fn end_compared(
        &mut self,
        binary: Digest,
        reading: Option<Reading>,
        findings: Vec<Finding>,
    ) -> Vec<Finding> {
        let findings = [self.end_restart(binary), findings].concat();
        self.unreported = findings.iter().filter(|it| it.is_lost()).cloned().collect();
        self.carry.clear_losses();
        if let Some(reading) = &reading {
            // If a binary could not read some data files, check whether `binary` reads them now.
            self.review_unread(binary, reading);
        }
        self.last_reading = reading;
        findings
    }

    /// Ends a restart that leaves nothing to verify: it was withdrawn, or has no data checks.
    pub(crate) fn drop_restart(&mut self) {
        self.restart = None;
    }

    /// Forgets the restart and the verified data, before the database restores a backup that it has made
    /// itself. A comparison with the replaced data would report false losses.
    pub(crate) fn forget_data(&mut self) {
        (self.restart, self.writer, self.last_reading) = (None, None, None);
        self.crash_watch = None;
        self.replacement = super::Replacement::default();
    }
}

//! Records what happens while the database is down: the start that the host allows, and the progress of the
//! restores that precede it.
//!
//! The restores are recorded before the first file changes, and no binary may start while one is
//! unfinished. A daemon that crashes halfway therefore repeats them. The *backup* is the copy that
//! `roll --back-up-data` makes, and that its rollback restores completely.
//!
//! One restart can have several *attempts*, such as an update from A to B and then its rollback. `attempts`
//! holds what they share, and `Started` only the latest start. If that rollback restores every file from the
//! origin's copy, A is *back on its own files*: they hold nothing that B has written.

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::data::{CopyId, Fence, Finding, Restore, Start, WrongState, models_of};
use aegis_updates_model::plans::data_policy::DataPolicy;

use super::{LiveFiles, Origin, Pending, Restart, Started};
use crate::data::records::Records;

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

    /// Returns the state in which the restores of `start` begin. `earlier` are those of earlier attempts.
    fn at_start(start: &Start, earlier: &[Restore]) -> Self {
        if start.restores_backup {
            return match &start.restores[..] {
                [backup] => Self::RestoringBackup(backup.clone()),
                // The restore of a backup must name exactly one copy. Treat any other decision as an
                // abandoned restore, so that `verify` fails until the rollback is repeated.
                _ => Self::BackupAbandoned,
            };
        }
        let restores = if start.returns_to_origin() {
            // Restoring every file overwrites the results of the earlier restores.
            start.restores.clone()
        } else {
            [earlier, &start.restores].concat()
        };
        Self::Unverified {
            restores,
            unfinished: start.restores.clone(),
        }
    }
}

impl Restart {
    /// Moves from `Planned` to `Started` for a binary that starts without going through `record_decision`
    /// and `record_start`. Such a start has no consent, no fence and no restores.
    pub(super) fn start_undecided(&mut self, binary: Digest, is_back_on_own_files: bool) {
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
        // The first copy of the files that the origin's binary left becomes the origin's copy.
        if restart.needs_origin_copy() {
            attempts.origin.copy.clone_from(&saved);
        }
        // `attempts.saved` protects the new copy from deletion. A return to the origin does not need that
        // copy, which adds only what an unverified binary wrote while clients were shut out.
        if let Some((copy, _)) = saved
            && !start.returns_to_origin()
        {
            attempts.saved.push(copy);
        }
        // The new start resets `missing`, so remember in which models the previous process lacked records.
        attempts.suspect.extend(models_of(restart.missing()));
        // The time for which the data could not be checked is counted from each start.
        attempts.unchecked_since_unix_ms = None;
        if start.restores_backup {
            // The restore of a backup discards the later data on purpose. Forget that data, so that no
            // retry restores it and no comparison reports it as lost.
            attempts.origin = Origin::uncounted(attempts.task.target);
            self.last_reading = None;
        }
        let started = Started {
            binary: attempts.task.target,
            policy: attempts.task.policy.clone(),
            fence,
            files: LiveFiles::at_start(&start, restart.restores()),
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
        let is_back_on_own_files = true;
        restart.start_undecided(restart.last_binary(), is_back_on_own_files);
        Ok(())
    }

    /// Forgets the restores from `copy` and their findings, so that `verify` neither reports them nor
    /// expects the copy's records. The host calls this if `DataHost::allows_restore` forbids them.
    pub(crate) fn cancel_restores_from(&mut self, copy: &CopyId) -> Result<(), WrongState> {
        let (attempts, started) = self.started_mut()?;
        match &mut started.files {
            LiveFiles::Unverified { restores, .. } => restores.retain(|it| it.copy != *copy),
            LiveFiles::RestoringBackup(_)
            | LiveFiles::BackupAbandoned
            | LiveFiles::BackupRestored(_) => started.files = LiveFiles::UNTOUCHED,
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
                if end == RestoresEnd::Abandoned && !unfinished.is_empty() {
                    started.is_back_on_own_files = false;
                }
                unfinished.clear();
            }
            (LiveFiles::RestoringBackup(backup), RestoresEnd::Completed) => {
                started.files = LiveFiles::BackupRestored(backup.clone());
            }
            (LiveFiles::RestoringBackup(_), RestoresEnd::Abandoned) => {
                started.files = LiveFiles::BackupAbandoned;
                started.is_back_on_own_files = false;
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
}

//! Defines `Restart`, what the host stores about a database restart whose data is not verified yet, and the
//! queries on it. Each step of the data checks reads it, and so can resume after a crash of the daemon.
//!
//! One restart can have several *attempts*, each with its own `DataTask`: an update that fails, its retry
//! and its rollback all share one origin. An attempt is *withdrawn* if its plan is cancelled or reverted
//! before the database stops. Its *consent* is the losses that the operator accepts with `--accept-loss`.
//!
//! The submodules change the restart, usually in this order. A change that returns `WrongState` has had no
//! effect.
//!
//! | Module | Method | Meaning |
//! |---|---|---|
//! | `plan` | `begin_attempt` | A task is about to stop the database |
//! | `plan` | `record_decision` | The host has decided which files to restore |
//! | `start` | `record_start` | The host has copied the data directory, and the restores may begin |
//! | `start` | `end_restores` | The target may start |
//! | `verification` | `end_compared` | The data has passed the comparison |

mod plan;
mod start;
mod stored;
mod verification;

use std::collections::BTreeSet;

use aegis_updates_model::base::digest::Digest;
use aegis_updates_model::data::{
    Amount, CopyId, DataTask, Fence, Finding, Loss, Reading, Restore, Start, WrongState,
};
use aegis_updates_model::plans::data_policy::DataPolicy;
use serde::{Deserialize, Serialize};

use self::LiveFiles::{BackupAbandoned, BackupRestored, RestoringBackup, Unverified};
pub(crate) use self::start::RestoresEnd;
use self::stored::Stored;
use super::Records;

/// A restart in progress. It lasts from the last count of verified data until the node is verified again.
/// Retries, new plans and rollbacks in that time are attempts of the same restart.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Stored", into = "Stored")]
pub enum Restart {
    /// No binary has been started yet, so the files are as the origin's binary left them. This state ends
    /// with a start, or when `verify` finds that the attempt was withdrawn.
    Planned(Attempts),
    /// A binary was allowed to start. This state ends when `verify` passes, or finds nothing to compare.
    Started(Attempts, Box<Started>),
}

/// The newest attempt, and what all attempts share.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attempts {
    pub(super) origin: Origin,
    /// The newest attempt and its consent, even if it was withdrawn before the stop.
    pub(super) task: DataTask,
    /// What the newest attempt still has to do while the database is down.
    pub(super) pending: Option<Pending>,
    /// The models in which an earlier attempt lost records. `verify` treats a lower count in them
    /// as a loss, and not as a client's deletion.
    pub(super) suspect: BTreeSet<String>,
    /// The models whose loss an operator has accepted in any attempt, so that `verify` does not fail the node
    /// for that loss later. A further loss still needs the consent of the attempt that causes it.
    pub(super) accepted: BTreeSet<String>,
    /// The copies that this restart made and still needs. Not even an operator can delete them.
    pub(super) saved: Vec<CopyId>,
    /// The notes for the operator that have not been reported yet.
    pub(super) findings: Vec<Finding>,
    /// When the host first found, since the last start, that it could not check the data.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) unchecked_since_unix_ms: Option<u64>,
    /// When the process was last seen running before its stop. A data file that is newer shows that the
    /// process saved its data as it exited. Cleared once the host has looked for such files.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) running_at_unix_ms: Option<u64>,
    /// A process has exited, and the host could not confirm that it wrote its data to disk first.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) has_unsaved_exit: bool,
}

/// The latest start of a binary in this restart. A later attempt's start replaces it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Started {
    pub(super) binary: Digest,
    /// The consent of the attempt that started it.
    pub(super) policy: DataPolicy,
    /// The fence at the start, or `None` if clients were not shut out.
    pub(super) fence: Option<Fence>,
    pub(super) files: LiveFiles,
    /// This start returned to the origin: `binary` is the origin's binary, and the files hold nothing that
    /// another binary has written.
    pub(super) is_back_on_own_files: bool,
    /// The records that `verify` found to be missing after this start.
    pub(super) missing: Vec<Loss>,
}

/// The state of the *live* files, those in the data directory. A *backup* is the copy of the whole
/// directory that `roll --back-up-data` makes, and that its rollback restores.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum LiveFiles {
    /// The started binary may have damaged the files, so `verify` compares their data with the origin's.
    Unverified {
        /// The restores from copies so far. A restored model is expected to hold what its copy held,
        /// instead of what the origin held.
        restores: Vec<Restore>,
        /// The restores that have not completed. No binary may start until they have.
        unfinished: Vec<Restore>,
    },
    /// The backup is being restored. No binary may start until that is complete.
    RestoringBackup(Restore),
    /// An operator started the database while the backup was being restored, so only some files come from
    /// the backup. `verify` fails until a rollback has repeated the restore.
    BackupAbandoned,
    /// The backup has replaced the files, so `verify` compares nothing.
    BackupRestored(Restore),
}

/// The last verified state of the data.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Origin {
    pub binary: Digest,
    /// The host could not count this binary's records, but only because its login was refused. The binary
    /// was serving, so it is still known to read its own files.
    #[serde(default)]
    pub refused_login: bool,
    /// The count of its records before it stopped, and the fence at that time.
    pub reading: Option<(Reading, Option<Fence>)>,
    /// The copy of the files that it left, and the fence at that time.
    pub copy: Option<(CopyId, Option<Fence>)>,
}

/// What an attempt has decided to do once the database has stopped.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Pending {
    /// The decision, including the restores that precede the start.
    pub start: Start,
    /// The fence under which `start` was decided.
    pub fence: Option<Fence>,
    /// The ID of the copy to make. The ID is stored before the copy is made, so that a step which is
    /// repeated after a crash makes no second copy.
    pub save: Option<CopyId>,
}

impl Origin {
    /// Returns an origin that has neither a count nor a copy yet.
    pub(crate) const fn uncounted(binary: Digest) -> Self {
        Self {
            binary,
            refused_login: false,
            reading: None,
            copy: None,
        }
    }
}

impl Restart {
    pub(super) const fn attempts(&self) -> &Attempts {
        let (Self::Planned(attempts) | Self::Started(attempts, _)) = self;
        attempts
    }

    const fn attempts_mut(&mut self) -> &mut Attempts {
        let (Self::Planned(attempts) | Self::Started(attempts, _)) = self;
        attempts
    }

    pub(super) fn started(&self) -> Option<&Started> {
        match self {
            Self::Planned(_) => None,
            Self::Started(_, started) => Some(started),
        }
    }

    pub(super) fn files(&self) -> Option<&LiveFiles> {
        Some(&self.started()?.files)
    }

    pub const fn origin(&self) -> &Origin {
        &self.attempts().origin
    }

    pub const fn task(&self) -> &DataTask {
        &self.attempts().task
    }

    pub(crate) const fn accepted(&self) -> &BTreeSet<String> {
        &self.attempts().accepted
    }

    pub(crate) const fn suspect(&self) -> &BTreeSet<String> {
        &self.attempts().suspect
    }

    /// Whether this restart has made a copy that it still needs.
    pub(crate) const fn has_saved(&self) -> bool {
        !self.attempts().saved.is_empty()
    }

    pub(crate) const fn has_unsaved_exit(&self) -> bool {
        self.attempts().has_unsaved_exit
    }

    pub(crate) fn start_fence(&self) -> Option<&Fence> {
        self.started()?.fence.as_ref()
    }

    pub fn missing(&self) -> &[Loss] {
        self.started().map_or(&[], |it| &it.missing)
    }

    /// Whether all the records that `verify` found missing belong to models whose requests fail, as those
    /// to a locked vault do. Such records could not be counted, and may still exist.
    pub fn lacks_only_access(&self) -> bool {
        let mut missing = self.missing().iter();
        missing.all(|it| matches!(it.amount, Amount::NotServed { .. }))
    }

    pub fn restores(&self) -> &[Restore] {
        match self.files() {
            Some(Unverified { restores, .. }) => restores,
            Some(RestoringBackup(it) | BackupRestored(it)) => std::slice::from_ref(it),
            Some(BackupAbandoned) | None => &[],
        }
    }

    /// Returns the unpacked archive from which the live files come, if any.
    pub(crate) fn restored_archive(&self) -> Option<&CopyId> {
        let mut copies = self.restores().iter().map(|it| &it.copy);
        copies.rfind(|it| it.is_archive())
    }

    pub(crate) fn unfinished(&self) -> &[Restore] {
        match self.files() {
            Some(Unverified { unfinished, .. }) => unfinished,
            Some(RestoringBackup(it)) => std::slice::from_ref(it),
            Some(BackupAbandoned | BackupRestored(_)) | None => &[],
        }
    }

    /// Whether the latest start included a restore of the backup, completed or not.
    pub(crate) fn restores_backup(&self) -> bool {
        !matches!(self.files(), Some(Unverified { .. }) | None)
    }

    /// Whether a restore of the backup is incomplete, so that only some live files may come from it.
    pub(crate) fn is_half_restored(&self) -> bool {
        matches!(self.files(), Some(RestoringBackup(_) | BackupAbandoned))
    }

    /// Whether every restore that has begun has also completed.
    pub(crate) fn is_restored(&self) -> bool {
        self.unfinished().is_empty() && !self.is_half_restored()
    }

    /// Whether a restore uses data that was converted to an older binary's format.
    pub(crate) fn has_converted(&self) -> bool {
        self.restores().iter().any(|it| it.copy.is_converted())
    }

    /// Returns the binary that last ran on the live files.
    pub fn last_binary(&self) -> Digest {
        self.started().map_or(self.origin().binary, |it| it.binary)
    }

    /// Whether `binary` is the origin's binary and is on its *own files*: the live files hold nothing that
    /// another binary has written, and no restore is incomplete.
    pub(crate) fn has_own_files(&self, binary: Digest) -> bool {
        let are_files_its_own = match self {
            Self::Planned(_) => true,
            Self::Started(_, started) => started.binary == binary && started.is_back_on_own_files,
        };
        binary == self.origin().binary && are_files_its_own && self.is_restored()
    }

    /// Whether `has_own_files` will hold for the task's target once `start` is carried out.
    pub(super) fn leads_to_own_files(&self, start: &Start) -> bool {
        let target = self.task().target;
        match &start.restores[..] {
            // Nothing is restored, so the files must already be the target's own.
            [] => self.has_own_files(target),
            // The origin's copy replaces all files, which makes them the origin's binary's own.
            [_] if start.returns_to_origin() => target == self.origin().binary,
            // The backup replaces all files too. A restore of selected models leaves the other files.
            _ => start.restores_backup,
        }
    }

    /// Whether the newest attempt is a rollback that has taken effect, given the `running` binary. Only
    /// then does `verify` use the more lenient checks of a rollback, and the rollback's consent.
    ///
    /// For example, an update from A to B starts B. A rollback to A becomes the newest attempt, but is
    /// withdrawn before the stop. B still runs, so this returns false, and B is verified as an update.
    pub(crate) fn is_rollback(&self, running: Digest) -> bool {
        // The rollback has taken effect if its target or the origin's binary runs, or if selected models
        // have been restored, which only a rollback does. A restore of all files (`models` is `None`) is no
        // evidence, because the retry of an update restores all files too.
        let has_restored_models = self.restores().iter().any(|it| it.models.is_some());
        let is_back = running == self.task().target || running == self.origin().binary;
        self.task().is_rollback && (is_back || has_restored_models)
    }

    /// Whether `running` has replaced the origin's binary in an update.
    pub(crate) fn is_update(&self, running: Digest) -> bool {
        !self.is_rollback(running) && running != self.origin().binary
    }

    /// Whether `running` comes from an update that a rollback can still undo.
    pub(crate) fn can_roll_back(&self, running: Digest) -> bool {
        self.is_update(running) && !self.task().is_irreversible
    }

    /// Returns the consent under which `running` is verified. If a rollback was withdrawn before it
    /// took effect, that is the consent of the earlier start, and not the rollback's.
    pub(crate) fn policy_for(&self, running: Digest) -> DataPolicy {
        let is_withdrawn = self.task().is_rollback && !self.is_rollback(running);
        if !is_withdrawn {
            return self.task().policy.clone();
        }
        match self {
            Self::Started(_, started) => started.policy.clone(),
            Self::Planned(_) => DataPolicy::default(),
        }
    }

    /// Returns the pending decision, if it was made for this binary.
    pub(crate) fn pending_for(&self, binary: Digest) -> Option<&Pending> {
        let Attempts { task, pending, .. } = self.attempts();
        if task.target != binary {
            return None;
        }
        pending.as_ref()
    }

    /// Whether the host still has to make the origin's copy from the live files. That is so if the copy
    /// does not exist yet, and the origin's binary is the last one that ran on those files.
    pub(crate) fn needs_origin_copy(&self) -> bool {
        self.origin().copy.is_none() && self.last_binary() == self.origin().binary
    }
}

impl Records {
    fn restart_mut(&mut self) -> Result<&mut Restart, WrongState> {
        self.restart.as_mut().ok_or(WrongState::NoRestart)
    }

    fn attempts_mut(&mut self) -> Result<&mut Attempts, WrongState> {
        Ok(self.restart_mut()?.attempts_mut())
    }

    fn started_mut(&mut self) -> Result<(&mut Attempts, &mut Started), WrongState> {
        match self.restart_mut()? {
            Restart::Started(attempts, started) => Ok((attempts, started)),
            Restart::Planned(_) => Err(WrongState::NotStarted),
        }
    }
}

//! The state that the data checks keep across daemon restarts. These types are stored as they are.
//!
//! A `Restart` exists until the node's data is verified again. `Restart::phase` names its progress:
//!
//! | `Phase` | The live files | `verify` |
//! |---|---|---|
//! | `NotStarted` | Are as the verified binary left them | Compares them only if another binary runs |
//! | `Unverified` | May have been damaged by the started binary | Compares them |
//! | `HalfRestored` | May be partly those of a `--back-up-data` copy | Fails |
//! | `Replaced` | Were replaced by a `--back-up-data` copy | Compares nothing |
//!
//! The steps in `procedure` make these transitions. "None" means that there is no `Restart`.
//!
//! | From | To | By |
//! |---|---|---|
//! | None or `NotStarted` | `NotStarted` | `protect`, or `before_start` if no `protect` preceded it |
//! | Any | `HalfRestored` | `record_start` with a `--back-up-data` copy |
//! | Any (*) | `Unverified` | Any other `record_start` |
//! | `NotStarted` | `Unverified` | `record_same_binary_start`, or `verify` if another binary runs and lacks data |
//! | `HalfRestored` | `Replaced` | `finish_restores`, once the files are in place |
//! | `HalfRestored` | `HalfRestored` | `abandon_restores`. A repeated rollback must then repair the files |
//! | `HalfRestored` | `Unverified` | `cancel_restores_from` |
//! | Any but `HalfRestored` | None | A successful `verify`, or `before_start` without data checks |
//! | Any (*) | None, or `NotStarted` if it plans a restore | `protect`, for a database that cannot count its data |
//! | Any | None | `procedure::abandon`, before a database backup replaces all data |
//!
//! (*) From `HalfRestored` only if the copy is gone: see `Step::require_repair`.
//!
//! Each attempt moves its restores from `pending` (decided) to `unfinished` (begun), and clears that
//! once the files are in place. After a crash at any point, `delays_start_of` keeps a binary off
//! half-restored files, and `needs` keeps the copies from being deleted.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::base::digest::Digest;
use crate::base::ids::Generation;
use crate::data::values::{
    Carry, CopyId, DataStatus, DataTask, Fence, Finding, History, Hold, Loss, Reading, Restore,
    Retained, Start, models_of,
};
use crate::plans::data_policy::DataPolicy;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Records {
    /// The database has no routes that count its data, so its restarts are not checked.
    pub is_uncountable: bool,
    /// The binary that was last seen on verified data.
    pub writer: Option<Digest>,
    /// The newest reading of verified data.
    pub last_reading: Option<Reading>,
    /// The binary that was last rehearsed, and the models in memory that it kept. `rehearse` clears it,
    /// and so does the host when it stages settings. `rehearse` and `protect` set it after a trial.
    pub rehearsed: Option<(Digest, BTreeSet<String>)>,
    /// The target and the writer of the last rehearsed rollback, and what that target can read.
    /// Only `rehearse` sets it. The next `rehearse` clears it, and so does a comparison that passes.
    pub readable: Option<([Digest; 2], Reading)>,
    /// What earlier trials and starts showed about the files that no model explains.
    pub file_history: History,
    pub restart: Option<Restart>,
    /// The export of what the database holds only in memory.
    pub carry: Carry,
    /// The last plan accepted that this host misses replicated writes. So does its automatic rollback.
    pub may_miss_writes: bool,
    /// Why the last rollback was refused. It is cleared when an update passes its rehearsal, a restart is
    /// allowed (see `clear_refusal`), or a task other than a rollback is refused after the stop.
    pub refused_rollback: Option<Hold>,
    /// The losses that may not have reached the ledger yet. Each comparison reports them again.
    pub unreported: Vec<Finding>,
    /// The number of the newest copy. Numbers are never reused.
    pub last_copy: u64,
    /// The copies that are kept because they may hold records that the node lacks.
    pub retained: Retained,
    /// When the next copy expires by age.
    pub next_expiry_unix_ms: Option<u64>,
}

/// The time from the last count of verified data until the node is verified again. Retries,
/// replacement plans and rollbacks in that time all start from the same origin.
///
/// | Consent | Excuses |
/// |---|---|
/// | `task.policy` | The losses that the newest attempt's decision and `verify` find |
/// | `start_policy` | Those that `verify` finds, in place of `task.policy`, if `is_rollback_withdrawn` |
/// | `accepted` | A loss that no copy can undo, a failed import, and a `suspect` model in a decision |
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Restart {
    pub origin: Origin,
    /// The newest attempt, even if it was withdrawn before the stop.
    pub task: DataTask,
    /// What that attempt still has to do while the database is down.
    pub pending: Option<Pending>,
    /// The binary that was last allowed to start. `None` while the files are as the origin left them.
    pub started: Option<Digest>,
    /// The fence at the last `record_start`.
    pub start_fence: Option<Fence>,
    /// The policy at the last `record_start`.
    #[serde(default, skip_serializing_if = "DataPolicy::is_default")]
    pub start_policy: DataPolicy,
    /// The restores so far. They override what the origin held. If `restores_backup` is set, an empty
    /// list means that the restore was abandoned: see `is_backup_abandoned`.
    pub restores: Vec<Restore>,
    /// The restores that have begun and not completed. No binary may start until they have.
    pub unfinished: Vec<Restore>,
    /// The newest start restores a `--back-up-data` copy, so the data is not compared.
    #[serde(rename = "is_unchecked")]
    pub restores_backup: bool,
    /// What the started binary lacks.
    pub missing: Vec<Loss>,
    /// The models that an earlier attempt lacked. No client explains a lower count in them.
    pub suspect: BTreeSet<String>,
    /// The models whose loss any attempt accepted.
    pub accepted: BTreeSet<String>,
    /// The copies that this restart made and still `needs`. A copy of the files that a return to the
    /// origin replaced is not listed.
    pub saved: Vec<CopyId>,
    /// Findings that have not been reported yet.
    pub findings: Vec<Finding>,
    /// `started` is the origin's binary, and the files hold nothing that another one has written.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_back_on_own_files: bool,
    /// When the started binary's data first could not be checked.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unchecked_since_unix_ms: Option<u64>,
}

/// How far a restart has come. See the module's table.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Phase {
    NotStarted,
    Unverified { binary: Digest },
    HalfRestored,
    Replaced,
}

/// The last verified state of the data.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Origin {
    pub binary: Digest,
    /// It served, and only the login kept it from being counted. It can therefore read its copy.
    #[serde(default)]
    pub refused_login: bool,
    /// What it held before it stopped, and the fence at that time.
    pub reading: Option<(Reading, Option<Fence>)>,
    /// The copy of the files that it left, and the fence at that time.
    pub copy: Option<(CopyId, Option<Fence>)>,
}

/// A decision that is carried out once the database has stopped.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pending {
    pub start: Start,
    /// The fence under which `start` was decided.
    pub fence: Option<Fence>,
    /// The ID of the copy to make. It is stored first, so that a repeat makes no second one.
    pub save: Option<CopyId>,
}

impl Origin {
    pub const fn uncounted(binary: Digest) -> Self {
        Self {
            binary,
            refused_login: false,
            reading: None,
            copy: None,
        }
    }
}

impl Pending {
    pub(super) const fn new(start: Start, fence: Option<Fence>) -> Self {
        let save = None;
        Self { start, fence, save }
    }
}

impl Restart {
    pub fn new(origin: Origin, task: DataTask) -> Self {
        Self {
            origin,
            task,
            pending: None,
            started: None,
            start_fence: None,
            start_policy: DataPolicy::default(),
            restores: Vec::new(),
            unfinished: Vec::new(),
            restores_backup: false,
            missing: Vec::new(),
            suspect: BTreeSet::new(),
            accepted: BTreeSet::new(),
            saved: Vec::new(),
            findings: Vec::new(),
            is_back_on_own_files: false,
            unchecked_since_unix_ms: None,
        }
    }

    pub(super) const fn phase(&self) -> Phase {
        match self.started {
            None => Phase::NotStarted,
            Some(binary) if !self.restores_backup => Phase::Unverified { binary },
            Some(_) if !self.unfinished.is_empty() => Phase::HalfRestored,
            Some(_) if self.is_backup_abandoned() => Phase::HalfRestored,
            Some(_) => Phase::Replaced,
        }
    }

    /// Whether `abandon_restores` gave up the restore of a `--back-up-data` copy.
    const fn is_backup_abandoned(&self) -> bool {
        self.restores_backup && self.restores.is_empty()
    }

    /// Returns the binary that last ran on the live files.
    pub(super) fn last_binary(&self) -> Digest {
        self.started.unwrap_or(self.origin.binary)
    }

    /// Whether `binary` is the last verified one, and the live files are as it has left them.
    pub fn has_own_files(&self, binary: Digest) -> bool {
        let is_back = |started| started == binary && self.is_back_on_own_files;
        binary == self.origin.binary
            && self.started.is_none_or(is_back)
            && self.unfinished.is_empty()
            && !self.is_backup_abandoned()
    }

    /// Whether `has_own_files` will hold for the task's target once `start` is carried out.
    fn leads_to_own_files(&self, start: &Start) -> bool {
        let target = self.task.target;
        match &start.restores[..] {
            [] => self.has_own_files(target),
            [_] if start.returns_to_origin() => target == self.origin.binary,
            _ => start.restores_backup,
        }
    }

    /// Whether `task` is a rollback that never took effect, so that `running` is still the unverified
    /// update. That update gets neither the leniency of a rollback nor its `--accept-loss`.
    ///
    /// For example, an update from A to B starts B. `protect` records a rollback to A as `task`, and that
    /// plan is cancelled before the stop. B still runs, and is verified under `start_policy`.
    pub(super) fn is_rollback_withdrawn(&self, running: Digest) -> bool {
        // A restore of everything shows no rollback, because the retry of an update also makes one.
        let has_restored_models = self.restores.iter().any(|it| it.models.is_some());
        let is_other_binary = running != self.task.target && running != self.origin.binary;
        self.task.is_rollback && is_other_binary && !has_restored_models
    }

    /// Returns the policy under which `running` is verified.
    pub(super) fn policy_for(&self, running: Digest) -> &DataPolicy {
        match self.is_rollback_withdrawn(running) {
            true => &self.start_policy,
            false => &self.task.policy,
        }
    }

    /// Whether `running` has replaced the origin's binary in an update.
    pub(super) fn is_update(&self, running: Digest) -> bool {
        let is_forward = !self.task.is_rollback || self.is_rollback_withdrawn(running);
        is_forward && running != self.origin.binary
    }

    /// Returns the pending decision, if it was made for this binary.
    pub(super) fn pending_for(&self, binary: Digest) -> Option<&Pending> {
        self.pending.as_ref().filter(|_| self.task.target == binary)
    }

    /// Whether the live files are the origin's and have no copy yet. Its binary may have started again.
    pub(super) fn needs_origin_copy(&self) -> bool {
        self.origin.copy.is_none() && self.last_binary() == self.origin.binary
    }

    /// Lets the binary that ran last start again on its own files, which needs no copy and no restore.
    /// A pending decision was for another binary, and this start outdates it. `NotStarted` becomes
    /// `Unverified`, because the stop may have lost records. The other phases stay.
    ///
    /// `start_fence` and `start_policy` stay too: a newer fence cannot vouch for the earlier restores,
    /// and `task` may hold the consent for another binary.
    pub(super) fn record_same_binary_start(&mut self) {
        self.is_back_on_own_files |= self.started.is_none();
        self.pending = None;
        self.started = Some(self.last_binary());
    }

    /// Gives up the unfinished restores, because files must not change under a running database.
    /// The phase stays: `verify` judges `Unverified` files by their counts, and rejects `HalfRestored`.
    pub(super) fn abandon_restores(&mut self) {
        if self.phase() == Phase::HalfRestored {
            // A copy that counts as restored is deleted, and a repeated rollback needs this one.
            // From here on, the `HalfRestored` phase keeps it from expiring.
            self.restores.clear();
        }
        self.is_back_on_own_files &= self.unfinished.is_empty();
        self.unfinished.clear();
    }

    /// Forgets the restores from `copy`, which the database does not allow. The phase becomes
    /// `Unverified`, and `verify` neither reports them nor expects the copy's records.
    pub(super) fn cancel_restores_from(&mut self, copy: &CopyId) {
        self.restores.retain(|it| it.copy != *copy);
        (self.restores_backup, self.is_back_on_own_files) = (false, false);
        self.findings.retain(|finding| match finding {
            Finding::Restored { from, .. } => from != copy,
            Finding::Converted { .. } => !copy.is_converted(),
            _ => true,
        });
    }

    /// Enters `Unverified` or `HalfRestored`: the task's target may start once the restores have completed.
    /// It accepts every phase, because a retry or a rollback continues the same restart.
    pub(super) fn record_start(&mut self, start: Start, fence: Option<Fence>) {
        self.is_back_on_own_files = self.leads_to_own_files(&start);
        self.unchecked_since_unix_ms = None;
        self.unfinished.clone_from(&start.restores);
        // A restore of everything undoes the earlier restores.
        if start.restores.iter().any(|it| it.models.is_none()) {
            self.restores.clear();
        }
        self.restores.extend(start.restores);
        self.restores_backup = start.restores_backup;
        if self.restores_backup {
            // A retry must not return to the data that was replaced on purpose.
            self.origin = Origin::uncounted(self.task.target);
        }
        // The next process is counted afresh, but strictly in the models that this one lacked.
        self.suspect.extend(models_of(&self.missing));
        self.missing.clear();
        self.pending = None;
        self.started = Some(self.task.target);
        self.start_fence = fence;
        self.start_policy = self.task.policy.clone();
    }
}

impl Records {
    /// Whether the restart in progress has allowed a binary to start.
    pub fn has_started(&self) -> bool {
        let phase = self.restart.as_ref().map(Restart::phase);
        phase.is_some_and(|phase| phase != Phase::NotStarted)
    }

    /// Whether the pending start is a rollback of the last verified binary to its own files.
    pub fn may_step_aside(&self) -> bool {
        self.restart.as_ref().is_some_and(|it| {
            let start = it.pending.as_ref().map(|pending| &pending.start);
            it.task.is_rollback && start.is_some_and(|start| it.leads_to_own_files(start))
        })
    }

    /// Whether that rollback has prepared the files, so that only the start is left.
    pub fn can_start_on_own_files(&self, binary: Digest) -> bool {
        self.restart
            .as_ref()
            .is_some_and(|it| it.pending.is_none() && it.has_own_files(binary))
    }

    /// Ends the restart, with `binary` as the verified one.
    pub(super) fn end_restart(&mut self, task: &DataTask, binary: Digest) {
        (self.restart, self.readable, self.file_history.cleared) = (None, None, None);
        self.clear_refusal(task, binary);
        self.writer = Some(binary);
    }

    pub(super) fn is_half_restored(&self) -> bool {
        self.restart.as_ref().map(Restart::phase) == Some(Phase::HalfRestored)
    }

    /// Whether the database can count its data, and a plan with data checks has included it.
    pub const fn is_checked(&self) -> bool {
        !self.is_uncountable && self.writer.is_some()
    }

    /// Whether the checks are off if the verified binary has no count routes. A database that was counted
    /// must not escape them by losing its routes, so its rehearsal fails instead.
    ///
    /// If the routes were removed on purpose, one plan with `--skip-rehearsal` ends the refusals:
    /// its `verify` counts nothing, and so clears `last_reading`.
    pub(super) fn may_go_unchecked(&self) -> bool {
        let origin = self.restart.iter().flat_map(|it| &it.origin.reading);
        let mut readings = origin.map(|(reading, _)| reading).chain(&self.last_reading);
        self.is_uncountable || readings.all(|reading| reading.models.is_empty())
    }

    /// Records that the `--back-up-data` copy is restored before the task's target starts.
    pub fn plan_whole_restore(&mut self, task: &DataTask, copy: &CopyId) -> &mut Restart {
        let origin = Origin::uncounted(self.writer.unwrap_or(task.target));
        let restart = self
            .restart
            .get_or_insert_with(|| Restart::new(origin, task.clone()));
        restart.task = task.clone();
        restart.pending = Some(Pending::new(Start::on_whole_copy(copy), None));
        restart
    }

    /// Returns the models in memory that `binary` kept, if the last rehearsal was its own.
    pub(super) fn survivors(&self, binary: Digest) -> Option<&BTreeSet<String>> {
        let (rehearsed, survivors) = self.rehearsed.as_ref()?;
        (*rehearsed == binary).then_some(survivors)
    }

    /// Whether files must be copied or restored before this binary starts.
    pub fn delays_start_of(&self, binary: Digest) -> bool {
        self.restart.as_ref().is_some_and(|restart| {
            !restart.unfinished.is_empty() || restart.pending_for(binary).is_some()
        })
    }

    /// Forgets the refusal of a rollback, unless the task only starts the `current` binary again after
    /// it. `status` must then still print the consent that the rollback needs.
    pub(super) fn clear_refusal(&mut self, task: &DataTask, current: Digest) {
        // Only a task that the host made without a plan has the default generation.
        let is_fallback = task.policy.recovery
            && task.generation == Generation::default()
            && task.target == current;
        if !is_fallback {
            self.refused_rollback = None;
        }
    }

    /// Whether the restart in progress has converted a model.
    pub fn has_converted(&self) -> bool {
        let mut restores = self.restart.iter().flat_map(|it| &it.restores);
        restores.any(|restore| restore.copy.is_converted())
    }

    /// Whether the restart in progress may still need this copy.
    pub fn needs(&self, copy: &CopyId) -> bool {
        self.restart.as_ref().is_some_and(|restart| {
            let pending = restart.pending.iter();
            let restores = pending.flat_map(|pending| &pending.start.restores);
            let mut restores = restores.chain(&restart.restores);
            restart.saved.contains(copy) || restores.any(|restore| restore.copy == *copy)
        })
    }

    pub fn status(&self) -> DataStatus {
        let mut status = DataStatus::default();
        if let Some(restart) = &self.restart {
            status.missing = models_of(&restart.missing);
        }
        match &self.refused_rollback {
            Some(Hold::WouldLose { consent, login, .. }) => {
                status.rollback_loses = consent.models.clone();
                status.rollback_needs_login = Some(login.is_some());
            }
            Some(Hold::WouldMissWrites { consent, .. }) => {
                status.rollback_loses = consent.models.clone();
                status.rollback_needs_login = Some(false);
            }
            Some(Hold::NotRehearsed(why)) => status.rollback_needs_skip_rehearsal = !why.may_pass(),
            Some(_) | None => {}
        }
        status
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rollback_is_withdrawn_while_the_update_runs_on_its_own_files() {
        let [a, b, c] = ["a", "b", "c"].map(|name| Digest::of(name.as_bytes()));
        let copy = CopyId::numbered(1);
        let keys = Restore::of_models(&copy, ["keys".to_owned()].into(), None);
        // The origin is A, and the update has started B.
        for (case, is_rollback, target, running, restores, expected) in [
            ("B still runs", true, a, b, vec![], true),
            (
                "B was retried",
                true,
                a,
                b,
                vec![Restore::everything(&copy)],
                true,
            ),
            ("a model was restored", true, a, b, vec![keys], false),
            ("the target runs", true, c, c, vec![], false),
            ("the origin runs", true, c, a, vec![], false),
            ("no rollback", false, c, b, vec![], false),
        ] {
            let mut restart = Restart::new(Origin::uncounted(a), DataTask::recovery(target));
            restart.task.is_rollback = is_rollback;
            restart.restores = restores;
            assert_eq!(restart.is_rollback_withdrawn(running), expected, "{case}");
        }
    }

    #[test]
    fn start_sets_the_phase_and_waits_for_its_restores() {
        let [old, binary] = ["old", "new"].map(|name| Digest::of(name.as_bytes()));
        let copy = CopyId::numbered(1);
        let undo = Start {
            restores: vec![Restore::everything(&copy)],
            ..Start::default()
        };
        for (start, phase, origin, is_restoring) in [
            (Start::default(), Phase::Unverified { binary }, old, false),
            (undo, Phase::Unverified { binary }, old, true),
            (
                Start::on_whole_copy(&copy),
                Phase::HalfRestored,
                binary,
                true,
            ),
        ] {
            let mut restart = Restart::new(Origin::uncounted(old), DataTask::recovery(binary));
            assert_eq!(restart.phase(), Phase::NotStarted);
            restart.record_start(start, None);
            assert_eq!((restart.phase(), restart.origin.binary), (phase, origin));
            let mut abandoned = restart.clone();
            abandoned.abandon_restores();
            abandoned.record_same_binary_start();
            assert_eq!(abandoned.phase(), phase);
            let records = Records {
                restart: Some(restart),
                ..Records::default()
            };
            assert_eq!(records.delays_start_of(old), is_restoring);
            assert_eq!(records.needs(&copy), is_restoring);
        }
    }
}
